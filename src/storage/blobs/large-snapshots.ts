import { isLargeData } from '#core/backup/holders.ts';
import { backupOf, type ChunkId, type DataSetId } from '#model/backups.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { isHostPathSet } from '#model/host-path-backups.ts';
import { formatBytes } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import { startRounds } from '#services/rounds.ts';
import { type Leased, type LeaseRequest, MAX_LEASE_MS } from '../transfer/chunk-messages.ts';
import { PIN_MS } from '../transfer/chunk-streams.ts';
import type { LargeSnapshots } from './large-types.ts';
import type { SnapshotLeases } from './snapshot-leases.ts';
import type { SpaceKeeper } from './space-keeper.ts';
import { SpareSpace } from './spare-space.ts';
import type { BlobDeps } from './types.ts';

// Transfers the large snapshots of data sets at a cost that follows their change. ../README.md says why no chunk can be collected
// before the record names it.

/** A machine that had no room is not asked again for this long. */
const REFUSED_MS = 5 * 60_000;
/** A holder is asked about every chunk after this long for each byte: 4 minutes for 0.7 GB, and 4 days for a terabyte. */
const FULL_CHECK = { msPerByte: 0.35 / 1000, minMs: 4 * 60_000 } as const;

export function createLargeSnapshots(deps: BlobDeps, leases: SnapshotLeases, space: SpaceKeeper): LargeSnapshots {
  const { peer, store, exchange, clock } = deps;
  const setOf = (key: string) => peer.state().dataSets.get(key as DataSetId);
  /** By key and machine. */
  const refusals = new Map<string, { readonly error: unknown; readonly until: number }>();
  const checkedAt = new Map<string, number>();
  /** By key, machine and sender. */
  const unreleased = new Set<string>();
  const senderOf = (isRepair = false): string => (isRepair ? `${peer.self} repair` : peer.self);
  const spare = new SpareSpace(store, clock);

  exchange.serveLeases(async ({ key, sender, root, base, needBytes, forMs }, signal) => {
    const isStored = base !== null && (await store.has([base], 0, signal))[0] === true;
    const isKnown = isStored || leases.all().some((one) => one.key === key && one.owner !== CHECKPOINT);
    if (isHostPathSet(key)) {
      // It may have grown by any amount, so each new backup of it asks again.
      const heldBytes = isStored ? (backupOf(setOf(key), base)?.sizeBytes ?? 0) : isKnown ? needBytes : 0;
      if (forMs === 0) spare.release(key);
      else if (!isKnown || root === null) await spare.reserve(key, needBytes - heldBytes, signal);
    } else if (!isKnown && forMs > 0) {
      await space.makeRoom({ use: 'backup', bytes: needBytes }, signal);
      const { availableBytes } = await store.usage(signal);
      const sizes = `it has room for ${formatBytes(availableBytes)}, and needs ${formatBytes(needBytes)}`;
      if (availableBytes < needBytes) throw new TaskOrgError('too_large', sizes, { retryable: true, hint: ROOM_HINT });
    }
    // No await may come between this test and the lease, because the base could expire and be collected there.
    const hasBase = isStored && backupOf(setOf(key), base)?.holders.includes(peer.self) === true;
    // The former snapshot protects what has arrived, until the index of the new one is here.
    const former = leases.find(key, sender)?.roots ?? [];
    const roots = [...new Set([root, hasBase ? base : null, ...former])].filter((one) => one !== null).slice(0, 4);
    await leases.put({ key, owner: sender, roots, forMs });
    return { hasBase };
  });

  /** The newest backup that the machine holds. */
  const baseAt = (key: string, to: NodeId): ChunkId | null =>
    setOf(key)?.backups.findLast(({ holders }) => holders.includes(to))?.root ?? null;

  function throwIfRefused(name: string): void {
    for (const [other, { until }] of refusals) if (until < clock.mono()) refusals.delete(other);
    const refusal = refusals.get(name);
    if (refusal !== undefined) throw refusal.error;
  }

  async function request(to: NodeId, asked: Omit<LeaseRequest, 'forMs'>, signal: AbortSignal): Promise<Leased> {
    const name = `${asked.key} ${to}`;
    throwIfRefused(name);
    try {
      unreleased.add(`${name} ${asked.sender}`);
      return await exchange.lease(to, { ...asked, forMs: MAX_LEASE_MS }, signal);
    } catch (error) {
      if (hasCode(error, 'too_large')) refusals.set(name, { error, until: clock.mono() + REFUSED_MS });
      throw error;
    }
  }

  /** Runs `work`, and calls `renew` often enough that no lease ends meanwhile. */
  async function renewing<T>(renew: () => Promise<unknown>, work: () => Promise<T>): Promise<T> {
    const round = async (): Promise<void> => void (await renew());
    const rounds = startRounds({ clock, pauseMs: PIN_MS / 3 }, round, () => {});
    return await work().finally(() => rounds.stop());
  }

  const push: LargeSnapshots['push'] = async (snapshot, to, signal) => {
    const { key, root, sizeBytes, others = [], isUrgent, checksAll, isRepair, onBytes } = snapshot;
    const [name, base] = [`${key} ${to}`, baseAt(key, to)];
    throwIfRefused(name);
    // Chunks are compressed, and a store that has all of them is at least as large as they are.
    const isWholeHere = base === null && others.length === 0;
    const needBytes = isWholeHere ? Math.min(sizeBytes, (await store.usage(signal)).usedBytes) : sizeBytes;
    const lease = () => request(to, { key, sender: senderOf(isRepair), root, base, needBytes }, signal);
    const { hasBase } = await lease();
    const now = clock.mono();
    const lastAt = checkedAt.get(name) ?? now;
    const isCheckDue = !isUrgent && now - lastAt > Math.max(FULL_CHECK.minMs, FULL_CHECK.msPerByte * sizeBytes);
    const than = hasBase && !isCheckDue && !checksAll ? (base ?? undefined) : undefined;
    const options = { than, isLeased: true, others: others.filter((id) => id !== to), onBytes };
    await renewing(lease, () => exchange.push(root, to, signal, options));
    checkedAt.set(name, than === undefined ? clock.mono() : lastAt);
  };

  return {
    isLarge: (sizeBytes): sizeBytes is number => isLargeData(sizeBytes ?? 0),
    lease: (to, key, root, needBytes, signal) =>
      request(to, { key, sender: peer.self, root, base: baseAt(key, to), needBytes }, signal),
    push,
    reserveHere: (key, bytes, signal) => spare.reserve(key, bytes, signal),
    release: (key, holders, isRepair) => {
      spare.release(key);
      const ended = { key, sender: senderOf(isRepair), root: null, base: null, needBytes: 0, forMs: 0 };
      for (const to of holders)
        if (unreleased.delete(`${key} ${to} ${ended.sender}`))
          exchange.lease(to, ended, AbortSignal.timeout(PIN_MS)).catch(() => {});
    },
    keepHere: async (root, afterMs, work) => {
      const keep = (forMs: number) => leases.put({ key: root, owner: peer.self, roots: [root], forMs });
      const renew = () => keep(Math.min(MAX_LEASE_MS, Math.ceil(PIN_MS + afterMs)));
      await renew();
      return await renewing(renew, work);
    },
  };
}

/** The owner of the lease of a capture's last checkpoint. */
export const CHECKPOINT = 'checkpoint';
const ROOM_HINT = 'task-org df shows what uses the disks; task-org backup policy --history stores less';
