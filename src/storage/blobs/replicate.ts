import { holdersFor, storeCandidates } from '../../core/backup/holders.ts';
import { type ChunkId, type DataSetId, newestBackup } from '../../model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import type { MonoMs, NodeId } from '../../model/ids.ts';
import { askedLately } from '../transfer/chunk-exchange.ts';
import type { BackupContext } from '../../features/backup/service/context.ts';

/**
 * Where a machine that held the last backup has this one, others are not waited for any longer: they may need all of the data, and until
 * they have it no newer state would be safe anywhere. The record names who has it; the next backup, or repair, names them as well.
 */
const NEWCOMER_MS = 1_000;

/**
 * Brings a snapshot to `copies` machines besides this one, the next best in place of those that fail. Resolves with those that hold
 * it durably, this one first; rejects only when others are there and none of them took it.
 */
export async function replicateSnapshot(
  ctx: Pick<BackupContext, 'peer' | 'exchange' | 'clock' | 'log' | 'newcomers'>,
  set: DataSetId,
  root: ChunkId,
  copies: number,
  signal: AbortSignal,
): Promise<readonly NodeId[]> {
  const { peer, exchange, clock, log, newcomers } = ctx;
  const isHealthy = (id: NodeId): boolean => id === peer.self || peer.members().get(id)?.status === 'alive';
  const candidates = storeCandidates(peer.state(), peer.facts(), isHealthy);
  const present = new Set(newestBackup(peer.state().dataSets.get(set))?.holders);
  const holders = new Set<NodeId>();
  const tried = new Set<NodeId>([peer.self]);
  let failure: TaskOrgError | undefined;
  const bring = async (to: NodeId): Promise<void> => {
    tried.add(to);
    try {
      await exchange.push(root, to, signal);
      holders.add(to);
    } catch (error) {
      failure = notStored(peer.state().peers.get(to)?.name ?? to, error);
      holders.delete(to);
      if (!signal.aborted) log.warn({ set, to, error: String(error) }, 'a machine did not take the backup');
    }
  };
  const begun = clock.mono();
  for (let late = 0; holders.size + late < copies && !signal.aborted; ) {
    const next = holdersFor(set, candidates, copies - holders.size - late, tried, present);
    if (next.length === 0) break;
    await Promise.all(next.filter((id) => present.has(id)).map(bring));
    const isHeld = holders.size > 0;
    const isComing = (id: NodeId): boolean => isHeld && newcomers.isComing(set, id);
    const others = next.filter((id) => !present.has(id));
    for (const id of others) tried.add(id);
    const toBring = others.filter((id) => !isComing(id));
    const work = Promise.all(toBring.map((id) => newcomers.bring(set, id, () => bring(id))));
    await (isHeld ? within(clock, work, NEWCOMER_MS) : work);
    late += others.filter(isComing).length;
  }
  signal.throwIfAborted();
  await askedLately(clock, begun, async () => {
    // This machine is a holder as well.
    await Promise.all([exchange.fetch(root, [...holders], signal), ...[...holders].map(bring)]);
    signal.throwIfAborted();
  });
  if (holders.size === 0 && failure !== undefined) throw failure;
  return [peer.self, ...holders];
}

function notStored(name: string, cause: unknown): TaskOrgError {
  const { code, message, retryable, hint = `check ${name}: task-org node ls` } = toTaskOrgError(cause);
  return new TaskOrgError(code, `no other machine stored the backup; ${name}: ${message}`, { retryable, hint, cause });
}

/** Resolves when the work is done, or the time is over. */
async function within(clock: BackupContext['clock'], work: Promise<unknown>, ms: number): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<void>();
  const cancel = clock.at((clock.mono() + ms) as MonoMs, () => resolve());
  await Promise.race([work, promise]);
  cancel();
}
