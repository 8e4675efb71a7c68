import { dataSetOf } from '#model/backups.ts';
import { formatDuration } from '#model/human-units.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { taskAt } from '#model/task-update.ts';
import type { CopyStatus, VolumeStatus } from '#model/volume-status.ts';
import { replacementWaitMs } from '#core/backup/holders.ts';
import { dataSetLocation } from '#core/state/data-location.ts';
import { groupOwner } from '#core/state/groups.ts';
import { peerName } from '#core/state/peer-name.ts';
import { activeVolume, reusableVolume, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import type { ClusterState } from '#core/state/types.ts';
import { awaitedMachines } from './absence.ts';

// The one place that decides how a slot's replication is reported. The records say which copies are in sync; the primary's
// status only adds progress and reasons.

export interface ReplicationSources {
  readonly state: ClusterState;
  readonly isAlive: (node: NodeId) => boolean;
  readonly canReplicate: (node: NodeId) => boolean;
  /** Why the machine's disk takes no copy. Undefined if it does. */
  readonly diskFault: (node: NodeId) => string | undefined;
  /** By data set. A volume that is not mounted, or whose primary did not answer, has none. */
  readonly statuses: ReadonlyMap<string, VolumeStatus>;
}

export interface ReplicationHealth {
  readonly state: 'starting' | 'in-sync' | 'catching-up' | 'degraded';
  readonly primary: NodeId | null;
  /** Only machines that are alive. */
  readonly inSync: readonly NodeId[];
  readonly copies: number;
  readonly minCopies: number;
  /** Can be filled in the state `in-sync` too: the target of a move is an additional copy. */
  readonly catchingUp: readonly { readonly node: NodeId; readonly percent: number }[];
  /** Live machines that should hold a copy and have no connection to the primary. */
  readonly connecting: readonly Pick<CopyStatus, 'node' | 'error'>[];
  /** Why it is degraded; otherwise empty. */
  readonly reason: string;
  /** No member has a good version of some data. `reason` says which. */
  readonly hasLostData?: true;
  /** Why writes wait; empty if they are not known to. */
  readonly writesWaiting: string;
  readonly status: VolumeStatus | undefined;
}

/** Undefined for a slot without replication. A member of a group has its owner's. */
export function replicationHealth(
  sources: ReplicationSources,
  task: TaskRecord,
  slot: number,
): ReplicationHealth | undefined {
  const { state, isAlive } = sources;
  const owner = groupOwner(state, task.spec);
  if (owner !== undefined && owner.spec.group === undefined) return replicationHealth(sources, owner, 0);
  const policy = taskAt(task, slot).spec.replication;
  if (policy === undefined) return undefined;
  const { copies, minCopies } = policy;
  const set = dataSetOf(task.spec.name, slot);
  const volume = activeVolume(state, set);
  const slotState = task.slots[slot]?.state;
  const runsOn = slotState?.kind === 'assigned' && isAlive(slotState.node) ? slotState.node : null;
  // A caller may have kept the status from before a failover.
  const status = runsOn !== null && runsOn === (volume?.primary ?? runsOn) ? sources.statuses.get(set) : undefined;
  const data = dataSetLocation(state, set);
  const restored = reusableVolume(state, set);
  const inSync = (data.kind === 'replicated' ? data.intact : (restored?.inSync ?? [])).filter(isAlive);
  const others = status?.copies.filter(({ node }) => isAlive(node)) ?? [];
  const catchingUp = others
    .filter((copy) => copy.state !== 'connecting' && (volume ?? restored)?.inSync.includes(copy.node) !== true)
    .map((copy) => ({ node: copy.node, percent: percentOf(copy) }));
  const connecting = others.filter((copy) => copy.state === 'connecting').map(({ node, error }) => ({ node, error }));
  const common = { inSync, copies, minCopies, catchingUp, connecting, status, reason: '' };
  if (volume === undefined) return { ...common, state: 'starting', primary: runsOn, writesWaiting: '' };

  const isMounted = runsOn === volume.primary;
  const writesWaiting = isMounted
    ? whyWritesWait(volume.inSync.filter(isAlive).length, minCopies, status?.stalledMs ?? 0)
    : '';
  const active = { ...common, primary: volume.primary, writesWaiting };
  if (inSync.length >= copies) return { ...active, state: 'in-sync' };
  const { nodes, reason: damage } = volume.damage ?? {};
  if (damage !== undefined)
    return { ...active, state: 'degraded', reason: damage, ...(!nodes && { hasLostData: true }) };
  if (catchingUp.length > 0) return { ...active, state: 'catching-up' };
  const wait = describeWait(sources, awaitedMachines(sources, volume, policy), status?.usedBytes ?? 0);
  return { ...active, state: 'degraded', reason: whyDegraded(sources, volume, connecting, isMounted, wait) };
}

/** Empty if a spare machine would get a copy at once. */
function describeWait({ state, isAlive }: ReplicationSources, awaited: readonly NodeId[], usedBytes: number): string {
  const [away, waitMs] = [awaited.find((node) => !isAlive(node)), replacementWaitMs(usedBytes)];
  if (away === undefined || waitMs === 0) return '';
  const name = peerName(state, away);
  return `a spare machine gets a new copy once ${name} has been away for ${formatDuration(waitMs)}, or after task-org node drain ${name}`;
}

/** 100 is left to copies that the records list as in sync. */
function percentOf({ state, doneBytes, totalBytes }: CopyStatus): number {
  if (state === 'streaming') return 99;
  return totalBytes === 0 ? 0 : Math.min(99, Math.floor((100 * doneBytes) / totalBytes));
}

function whyWritesWait(inSync: number, minCopies: number, stalledMs: number): string {
  const waited =
    stalledMs > 0 ? `writes have been waiting for ${formatDuration(Math.ceil(stalledMs / 1000) * 1000)}` : '';
  if (inSync >= minCopies) return waited;
  return `${waited || 'writes wait'}: minCopies is ${minCopies}, and ${inSync} ${inSync === 1 ? 'is' : 'are'} in sync`;
}

function whyDegraded(
  { state, isAlive, canReplicate, diskFault }: ReplicationSources,
  volume: VolumeRecord,
  connecting: ReplicationHealth['connecting'],
  isMounted: boolean,
  wait: string,
): string {
  const name = (node: NodeId): string => peerName(state, node);
  const lost = volume.inSync.filter((node) => !isAlive(node)).map((node) => `${name(node)} is not alive`);
  if (lost.length === volume.inSync.length) return [...lost, 'no in-sync copy is available'].join('; ');
  if (!isMounted) return [...lost, 'copies are added only while the task runs'].join('; ');
  const attempts = connecting.map(({ node, error }) =>
    error === '' ? `connecting to ${name(node)}` : `${name(node)}: ${error}`,
  );
  if (attempts.length > 0) return [...lost, ...attempts].join('; ');
  const spares = [...state.peers.values()].filter(
    ({ nodeId }) => isAlive(nodeId) && canReplicate(nodeId) && !volume.inSync.includes(nodeId),
  );
  const faults = spares.flatMap(({ nodeId, availability }) => {
    const fault = availability === 'active' ? diskFault(nodeId) : 'it is drained';
    return fault ? [`${name(nodeId)}: ${fault}`] : [];
  });
  const next =
    spares.length > faults.length
      ? wait || 'no spare machine has begun a copy yet'
      : 'no spare machine can hold a copy';
  return [...lost, ...faults.slice(0, 3), next].join('; ');
}
