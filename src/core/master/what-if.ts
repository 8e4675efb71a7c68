import { type DataSetId, dataSetOf, newestBackup } from '#model/backups.ts';
import type { DurationMs, NodeId, TaskId } from '#model/ids.ts';
import { whyItWaits } from '#model/machine-ties.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { isExclusive } from '#model/task-spec.ts';
import { describeHost, hostsOf } from '#model/task-mounts.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import {
  type DataDistance,
  DETECTION_MS,
  imageFetchMs,
  lastStartUp,
  leaseWaitMs,
  recoveryMs,
} from '../backup/recovery-estimate.ts';
import { place } from '../scheduling/scheduling.ts';
import { startTimes } from '../starts/start-times.ts';
import type { Placement, Rejection } from '../scheduling/types.ts';
import { dataLocation, dataSetLocation } from '../state/data-location.ts';
import { folderSetOf, lastMachineOf, whySetWaitsFor } from '../state/folder-sets.ts';
import { taskNamed } from '../state/task-named.ts';
import { jobOf, slotLabel } from '../state/preemption.ts';
import { replicatedVolumes } from '../state/replicated-volumes.ts';
import type { ClusterState, TaskSlot } from '../state/types.ts';
import type { ClusterView } from './cluster-view.ts';
import { type FailoverPlan, planFailover, requestOf } from './failover-plan.ts';
import { createFleet } from './fleet.ts';
import { withGroups } from './groups.ts';
import { withHostPaths } from './host-paths.ts';
import { fleetOf, placeOnCluster, withBarredMachines } from './place-on-cluster.ts';
import { separatedWithout } from './reach.ts';
import { isRetriedByJob } from './preemption.ts';
import { machineWithUnsavedData } from '../state/unsaved-data.ts';

// Predicts what the master would do if a machine died now. Uses the master's own placement code, and changes nothing.

/** Extra time when no majority is left: a caretaker, which restarts tasks in the master's place, must be elected. */
const CARETAKER_MS = 2_000;

export interface Loss {
  readonly task: TaskRecord;
  readonly slot: number;
  /** Where it would run; null: it would wait, for `reason`. */
  readonly to: NodeId | null;
  readonly reason: string;
  readonly rejections: readonly Rejection[];
  /** Of a replicated volume: `in-sync` if another in-sync copy would be left, else `backup-only` or `only-there`. */
  readonly data: DataDistance | 'only-there' | 'in-sync' | 'backup-only' | 'shared';
  readonly expectedMs: DurationMs | null;
  /** The part of that estimate which counts the CPU time of this start and those before it. Absent: it adds nothing. */
  readonly crowdedMs?: number;
  /** The variant or fallback architecture that would run on `to` in its place. */
  readonly replacement?: string;
}

/** What runs for a chain or strategy. Their controllers replace tasks, so the features describe them. */
export interface Outcome {
  readonly kind: 'chain' | 'strategy';
  readonly name: string;
  /** A strategy's active instance. */
  readonly architecture?: string;
  readonly state: 'healthy' | 'degraded' | 'down';
  /** Why it is not healthy. */
  readonly reason: string;
  /** The replicas that serve requests. `name` is that of the handler or entity. */
  readonly replicas: readonly {
    readonly name: string;
    readonly variant?: string;
    readonly task: string;
    readonly node: NodeId | null;
  }[];
  /** The handler or entity that answers. */
  readonly endpoint?: string | undefined;
  /** All tasks that its controller may replace. */
  readonly tasks: readonly string[];
}

/** A replica on another machine that would be evicted. */
export interface Yield {
  readonly task: TaskRecord;
  readonly slot: number;
  readonly from: NodeId;
  readonly yieldsTo: string;
  /** Null: it would wait, for `reason`. */
  readonly to: NodeId | null;
  readonly reason: string;
}

export interface WhatIf {
  readonly losses: readonly Loss[];
  readonly yields: readonly Yield[];
  /** A majority of the voters would be left. */
  readonly hasMajority: boolean;
  /** Data of stopped or removed tasks that no other reachable machine holds. */
  readonly onlyThere: readonly DataSetId[];
  /** The chains and strategies that would change, as they would be afterwards. */
  readonly outcomes?: readonly Outcome[];
}

export interface WhatIfView extends Pick<ClusterView, 'state' | 'facts' | 'isAlive'> {
  readonly voters: readonly NodeId[];
  /** The machine shuts down in order, so its slots leave with a final backup. */
  readonly isPlanned?: true;
  /** Optional exact check, which allows for voter changes in progress and unable voters. Default: count `voters`. */
  readonly hasMajorityWithout?: (node: NodeId) => boolean;
  /** The time that a machine needs to make its standby usable, if it has reported one. */
  readonly standbyMs?: (set: DataSetId, node: NodeId) => number | null | undefined;
}

export function whatIf(view: WhatIfView, node: NodeId): WhatIf {
  const { movable, hasMajority, isLeft, describe } = lostSlots(view, node);
  // Without a majority a caretaker places the slots, and it never evicts.
  return describe(planFailover(view, movable, { isReachable: isLeft, mayEvict: hasMajority }));
}

/** The machine's slots that would be placed elsewhere, and `describe`, which turns a plan for them into a `WhatIf`. */
export function lostSlots(view: WhatIfView, node: NodeId) {
  const { state, voters } = view;
  const groups = separatedWithout(
    { facts: view.facts, alive: [...state.peers.keys()].filter(view.isAlive), voters },
    node,
  );
  // If the others would be separated, the side with the majority decides.
  const side = groups.find((group) => voters.filter((id) => group.includes(id)).length > voters.length / 2);
  const isLeft = (id: NodeId): boolean => id !== node && view.isAlive(id) && (side?.includes(id) ?? true);
  const left = voters.filter(isLeft).length;
  const hasMajority =
    view.hasMajorityWithout?.(node) ?? (groups.length > 0 ? side !== undefined : left > voters.length / 2);
  const lost = runningOn(state, node);
  const affected = lost.map((v) => ({ ...v, data: dataLeft(state, v, isLeft) }));
  // Dependents go with their hosts, and a folder set with its leader.
  const goesAlone = (task: TaskRecord): boolean => {
    const leader = folderSetOf(state, task)?.leader ?? task;
    return hostsOf(task.spec).length === 0 && (leader === task || !lost.some((v) => v.task === leader));
  };
  const movable = affected.filter((v) => goesAlone(v.task) && whyNot(view, v, hasMajority) === undefined);
  const known = { hasMajority, onlyThere: onlyThere(state, node, isLeft) };
  const describe = (plan: FailoverPlan): WhatIf => ({
    ...known,
    ...describePlan(view, node, affected, hasMajority, plan),
  });
  return { movable, hasMajority, isLeft, describe };
}

/** Describes a task on the lost machine that would get no other, and without which this one does not start. */
function awaitedTask(
  state: ClusterState,
  task: TaskRecord,
  lost: NodeId,
  placed: FailoverPlan['placed'],
): string | undefined {
  const isDown = (one: TaskRecord | undefined): boolean =>
    one !== undefined && lastMachineOf(one) === lost && placed.get(`${one.id}.0`)?.ok !== true;
  const host = hostsOf(task.spec).find((name) => isDown(taskNamed(state, name)));
  if (host !== undefined) return describeHost(task.spec, host);
  const leader = folderSetOf(state, task)?.leader;
  if (leader === undefined || leader === task) return undefined;
  return [leader, taskNamed(state, task.spec.runsWith ?? '')].find(isDown)?.spec.name.concat(', which it runs with');
}

function describePlan(
  view: WhatIfView,
  node: NodeId,
  affected: readonly (TaskSlot & { readonly data: ReturnType<typeof dataLeft> })[],
  hasMajority: boolean,
  { placed, yielded }: FailoverPlan,
): Pick<WhatIf, 'losses' | 'yields'> {
  const { state, facts, standbyMs } = view;
  const yields = yielded
    .filter(({ slot }) => slot.state.kind === 'assigned' && slot.state.node !== node)
    .map(({ task, slot: { slot }, from, to }): Yield => {
      const next = placed.get(`${task.id}.${slot}`);
      const reason = next?.reason ?? (jobOf(state, task.id) ? 'its job is queued again' : 'it waits for its group');
      return { task, slot, from, yieldsTo: slotLabel(to.task, to.slot.slot), to: next?.ok ? next.node : null, reason };
    });
  const starts = [...placed.values()].flatMap((one) => {
    const task = state.tasks.get(one.request.taskId as TaskId);
    return one.ok && task ? { task, slot: one.request.slot, node: one.node } : [];
  });
  const startMs = startTimes(state, facts, starts);
  const losses = affected.map((v): Loss => {
    const { task, slot } = v;
    const of = { task, slot: slot.slot };
    const placement = placed.get(`${task.id}.${slot.slot}`);
    const waits = whyNot(view, v, hasMajority);
    const awaited = awaitedTask(state, task, node, placed);
    if (placement === undefined || !placement.ok || awaited !== undefined)
      return {
        ...of,
        to: null,
        reason:
          waits ??
          (placement?.ok === false ? placement.reason : `it waits for ${awaited ?? 'the tasks that it runs with'}`),
        rejections: placement?.ok === false ? placement.rejections : [],
        data: v.data.kind,
        expectedMs: null,
      };
    const set = state.dataSets.get(dataSetOf(task.spec.name, slot.slot));
    const newest = newestBackup(set);
    const data = v.data.kind === 'elsewhere' && newest?.holders.includes(placement.node) ? 'held' : v.data.kind;
    const distance = data === 'held' || data === 'elsewhere' ? data : 'none';
    const target = { files: newest?.files, standbyMs: set && standbyMs?.(set.id, placement.node) };
    const measured = { ...set, startUp: lastStartUp(state, task, slot.slot) };
    const leaseMs = leaseWaitMs(state, task, slot.slot);
    const imageMs = imageFetchMs(task.spec, facts.get(placement.node));
    const aloneMs = imageMs + recoveryMs(leaseMs, distance, newest?.sizeBytes ?? 0, measured, target);
    const turnMs = startMs.get(`${task.id}.${slot.slot}`);
    const crowdedMs = turnMs && Math.max(leaseMs, DETECTION_MS) + turnMs;
    const expectedMs = (Math.max(aloneMs, crowdedMs ?? 0) + (hasMajority ? 0 : CARETAKER_MS)) as DurationMs;
    const now = facts.get(node)?.copies.find((one) => one.taskId === task.id && one.slot === slot.slot)?.state;
    const caveat = now === 'failed' || now === 'backoff' ? 'it is failing now, and may fail there too; ' : '';
    const times = { expectedMs, ...(crowdedMs !== undefined && { crowdedMs }) };
    return { ...of, to: placement.node, reason: caveat + placement.reason, rejections: [], data, ...times };
  });
  return { losses, yields };
}

/**
 * Where a slot would restart if its machine died now: the best place for a drill, and for prefetching before a move. A slot that
 * would have to wait (for a majority, say) is placed wherever it fits. `on`: consider only that machine. The machine
 * need not have an in-sync copy of a replicated volume.
 */
export function placeElsewhere(
  view: WhatIfView,
  task: TaskRecord,
  slot: SlotRecord,
  on: NodeId | undefined,
): Placement {
  const runsOn = slot.state.kind === 'assigned' ? slot.state.node : undefined;
  const isOther = (id: NodeId): boolean => id !== runsOn && view.isAlive(id);
  const found = runsOn === undefined ? undefined : whatIf({ ...view, isPlanned: true }, runsOn);
  // A target that needs evictions has no free capacity now.
  const losses = found?.yields.length === 0 ? found.losses : [];
  const next = on ?? losses.find((l) => l.task.id === task.id && l.slot === slot.slot)?.to;
  const where = {
    fleet: fleetOf(view.state),
    isReachable: isOther,
    only: next ?? undefined,
    ignoreInSync: true as const,
  };
  const [placement] = placeOnCluster(view, [requestOf(view.state, { task, slot })], where).values();
  return placement as Placement;
}

/** Whether a slot that runs elsewhere would fit on `node` now, with its group, assuming that images can be fetched. */
export function couldGoOn(
  { state, facts }: Pick<ClusterView, 'state' | 'facts'>,
  task: TaskRecord,
  slot: SlotRecord,
  node: NodeId,
): boolean {
  const fleet = createFleet();
  for (const { taskId, slot } of state.assignments.get(node)?.values() ?? [])
    fleet.hold(`${taskId}.${slot}`, node, state.tasks.get(taskId), false);
  const candidate = fleet.candidate({ state, facts }, node);
  if (candidate === undefined) return false;
  const group = withGroups(state, [requestOf(state, { task, slot })], { fleet, isReachable: (id) => id === node })
    .filter(({ isOptional }) => !isOptional)
    .map((one) => withBarredMachines(state, one));
  const requests = withHostPaths({ state, facts }, group, [candidate], (id) => id === node);
  return place(requests, [candidate], { imagesElsewhere: group.map(({ spec }) => spec.image) }).every(({ ok }) => ok);
}

/** Leaves out test stacks, which end with their machine. */
export function runningOn(state: ClusterState, node: NodeId): TaskSlot[] {
  const found: TaskSlot[] = [];
  for (const { taskId, slot } of state.assignments.get(node)?.values() ?? []) {
    const task = state.tasks.get(taskId);
    const record = task?.slots[slot];
    if (task?.desired === 'running' && !isInTestStack(task.spec) && record !== undefined)
      found.push({ task, slot: record });
  }
  return found.sort((a, b) => a.task.acceptedIndex - b.task.acceptedIndex || a.slot.slot - b.slot.slot);
}

/** What survives of a slot's data. `stuck`: no remaining machine has the backup or an in-sync copy. */
function dataLeft(
  state: ClusterState,
  { task, slot }: TaskSlot,
  isLeft: (id: NodeId) => boolean,
): { readonly kind: Loss['data']; readonly stuck: boolean } {
  const data = dataLocation(state, task, slot);
  if (data.kind === 'replicated' && data.intact.some(isLeft)) return { kind: 'in-sync', stuck: false };
  if (data.kind === 'shared') return { kind: 'shared', stuck: false };
  // The loss of a group's volume is reported with its owner.
  if (data.kind === 'none' || (data.kind === 'replicated' && data.isShared))
    return { kind: data.leftBehind.length > 0 ? 'only-there' : 'none', stuck: false };
  const hasBackup = data.newest?.holders.some(isLeft) === true;
  if (data.kind === 'replicated') return { kind: hasBackup ? 'backup-only' : 'only-there', stuck: true };
  return hasBackup ? { kind: 'elsewhere', stuck: false } : { kind: 'only-there', stuck: data.newest !== undefined };
}

function whyNot(
  { state, isPlanned }: WhatIfView,
  { task, slot, data }: TaskSlot & { readonly data: ReturnType<typeof dataLeft> },
  hasMajority: boolean,
): string | undefined {
  if (isRetriedByJob(state, task)) return 'its job is queued again, within its lossRetries';
  if (task.spec.onNodeLoss === 'wait') return `it waits for its machine (${whyItWaits(task.spec)})`;
  const isHandedOver = isPlanned === true && task.spec.backup !== undefined;
  if (!isHandedOver && machineWithUnsavedData(state, { task, slot }) !== undefined)
    return 'it waits for its machine, because its volumes are not replicated';
  const heldBack =
    slot.state.kind === 'assigned' && !isPlanned ? whySetWaitsFor(state, task, slot.state.node) : undefined;
  if (heldBack !== undefined) return heldBack;
  if (data.kind === 'backup-only') return 'no other live machine has an in-sync copy of its volumes';
  if (data.stuck) return 'no other machine in reach holds its data';
  if (!hasMajority && isExclusive(task.spec))
    return 'no majority of the voters would be left, which onPartition: stop needs';
  return undefined;
}

/** Data sets that only `node` has. Omits those of its running slots, which are reported as losses. */
function onlyThere(state: ClusterState, node: NodeId, isLeft: (id: NodeId) => boolean): DataSetId[] {
  const running = new Set(runningOn(state, node).map((v) => dataSetOf(v.task.spec.name, v.slot.slot)));
  const replicated = [...replicatedVolumes.all(state).keys()] as DataSetId[];
  return [...new Set([...(state.dataSetsByHolder.get(node) ?? []), ...replicated])].filter((id) => {
    if (running.has(id)) return false;
    const data = dataSetLocation(state, id);
    if (data.kind === 'replicated') {
      // A damaged copy is no better than the other members.
      if ((data.intact.includes(node) ? data.intact : data.inSync).some(isLeft)) return false;
      if (data.inSync.includes(node)) return true;
    }
    return data.newest?.holders.includes(node) === true && !data.newest.holders.some(isLeft);
  });
}
