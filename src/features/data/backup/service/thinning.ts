import { GIVE_WAY_ORDER, type Need } from '#core/space/give-way.ts';
import { planThinning, type SharedChunks } from '#core/space/thinning-plan.ts';
import { policyOfSet } from '#core/state/apply-data.ts';
import { thinnable } from '#core/state/backup-retention.ts';
import type { BackupRecord, DataSetId, DataSetRecord } from '#model/backups.ts';
import type { ChunkUsage } from '#ports/chunk-store.ts';
import { commit } from '#services/commit.ts';
import type { SpaceItem } from '#storage/blobs/space-keeper.ts';
import { type BackupContext, commandMeta } from './context.ts';
import { type ChunkSource, sharedChunks } from './shared-chunks.ts';

// Offers tiered history to the space keeper, and asks it for a reserve in the chunk store, so that old backups do not crowd out new ones.

/** Thinning starts when less than this share of the store's capacity is left. */
const RESERVE_SHARE = 0.2;
/** Nothing is thinned unless all histories together free the first share of what the store uses, and no history for less than the second. */
const WORTHWHILE_SHARE = { all: 0.01, each: 0.001 } as const;
const CHECK_EVERY_MS = 60_000;
/** Recently used chunks outlive their backup for a while, so the effect of a pass shows late. A measurement lasts as long. */
const PAUSE_AFTER_PASS_MS = 5 * 60_000;

type Deps = Pick<BackupContext, 'peer' | 'propose' | 'catchUp' | 'clock' | 'log'> & {
  readonly blobs: ChunkSource & Pick<BackupContext['blobs'], 'usage' | 'space'>;
};

interface Measured {
  readonly at: number;
  readonly candidates: readonly BackupRecord[];
  readonly shared: readonly SharedChunks[];
  /** What the task has added to the store since its oldest backup. */
  readonly addedBytes: number;
}

/** Other files have filled the disk: even an empty store could not take a backup. */
const isHopeless = ({ usedBytes, freeBytes, ballastBytes }: ChunkUsage): boolean =>
  usedBytes + freeBytes <= ballastBytes;

/** The trash goes only for a write that does not fit. */
const needOf = ({ usedBytes, availableBytes }: ChunkUsage): Need => ({
  use: 'backup',
  bytes: RESERVE_SHARE * (usedBytes + availableBytes),
  minGainBytes: WORTHWHILE_SHARE.all * usedBytes,
  kinds: GIVE_WAY_ORDER.filter((kind) => kind !== 'trash'),
});

/** Registers the histories with the space keeper. Returns a function to call in every maintenance round. */
export function createThinning(deps: Deps, signal: AbortSignal): () => Promise<void> {
  const { peer, blobs, clock, log } = deps;
  const measured = new Map<DataSetId, Measured>();
  /** The log index of this machine's last thinning of each set. The keeper counts the space that is on its way back from those. */
  const thinnedHere = new Map<DataSetId, number>();
  let dueAt = Number.NEGATIVE_INFINITY;

  const isHere = ({ holders }: BackupRecord): boolean => holders.includes(peer.self);
  /** A backup that is also a branch would keep its chunks. */
  const candidatesOf = (set: DataSetRecord): BackupRecord[] =>
    thinnable(set, policyOfSet(peer.state(), set), clock.wall()).filter(
      (backup) => isHere(backup) && !set.branches.some(({ root }) => root === backup.root),
    );
  const setsHere = (): DataSetRecord[] =>
    [...(peer.state().dataSetsByHolder.get(peer.self) ?? [])].flatMap((id) => peer.state().dataSets.get(id) ?? []);

  async function measure(set: DataSetRecord, listing: AbortSignal): Promise<Measured> {
    const candidates = candidatesOf(set);
    const known = measured.get(set.id);
    const isStillCandidate = ({ root }: BackupRecord): boolean => candidates.some((one) => one.root === root);
    if (known?.candidates.every(isStillCandidate) && clock.mono() - known.at < PAUSE_AFTER_PASS_MS) return known;
    const history = [...set.branches, ...set.backups].filter(isHere).sort((a, b) => a.at - b.at);
    const shared = await sharedChunks(blobs, history, candidates, listing);
    const grownBytes = Math.max(0, (history.at(-1)?.sizeBytes ?? 0) - (history[0]?.sizeBytes ?? 0));
    const addedBytes = shared.reduce((sum, { bytes }) => sum + bytes, grownBytes);
    const result = { at: clock.mono(), candidates, shared, addedBytes };
    measured.set(set.id, result);
    return result;
  }

  /** The holders of a backup run short together, and each must wait for what another has removed. */
  const isThinnedElsewhere = (set: DataSetId): boolean =>
    peer
      .state()
      .events.some(
        ({ type, subject, index, at }) =>
          type === 'backup.thinned' &&
          subject === set &&
          index > (thinnedHere.get(set) ?? 0) &&
          Math.abs(clock.wall() - at) < PAUSE_AFTER_PASS_MS,
      );

  /** One step of thinning for each history. The task that has added the most comes first. */
  async function list(listing: AbortSignal): Promise<SpaceItem[]> {
    const sets = setsHere().filter((set) => candidatesOf(set).length > 0);
    for (const table of [measured, thinnedHere])
      for (const id of table.keys()) if (!sets.some((set) => set.id === id)) table.delete(id);
    const usage = sets.length === 0 ? undefined : await blobs.usage(listing);
    if (usage === undefined || isHopeless(usage)) return [];
    const offers: (SpaceItem & Pick<Measured, 'addedBytes'>)[] = [];
    for (const record of sets) {
      const set = record.id;
      const history = await measure(record, listing).catch((error: unknown) => {
        listing.throwIfAborted();
        log.debug({ set, error: String(error) }, 'what thinning would free was not measured');
        return undefined;
      });
      const plan = history && planThinning(history.candidates, history.shared, WORTHWHILE_SHARE.each * usage.usedBytes);
      if (history === undefined || plan === undefined) continue;
      const roots = plan.backups.map(({ root }) => root);
      offers.push({
        kind: 'history',
        id: `${set} ${roots[0]}`,
        bytes: plan.bytes,
        storeBytes: plan.bytes,
        addedBytes: history.addedBytes,
        isTooRecent: isThinnedElsewhere(set),
        release: async () => {
          await commit(deps, `thinning of ${set}`, { type: 'backup.thin', ...commandMeta(deps), set, roots });
          await deps.catchUp();
          thinnedHere.set(set, peer.state().applied);
          return true;
        },
      });
    }
    return offers.sort((a, b) => b.addedBytes - a.addedBytes);
  }
  blobs.space.register({ kinds: ['history'], list });

  return async () => {
    if (clock.mono() < dueAt) return;
    dueAt = clock.mono() + CHECK_EVERY_MS;
    if (setsHere().every((set) => candidatesOf(set).length === 0)) return;
    const usage = await blobs.usage(signal);
    const need = needOf(usage);
    if (usage.availableBytes >= need.bytes || isHopeless(usage)) return;
    await blobs.space.makeRoom(need, signal);
    dueAt = clock.mono() + PAUSE_AFTER_PASS_MS;
  };
}
