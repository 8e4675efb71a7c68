import { dataSetOf } from '#model/backups.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { needOfTasks, unreservedNeed } from '#model/needs.ts';
import { foldersOf } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { slotText } from '../lease/keys.ts';
import { type PlaceOptions, place } from '../scheduling/scheduling.ts';
import type { Candidate, Placement, PlacementRequest } from '../scheduling/types.ts';
import { dataSetLocation } from '../state/data-location.ts';
import { isAway, whyBarred } from '../state/descriptors.ts';
import { withHostPins } from '../state/host-pins.ts';
import { peerName } from '../state/peer-name.ts';
import { activeVolume, replicatedVolumes } from '../state/replicated-volumes.ts';
import type { ClusterState } from '../state/types.ts';
import type { ClusterView } from './cluster-view.ts';
import { canFence } from '../scheduling/filters.ts';
import { meetsConstraints } from './constraints.ts';
import { createFleet, type Fleet } from './fleet.ts';
import { withGroups, withRunningMembers } from './groups.ts';
import { withHostPaths } from './host-paths.ts';
import type { MasterContext } from './types.ts';

// Runs the scheduler with the rules for groups, host paths and volumes, for the master, the caretaker and what-if.

/** Builds the resource reservations of all assigned slots, for the tasks that `counts` accepts. */
export function fleetOf(state: ClusterState, counts: (task: TaskId) => boolean = () => true): Fleet {
  const fleet = createFleet();
  for (const [node, slots] of state.assignments)
    for (const ref of slots.values())
      if (counts(ref.taskId)) fleet.hold(slotText(ref), node, state.tasks.get(ref.taskId), false);
  return fleet;
}

interface Scope extends Pick<PlaceOptions, 'evictableOn'> {
  readonly fleet: Fleet;
  readonly isReachable: (id: NodeId) => boolean;
  readonly only?: NodeId | undefined;
  /** For a replica that gets its data some other way than from an in-sync copy. */
  readonly ignoreInSync?: true;
}

/** The machines that take tasks. A reachable machine that takes none, or is not `only`, still supplies its images. */
export function placeable(ctx: Pick<MasterContext, 'state' | 'facts'>, on: Scope) {
  const all: Candidate[] = [];
  const candidates: Candidate[] = [];
  const imagesElsewhere: string[] = [];
  for (const id of ctx.state.peers.keys()) {
    if (!on.isReachable(id)) continue;
    const facts = ctx.facts.get(id);
    const plain = on.fleet.candidate(ctx, id);
    const candidate = plain && facts?.faults ? { ...plain, faults: { list: facts.faults, candidates: all } } : plain;
    if (candidate !== undefined) all.push(candidate);
    if (candidate !== undefined && (on.only ?? id) === id) candidates.push(candidate);
    else imagesElsewhere.push(...(facts?.images ?? []));
  }
  return { candidates, imagesElsewhere };
}

/** Why a task would not fit even if the machines were empty. Ignores host paths, which machines examine only afterwards. */
export function whyNeverPlaced(
  view: Pick<ClusterView, 'state' | 'facts' | 'isAlive'>,
  spec: TaskSpec,
): string | undefined {
  if (spec.replicas === 0 || spec.group !== undefined) return undefined;
  const { candidates, imagesElsewhere } = placeable(view, { fleet: createFleet(), isReachable: view.isAlive });
  const request = { taskId: spec.name, slot: 0, spec, avoid: new Map(), pathProblems: new Map() };
  const [one] = place([request], candidates, { imagesElsewhere });
  return one?.ok === false ? `no machine can run it (${one.reason}); it waits for the cluster to change` : undefined;
}

/** Whether a live machine that takes tasks meets the task's constraints. */
export function meetsAnyMachine(view: Pick<ClusterView, 'state' | 'facts' | 'isAlive'>, spec: TaskSpec): boolean {
  const { candidates } = placeable(view, { fleet: createFleet(), isReachable: view.isAlive });
  return spec.constraints.length === 0 || candidates.some((candidate) => meetsConstraints(spec, candidate));
}

/** Whether replication leaves the task a machine. If host paths or devices choose that machine, all must be able to replicate. */
export function mayReplicate(view: Pick<ClusterView, 'state' | 'facts' | 'isAlive'>, spec: TaskSpec): boolean {
  const { candidates } = placeable(view, { fleet: createFleet(), isReachable: view.isAlive });
  const able = candidates.filter(({ canReplicate }) => canReplicate === true);
  if (able.length === 0) return false;
  if (able.length === candidates.length) return true;
  return choosesItsMachine(spec) && whyNeverPlaced(view, spec) === undefined;
}

/** Whether an exclusive task would find a machine that can stop it in time. True while no machine has reported that it cannot. */
export function mayFence(view: Pick<ClusterView, 'state' | 'facts' | 'isAlive'>, spec: TaskSpec): boolean {
  const { candidates } = placeable(view, { fleet: createFleet(), isReachable: view.isAlive });
  const withRuntime = candidates.filter(({ runtimes }) => runtimes.includes(spec.runtime));
  const able = withRuntime.filter((candidate) => canFence(candidate, spec));
  if (able.length === withRuntime.length) return true;
  if (able.length === 0 || !choosesItsMachine(spec)) return false;
  const isPlaced = (one: TaskSpec): boolean => whyNeverPlaced(view, one) === undefined;
  return isPlaced(spec) || !isPlaced({ ...spec, onPartition: 'keep' });
}

/** False if host paths, devices or another task decide where it runs. */
const choosesItsMachine = (spec: TaskSpec): boolean =>
  spec.onNodeLoss !== 'wait' && spec.runsWith === undefined && foldersOf(spec).length === 0;

/** Unreserved resources. Negative on a machine that has shrunk or is overcommitted. */
export const freeOn = ({ cpus, memoryBytes, gpus, used }: Candidate) => ({
  cpus: cpus - used.cpus,
  memoryBytes: memoryBytes - used.memoryBytes,
  gpus: gpus - used.gpus,
});

/** Restricts a slot with a replicated volume to its in-sync copies. Looks up by name: the task may not exist yet. */
function withInSyncCopies(state: ClusterState, request: PlacementRequest): PlacementRequest {
  const data = dataSetLocation(state, dataSetOf(request.spec.name, request.slot));
  if (data.kind !== 'replicated') return request;
  const names = data.inSync.map((node) => peerName(state, node)).join(', ');
  return { ...request, inSync: { nodes: data.inSync, names } };
}

/** Most tasks open no port on their own machine, and are barred from none. */
export function withBarredMachines(state: ClusterState, request: PlacementRequest): PlacementRequest {
  const { spec } = request;
  const sited: PlacementRequest = { ...request, isAway: (node) => isAway(state, spec, node) };
  if (spec.ports.length === 0 && spec.address === undefined && spec.networks?.[0]?.name !== 'host') return sited;
  return { ...sited, whyBarred: (node) => whyBarred(state, spec, node) };
}

function withMeasuredNeed(state: ClusterState, request: PlacementRequest): PlacementRequest {
  const need = state.tasks.get(request.taskId as TaskId)?.need;
  return need === undefined ? request : { ...request, measured: unreservedNeed({ spec: request.spec, need }) };
}

/** The slots with replicated volumes that have left or lost their machine, and have no other yet. `holders`: where they can go. */
export function displacedSlots(state: ClusterState, { fleet, isReachable }: Scope) {
  if (replicatedVolumes.all(state).size === 0) return [];
  const lost = [...state.assignments].flatMap(([node, slots]) => (isReachable(node) ? [] : [...slots]));
  return [...lost, ...state.closedSlots].flatMap(([text, { taskId, slot }]) => {
    const [task, holder] = [state.tasks.get(taskId), fleet.holderOf(text)];
    if (task?.spec.replication === undefined || task.spec.onNodeLoss === 'wait' || (holder && isReachable(holder)))
      return [];
    const holders = activeVolume(state, dataSetOf(task.spec.name, slot))?.inSync.filter(isReachable) ?? [];
    return { text, task, holders, memoryBytes: needOfTasks(withRunningMembers(state, task)).memoryBytes };
  });
}

/** Returns the results by `TASK.SLOT`, and counts them in `fleet`. */
export function placeOnCluster(
  ctx: Pick<MasterContext, 'state' | 'facts'>,
  requests: readonly PlacementRequest[],
  on: Scope,
  schedule: (...args: Required<Parameters<typeof place>>) => readonly Placement[] = place,
): Map<string, Placement> {
  const { candidates, imagesElsewhere } = placeable(ctx, on);
  const pinned = withHostPins(ctx.state, withGroups(ctx.state, requests, on)).map((r) =>
    withBarredMachines(ctx.state, r),
  );
  const grouped = withHostPaths(ctx, pinned, candidates, on.isReachable).map((r) =>
    withMeasuredNeed(ctx.state, on.ignoreInSync ? r : withInSyncCopies(ctx.state, r)),
  );
  const awaited = new Map(
    displacedSlots(ctx.state, on).flatMap(({ text, holders: [node, other], memoryBytes }) =>
      node && !other ? [[text, { node, memoryBytes }] as const] : [],
    ),
  );
  return new Map(
    schedule(grouped, candidates, { imagesElsewhere, evictableOn: on.evictableOn, awaited }).map((p) => [
      `${p.request.taskId}.${p.request.slot}`,
      p,
    ]),
  );
}
