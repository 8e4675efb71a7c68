import { holdersFor, storeCandidates } from '#core/backup/holders.ts';
import { peerName } from '#core/state/peer-name.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import type { Clock } from '#ports/clock.ts';
import type { Log } from '#ports/log.ts';
import { PIN_MS } from '../transfer/chunk-streams.ts';
import type { LargeSnapshots } from './large-types.ts';
import type { BlobDeps, BlobService } from './types.ts';

/**
 * Once a previous holder has the new version, new holders get only this long. They may need all of the data, and waiting for them would
 * keep every newer version on one machine. Their transfer continues, and the next version or a repair records them.
 */
const NEW_HOLDER_WAIT_MS = 1_000;

type Replication = Pick<BlobService, 'keepCopies' | 'addHolders'>;

export function createReplication(
  { peer, exchange, clock, log }: BlobDeps,
  get: BlobService['get'],
  large: LargeSnapshots,
): Replication {
  /** Transfers to machines that have none of the data yet. They can take long and must not be started twice. */
  const initialTransfers = new Set<string>();
  const isReceiving = (key: string, to: NodeId): boolean => initialTransfers.has(`${key} ${to}`);

  async function asInitialTransfer(key: string, to: NodeId, transfer: () => Promise<unknown>): Promise<void> {
    initialTransfers.add(`${key} ${to}`);
    await transfer().finally(() => initialTransfers.delete(`${key} ${to}`));
  }

  const isAlive = (id: NodeId): boolean => id === peer.self || peer.members().get(id)?.status === 'alive';
  const currentCandidates = (key: string, only: readonly NodeId[] | undefined) =>
    storeCandidates(peer.state(), peer.facts(), (id) => isAlive(id) && (only?.includes(id) ?? true), key);

  /** While one holder was slow, the pins of the others may have run out. Repeats `renew` until all have confirmed recently. */
  async function renewPins(begun: MonoMs, renew: () => Promise<unknown>): Promise<void> {
    for (let at = begun; clock.mono() - at > PIN_MS / 2;) {
      at = clock.mono();
      await renew();
    }
  }

  const keepCopies: Replication['keepCopies'] = async (content, { key, copies, attempts, ...placement }, signal) => {
    const candidates = currentCandidates(key, placement.only);
    const previous = new Set(placement.previous);
    const holders = new Set<NodeId>();
    const tried = new Set<NodeId>([peer.self]);
    let failure: TaskOrgError | undefined;
    const { sizeBytes, isUrgent, onBytes } = placement;
    const snapshot = typeof content === 'string' && large.isLarge(sizeBytes) && { key, root: content, sizeBytes };
    const begun = clock.mono();
    const push = async (to: NodeId): Promise<void> => {
      const bounded = attempts ? AbortSignal.any([signal, AbortSignal.timeout(attempts.timeoutMs)]) : signal;
      try {
        await (snapshot
          ? large.push({ ...snapshot, isUrgent, onBytes: (bytes) => onBytes?.(to, bytes) }, to, bounded)
          : exchange.push(content, to, bounded));
        holders.add(to);
      } catch (error) {
        // A machine that is too small must not hide the failure of a holder, which the caller treats differently.
        if (failure === undefined || !hasCode(error, 'too_large'))
          failure = notStored(peerName(peer.state(), to), error);
        holders.delete(to);
        if (!signal.aborted) logRefusal(log, key, to, error);
      }
    };
    const successor = candidates.find(({ id }) => id === placement.successor)?.id;
    const wanted = copies + Number(successor !== undefined && previous.size > 1 && !previous.has(successor));
    for (let pending = 0; holders.size + pending < wanted && !signal.aborted;) {
      const first = successor === undefined || tried.has(successor) ? [] : [successor];
      const missing = wanted - holders.size - pending - first.length;
      const next = [...first, ...holdersFor(key, candidates, missing, new Set([...tried, ...first]), previous)];
      if (next.length === 0 || (attempts && tried.size > attempts.max)) break;
      for (const id of next) tried.add(id);
      await Promise.all(next.filter((id) => previous.has(id)).map(push));
      const hasCopy = holders.size > 0;
      const isPending = (id: NodeId): boolean => hasCopy && isReceiving(key, id);
      const added = next.filter((id) => !previous.has(id));
      const toStart = added.filter((id) => !isPending(id));
      const transfers = Promise.all(toStart.map((id) => asInitialTransfer(key, id, () => push(id))));
      await (hasCopy ? waitAtMost(clock, transfers, NEW_HOLDER_WAIT_MS) : transfers);
      pending += added.filter(isPending).length;
    }
    signal.throwIfAborted();
    // A large snapshot has leases there, and its stamp keeps it here.
    if (!snapshot)
      await renewPins(begun, async () => {
        // The fetch renews the pins of this machine, which is a holder too.
        await Promise.all([exchange.fetch(content, [...holders], signal), ...[...holders].map(push)]);
        signal.throwIfAborted();
      });
    if (holders.size === 0 && failure !== undefined) throw failure;
    return [peer.self, ...holders];
  };

  const addHolders: Replication['addHolders'] = async (snapshot, shortage, signal) => {
    const { key, missing, except, lastResort, onFailure, only, preferred = [] } = shortage;
    const { root, holders, sizeBytes } = snapshot;
    const isLarge = large.isLarge(sizeBytes);
    const exclude = new Set(except ? [...holders, except] : holders);
    const count = onFailure || isLarge ? Number.POSITIVE_INFINITY : missing;
    const ranked = holdersFor(key, currentCandidates(key, only), count, exclude);
    const targets = [...new Set([...preferred.filter((id) => ranked.includes(id)), ...ranked])];
    const push = (to: NodeId) =>
      isLarge
        ? large.keepHere(root, 0, () => large.push({ key, root, sizeBytes, isRepair: true }, to, signal))
        : exchange.push(root, to, signal);
    const added: NodeId[] = [];
    let pending = 0;
    const begun = clock.mono();
    for (const to of lastResort ? [...targets, lastResort] : targets) {
      if (added.length + pending >= (to === lastResort ? 1 : missing)) continue;
      if (isReceiving(key, to)) {
        pending += Number(isLarge);
        continue;
      }
      try {
        // A failed push may have set a damaged chunk aside; this replaces it for the next attempt.
        if (!isLarge) await get(snapshot, signal);
        await asInitialTransfer(key, to, () => push(to));
        added.push(to);
      } catch (error) {
        if (isLarge && hasCode(error, 'too_large')) continue;
        if (isLarge && hasCode(error, 'not_found')) await get(snapshot, signal);
        if (onFailure === undefined || signal.aborted) throw error;
        onFailure(to, error);
      }
    }
    if (!isLarge) await renewPins(begun, () => Promise.all(added.map(push)));
    return added;
  };

  return { keepCopies, addHolders };
}

/** A machine that is too small for the data refuses every backup of it, which is no fault. */
export const logRefusal = (log: Log, key: string, to: NodeId, error: unknown): void =>
  log[hasCode(error, 'too_large') ? 'debug' : 'warn'](
    { key, to, error: String(error) },
    'a machine did not store its copy',
  );

export function notStored(name: string, cause: unknown): TaskOrgError {
  const { code, message, retryable, hint = `check ${name}: task-org node ls` } = toTaskOrgError(cause);
  return new TaskOrgError(code, `no other machine stored the backup; ${name}: ${message}`, {
    kind: 'no_holder',
    retryable,
    hint,
    cause,
  });
}

async function waitAtMost(clock: Clock, work: Promise<unknown>, ms: number): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const cancel = clock.at((clock.mono() + ms) as MonoMs, () => resolve());
  await Promise.race([work, promise]);
  cancel();
}
