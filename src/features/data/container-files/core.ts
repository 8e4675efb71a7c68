import { type Static, Type } from 'typebox';
import { replicaOf } from '#core/master/slots.ts';
import type { FeatureCore } from '#core/peer/feature.ts';
import { adoptions, Attempt } from '#core/state/adoptions.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { afterRestart, isSameService } from '#core/state/restarts.ts';
import { OK, refused } from '#core/state/results.ts';
import { isShuttingDown } from '#core/state/shutdown.ts';
import { sameValue } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { type DataSetId, partsOfDataSet } from '#model/backups.ts';
import type { MoveCause } from '#model/cause.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { replacesImage } from '#model/image-pin.ts';
import { CONTAINER_FILES_VERSION } from '#model/own-files.ts';
import {
  ChunkIdSchema,
  Closed,
  DataSetIdSchema,
  NodeIdSchema,
  NodeList,
  Str,
  TaskIdSchema,
  Whole,
} from '#model/record-schemas.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { nextSpecVersion } from '#model/task-update.ts';

// The records of container files that are on their way to a slot's next container. README.md has the rules.

/** A machine that is away for more moves than this makes a branch of a container that it could have removed. */
const MAX_DELIVERED = 8;

const ContainerId = Str(64);

const SavedFiles = Closed({
  /** The stopped container that has them, and its machine. */
  container: ContainerId,
  node: NodeIdSchema,
  origin: Type.Union([
    Closed({ taskId: TaskIdSchema, specVersion: Whole() }),
    // A container of Docker's own, in this attempt to adopt its project.
    Closed({ stack: Str(128), attempt: Attempt }),
  ]),
  /** Some look like data, so no replica starts without them. */
  isData: Type.Boolean(),
  /** Absent: they could not be stored yet. With `image` it is a layer of that image, and otherwise it contains a tar archive. */
  snapshot: Type.Optional(Closed({ root: ChunkIdSchema, holders: NodeList, image: Type.Optional(Str(64)) })),
});
export type SavedFiles = Static<typeof SavedFiles>;
export type Snapshot = NonNullable<SavedFiles['snapshot']>;

/** By `TASK.SLOT`. `delivered` has the containers whose files a later container has got, newest last. */
export const containerFiles = defineRecord({
  prefix: 'container-files',
  schema: Closed({
    saved: Type.Optional(SavedFiles),
    delivered: Type.Array(ContainerId, { maxItems: MAX_DELIVERED }),
  }),
});

/** The files that the slot's next container is to start with. */
export function filesFor(state: ClusterState, set: DataSetId): SavedFiles | undefined {
  const saved = containerFiles.get(state, set)?.saved;
  return saved !== undefined && isWanted(state, set, saved) ? saved : undefined;
}

function isWanted(state: ClusterState, set: DataSetId, { origin }: SavedFiles): boolean {
  const { taskName, slot } = partsOfDataSet(set);
  if ('taskId' in origin) return isSameService(state, { ...origin, slot });
  const { phase, attempt } = adoptions.get(state, origin.stack) ?? {};
  // A service that was stopped under Docker may start long after its adoption.
  if (phase === 'adopted') return taskNamed(state, taskName)?.spec.stack === origin.stack;
  return (phase === 'copying' || phase === 'starting') && attempt === origin.attempt;
}

export const saveFiles = defineCommand({
  name: 'container-files.save',
  schema: Closed({ set: DataSetIdSchema, saved: SavedFiles }),
  apply: (change, { set, saved }) => {
    if (!isWanted(change.state, set, saved)) return refused('stale', `${set} has changed since its container stopped`);
    const { delivered = [] } = containerFiles.get(change.state, set) ?? {};
    // A container of Docker's runs again after an adoption has failed.
    containerFiles.put(change, set, { saved, delivered: delivered.filter((one) => one !== saved.container) });
    return OK;
  },
});

/** A later container has started, with the saved files or without them. */
export const settleFiles = defineCommand({
  name: 'container-files.settle',
  schema: Closed({ set: DataSetIdSchema, container: ContainerId, isDelivered: Type.Boolean() }),
  apply: (change, { set, container, isDelivered }) => {
    const record = containerFiles.get(change.state, set);
    if (record?.saved?.container !== container) return OK;
    const delivered = isDelivered ? [...record.delivered, container].slice(-MAX_DELIVERED) : record.delivered;
    containerFiles.put(change, set, { delivered });
    removeUnused(change);
    return OK;
  },
});

/** Removes the records of tasks that no longer exist. */
function removeUnused(change: Change): void {
  for (const set of [...containerFiles.all(change.state).keys()].sort() as DataSetId[]) {
    const hasTask = taskNamed(change.state, partsOfDataSet(set).taskName) !== undefined;
    if (!hasTask && filesFor(change.state, set) === undefined) containerFiles.delete(change, set);
  }
}

/** In these cases the old machine may be unable to answer or to read its disk, and the failover must not wait for it. */
const FAILURES: readonly MoveCause['kind'][] = ['lost', 'unrenewed', 'not-running', 'cannot-run', 'disk-error'];
const isPlanned = (cause: MoveCause | undefined): boolean => cause === undefined || !FAILURES.includes(cause.kind);

/** The machines that had the slot before its latest assignment, newest first, as far back as it has moved by plan. */
export function plannedPredecessors(task: TaskRecord, slot: number): NodeId[] {
  const assignments = task.decisions.filter((one) => one.slot === slot && one.what === 'assigned').reverse();
  const failover = assignments.findIndex(({ cause }) => !isPlanned(cause));
  return assignments.slice(1, failover < 0 ? undefined : failover + 1).flatMap(({ node }) => node ?? []);
}

/** Whether the slot is assigned to a machine on which no replica of that assignment has started yet. */
export function awaitsStart(facts: ReadonlyMap<NodeId, NodeFacts>, task: TaskRecord, slot: SlotRecord): boolean {
  if (slot.state.kind !== 'assigned') return false;
  return (replicaOf(facts.get(slot.state.node), task, slot)?.startedAt ?? null) === null;
}

/** Whether a replica that has just stopped on `self` is, by plan, to go on on another machine. */
export function isMovingAway(
  view: { readonly self: NodeId; readonly state: ClusterState; readonly facts: ReadonlyMap<NodeId, NodeFacts> },
  task: TaskRecord,
  slot: SlotRecord,
): boolean {
  const { state } = slot;
  if (task.desired !== 'running') return false;
  // The slot may have moved on again while this replica stopped, as when several machines shut down.
  const hasLeftByPlan = plannedPredecessors(task, slot.slot).includes(view.self);
  if (state.kind === 'closed')
    return (state.node === view.self || hasLeftByPlan) && !state.evacuate && isPlanned(state.cause);
  if (state.kind !== 'assigned') return false;
  if (state.node === view.self) return isShuttingDown(view.state, view.self);
  return hasLeftByPlan && awaitsStart(view.facts, task, slot);
}

/** These say where and when a task runs, and how its data is protected. None of them is part of its container. */
const CLUSTER_FIELDS: ReadonlySet<string> = new Set([
  'backup',
  'constraints',
  'dependsOn',
  'domains',
  'imagePins',
  'noBackup',
  'noReplication',
  'onNodeLoss',
  'onPartition',
  'onUnhealthy',
  'priority',
  'publishOn',
  'replication',
  'restart',
  'runsWith',
]);
const containerFields = (spec: TaskSpec): object => ({
  ...Object.fromEntries(Object.entries(spec).filter(([field]) => !CLUSTER_FIELDS.has(field))),
  // Edited project files arrive in the same volumes.
  volumes: spec.volumes.map(({ seed: _seed, ...mount }) => mount),
  ports: spec.ports.map(({ everyMachine: _everyMachine, explicit: _explicit, limited: _limited, ...port }) => port),
});

/** An update that changes nothing of the container itself, such as a conversion to replicated volumes, counts as a restart. */
function keepThroughUpdate(_change: Change, before: TaskRecord, after: TaskRecord): TaskRecord {
  const isSame =
    sameValue(containerFields(before.spec), containerFields(after.spec)) && !replacesImage(before.spec, after.spec);
  return isSame && after.specVersion === nextSpecVersion(before) ? { ...after, ...afterRestart(before) } : after;
}

export const containerFilesCore: FeatureCore = {
  records: [containerFiles],
  commands: [saveFiles, settleFiles],
  afterApply: { since: CONTAINER_FILES_VERSION, run: () => {}, onTaskUpdate: keepThroughUpdate },
};
