import { replacementWaitMs } from '#core/backup/holders.ts';
import type { ClusterView } from '#core/master/cluster-view.ts';
import type { VolumeRecord } from '#core/state/replicated-volumes.ts';
import type { NodeId } from '#model/ids.ts';
import { isAffected } from '#model/machine-faults.ts';
import type { ReplicationPolicy } from '#model/task-replication.ts';

// Decides for how long a large volume waits for the machines of its missing copies. One that returns needs only what has changed,
// and a spare machine needs everything.

/** A machine that is up has this long to bring its copy in sync. After a boot, its engine and its volume server start later than its agent. */
const RECONNECT_MS = 60_000;

export interface Absence {
  readonly since: number;
  /** When one of the machines was last seen to be away. */
  readonly awayAt: number;
}

/**
 * The machines whose return would complete the volume. Empty if it is complete, if it needs another machine anyway, or if writes or a
 * drain wait for a copy.
 */
export function awaitedMachines(
  { state, isAlive }: Pick<ClusterView, 'state' | 'isAlive'>,
  { primary, inSync, stale }: VolumeRecord,
  { copies, minCopies }: ReplicationPolicy,
): NodeId[] {
  const isActive = (node: NodeId): boolean => state.peers.get(node)?.availability === 'active';
  const present = inSync.filter(isAlive).length;
  if (present >= copies || present < minCopies || !isActive(primary)) return [];
  const droppedLast = stale.toReversed().slice(0, Math.max(0, copies - inSync.length));
  const awaited = [...inSync.filter((node) => !isAlive(node)), ...droppedLast].filter(isActive);
  return present + awaited.length >= copies ? awaited : [];
}

/** Undefined while no machine is awaited. */
export function trackAbsence(
  before: Absence | undefined,
  view: ClusterView,
  awaited: readonly NodeId[],
  now: number,
): Absence | undefined {
  const hasDiskFault = (node: NodeId): boolean => view.isAlive(node) && isAffected(view.facts.get(node), 'storage');
  if (awaited.length === 0 || awaited.some(hasDiskFault)) return undefined;
  const isAway = (node: NodeId): boolean =>
    !view.isAlive(node) || view.state.peers.get(node)?.maintenance !== undefined;
  return { since: before?.since ?? now, awayAt: before === undefined || awaited.some(isAway) ? now : before.awayAt };
}

export const isWorthWaiting = ({ since, awayAt }: Absence, sizeBytes: number, now: number): boolean =>
  now < Math.min(since + replacementWaitMs(sizeBytes), awayAt + RECONNECT_MS);
