import type { ClusterView } from '#core/master/cluster-view.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { replicatedVolumes, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { isAffected } from '#model/machine-faults.ts';
import type { TaskRecord } from '#model/records.ts';
import { hashText, rendezvousScore } from '#model/rendezvous.ts';
import type { ReplicationPolicy } from '#model/task-replication.ts';
import type { CopyPlan } from './primary-state.ts';

// Chooses the machines that should hold a volume's other copies. The primary decides this alone: a poor choice costs a resync, not data.

interface Sibling extends Pick<VolumeRecord, 'primary' | 'inSync'> {
  readonly set: string;
  readonly choosesFirst: boolean;
  readonly isAwaited: boolean;
}

export interface PlanInput {
  readonly view: ClusterView;
  readonly volume: VolumeRecord;
  readonly policy: ReplicationPolicy;
  /** The machine that an operator wants the task on. */
  readonly moveTo: NodeId | undefined;
  /** Machines that hold the copies of a task with which this one has to fail over. */
  readonly shared?: readonly NodeId[];
  /** The other replicated volumes of its stack. */
  readonly siblings?: readonly Sibling[];
  /** The machines that must not hold the data. An in-sync copy on one of them stays until another machine can replace it. */
  readonly excluded?: readonly NodeId[];
  /** Whether a machine is at another site than the task. A new copy goes there last, since the task would follow it. */
  readonly isAway?: (node: NodeId) => boolean;
  /** The targets so far. */
  readonly current: readonly NodeId[];
  /** Machines that have failed to follow this volume of late. */
  readonly failing: readonly NodeId[];
  /** False while too many other volumes of this machine are being resynced. */
  readonly mayAdd: boolean;
  readonly usedBytes: number;
  /** What the resyncs that have begun have left to compare. */
  readonly leftBytes?: ReadonlyMap<NodeId, number>;
  /** While there are any, no other machine begins a copy. */
  readonly awaited?: readonly NodeId[];
  /** The holders of its large backups, if the primary is one. A copy on any other machine saves a further whole backup. */
  readonly backupHolders?: readonly NodeId[];
  /** No copy that has been asked could repair some block. */
  readonly hasLostBlocks: boolean;
  /** Whether the task would have room there beside the others of its machine. Absent: everywhere. */
  hasRoom?(node: NodeId): boolean;
  /** Whether the task could take over there. Expensive. */
  canRun(node: NodeId): boolean;
}

/** A copy of a larger volume is not moved only to spread a stack. */
const MOVABLE_BYTES = 1024 ** 3;

/** A volume that is about to be created counts too. Otherwise a new stack's first copies would be made twice. */
function volumesOf(state: ClusterState, { spec, slots }: TaskRecord): Omit<Sibling, 'choosesFirst' | 'isAwaited'>[] {
  return slots.flatMap(({ slot, state: slotState }) => {
    const set = dataSetOf(spec.name, slot);
    const volume = replicatedVolumes.get(state, set);
    if (volume !== undefined) return { set, primary: volume.primary, inSync: volume.inSync };
    const isComing = spec.replication !== undefined && slotState.kind === 'assigned';
    return isComing ? { set, primary: slotState.node, inSync: [slotState.node] } : [];
  });
}

/** They choose in a fixed order, so that their copies come to rest. A service whose health others wait for is first: it starts slowest. */
export function siblingsOf(state: ClusterState, set: DataSetId): Sibling[] {
  const specOf = (id: string) => ownerOf(state, id as DataSetId)?.task.spec;
  const stack = specOf(set)?.stack;
  if (stack === undefined) return [];
  const tasks = [...state.tasks.values()].filter(({ spec }) => spec.stack === stack);
  const dependencies = tasks.flatMap(({ spec }) => spec.dependsOn ?? []);
  const isAwaited = (id: string): boolean =>
    dependencies.some(({ task, condition }) => condition === 'healthy' && task === specOf(id)?.name);
  const orderOf = (id: string): string => `${isAwaited(id) ? 0 : 1} ${id}`;
  return tasks
    .flatMap((task) => volumesOf(state, task))
    .filter((other) => other.set !== set)
    .map((other) => ({ ...other, choosesFirst: orderOf(other.set) < orderOf(set), isAwaited: isAwaited(other.set) }));
}

/** How many of its stack's other volumes a machine would serve once it had taken over from this primary. An awaited one counts double. */
const crowdOn = (node: NodeId, { volume, siblings = [] }: PlanInput): number =>
  siblings
    .filter(({ primary, inSync, choosesFirst }) =>
      primary === volume.primary ? choosesFirst && inSync.includes(node) : primary === node,
    )
    .reduce((sum, { isAwaited }) => sum + (isAwaited ? 2 : 1), 0);

export function planCopies(input: PlanInput): CopyPlan {
  const { view, volume, policy, moveTo, current, awaited = [], backupHolders = [], excluded = [] } = input;
  const isMember = (node: NodeId): boolean => volume.inSync.includes(node);
  const isLost = (node: NodeId): boolean => view.condition(node).kind === 'lost';
  const zoneOf = (node: NodeId) => view.state.peers.get(node)?.labels.zone ?? view.facts.get(node)?.labels.zone;
  const canHold = (node: NodeId): boolean => {
    if (node === volume.primary || isLost(node)) return false;
    if (excluded.includes(node) && !isMember(node)) return false;
    // An in-sync copy stays until it fails a write: it still protects the data.
    if (!isMember(node) && isAffected(view.facts.get(node), 'storage')) return false;
    const mayBegin = awaited.length === 0 || awaited.includes(node);
    if (!isMember(node) && !mayBegin && !input.leftBytes?.has(node)) return false;
    const isKnown = isMember(node) || current.includes(node);
    if (!isKnown && !(view.isAlive(node) && view.facts.get(node)?.resources.canReplicate)) return false;
    return isMember(node) || (input.mayAdd && view.state.peers.get(node)?.availability === 'active');
  };
  // A former member is taken to have nearly everything until it has been asked.
  const leftOn = (node: NodeId): number =>
    input.leftBytes?.get(node) ?? (volume.stale.includes(node) ? 0 : Number.MAX_SAFE_INTEGER);
  const hasSpace = (node: NodeId): boolean => {
    const facts = view.facts.get(node);
    const neededBytes = Math.min(input.usedBytes, leftOn(node));
    return facts !== undefined && facts.resources.diskBytes - facts.load.diskUsedBytes > neededBytes;
  };
  const zones = new Set([zoneOf(volume.primary)]);
  const isMovable = input.usedBytes > 0 && input.usedBytes <= MOVABLE_BYTES;
  const mayAttract = (node: NodeId): boolean =>
    isMember(node) || (hasSpace(node) && (zoneOf(node) === undefined || !zones.has(zoneOf(node))));
  const savesBackup = (node: NodeId): boolean => backupHolders.length > 0 && !backupHolders.includes(node);
  // Most important first.
  const rankOf = (node: NodeId): number[] =>
    [
      node === moveTo,
      view.state.peers.get(node)?.availability === 'active',
      !input.failing.includes(node),
      input.shared?.includes(node) === true,
      (input.hasRoom?.(node) ?? true) && (isMember(node) || hasSpace(node)),
      isMember(node) || current.includes(node) || !zones.has(zoneOf(node)) || !input.isAway?.(node),
      !isMovable || !input.siblings?.length || mayAttract(node),
      isMovable ? -crowdOn(node, input) : 0,
      savesBackup(node) && (isMember(node) || volume.stale.includes(node)),
      isMember(node),
      -leftOn(node),
      current.includes(node),
      hasSpace(node),
      !zones.has(zoneOf(node)),
      savesBackup(node),
      -crowdOn(node, input),
      rendezvousScore(hashText(node), hashText(volume.id)),
    ].map(Number);
  const byRank = (a: { rank: number[] }, b: { rank: number[] }): number =>
    a.rank.reduce((order, value, i) => order || (b.rank[i] ?? 0) - value, 0);
  const hasAllCopies = volume.inSync.filter(view.isAlive).length >= policy.copies;
  const targets: NodeId[] = [];
  const candidates = new Set([...view.state.peers.keys()].filter(canHold));
  while (targets.length < policy.copies - 1 && candidates.size > 0) {
    const ranked = [...candidates]
      .map((node) => ({ node, rank: rankOf(node) }))
      .sort(byRank)
      .map(({ node }) => node);
    const allowed = ranked.filter((node) => !excluded.includes(node));
    // A copy where the task cannot run still protects the data. Once it is in sync, a failing machine is worth trying for the failover.
    const best =
      ranked.find((node) => (node === moveTo || !input.failing.includes(node)) && input.canRun(node)) ??
      ranked.find((node) => hasAllCopies && input.canRun(node)) ??
      allowed.find(isMember) ??
      allowed[0] ??
      (ranked[0] as NodeId);
    targets.push(best);
    candidates.delete(best);
    zones.add(zoneOf(best));
  }
  // A copy that is out of date may still have them. Members stay too, or each would be dropped only to be asked again.
  for (const node of input.hasLostBlocks ? [...volume.inSync, ...volume.stale] : [])
    if (node !== volume.primary && view.isAlive(node) && !targets.includes(node)) targets.push(node);
  const lost = [...new Set([...volume.inSync, ...current])].filter((node) => node !== volume.primary && isLost(node));
  return { copies: policy.copies, minCopies: policy.minCopies, targets, lost };
}
