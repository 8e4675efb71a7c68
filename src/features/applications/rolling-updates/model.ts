import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import { sameValue } from '#core/state/stable.ts';
import { replacesImage } from '#model/image-pin.ts';
import { LIMITS } from '#model/limits.ts';
import { ChunkIdSchema, DataSetIdSchema, NodeIdSchema, SlotNumber, WallSchema, Whole } from '#model/record-schemas.ts';
import { type TaskRecord, UpdateStatusSchema } from '#model/records.ts';
import { TaskSpec } from '#model/task-spec.ts';
import type { ClusterState } from '#core/state/types.ts';
import { replacesShare, withoutRememberedShares } from '#model/shares.ts';
import { DOCKER_RESTARTS_VERSION } from '#model/task-stack.ts';
import { logHasReached } from '#model/cluster-version.ts';

export const REVISIONS_KEPT = 10;
export const MAX_MESSAGE = 1024;
/** First records version in which a failed rollout restores no backup, and counts the data of other tasks. */
export const NO_DATA_ROLLBACK_VERSION = 15;

export const Slots = Type.Array(SlotNumber, { maxItems: LIMITS.replicasPerTask });

const Rollout = Type.Object({
  /** The revision that a failure returns to. */
  fallback: Whole(1),
  /** Differs from the task's after a restart. */
  specVersion: Whole(1),
  /** Machines that have tried to fetch the new image. Absent once no image is awaited. */
  fetched: Type.Optional(Type.Array(Type.Object({ node: NodeIdSchema, error: Type.String() }))),
  /** Slots that must become healthy next, and those of earlier batches. */
  batch: Slots,
  passed: Slots,
  /** Slots whose machine has yet to name the last backup of the old version, with that version's revision. */
  unsaved: Type.Array(Type.Object({ slot: SlotNumber, revision: Whole(1) })),
  // `exact` and `started` are only in the logs of earlier releases (core/earlier-recovery.ts).
  exact: Type.Optional(Slots),
  started: Type.Optional(Slots),
  /** A replica of the new version has been healthy. Recorded only while its own data is at risk. */
  hasServed: Type.Optional(Type.Literal(true)),
  /** It replaced an unfinished update, whose version may have changed the data too. */
  isSuccessor: Type.Optional(Type.Literal(true)),
});
export type Rollout = Static<typeof Rollout>;

const Revision = Type.Object({
  ...UpdateStatusSchema.properties,
  at: WallSchema,
  specVersion: Whole(1),
  change: Type.String(),
  /** Its data when it was replaced. `owned`: nobody else asked to keep that backup. */
  backups: Type.Array(Type.Object({ set: DataSetIdSchema, root: ChunkIdSchema, owned: Type.Boolean() })),
  /** When a one-off task first ran another version of its image on its data. */
  otherVersionAt: Type.Optional(WallSchema),
});
export type Revision = Static<typeof Revision>;

/** By task id, while an update is under way or paused. */
export const rollouts = defineRecord({ prefix: 'rollout', schema: Rollout });
/** By task id, oldest first; the last is the current one. Absent until the first update. */
export const histories = defineRecord({ prefix: 'history', schema: Type.Array(Revision) });
/** By `TASKID.REVISION`, for all revisions but the current one. */
export const revisionSpecs = defineRecord({ prefix: 'revision-spec', schema: TaskSpec });

/** Every spec that runs, or that a rollback may run again. */
export const specsInUse = (state: ClusterState): TaskSpec[] => [
  ...[...state.tasks.values()].flatMap((task) => [task, ...(task.rollout?.held ?? [])]).map(({ spec }) => spec),
  ...revisionSpecs.all(state).values(),
];

export const heldSlots = (task: TaskRecord): number[] =>
  (task.rollout?.held ?? []).flatMap(({ slots }) => slots).filter((slot) => slot < task.slots.length);

const replicaFields = (spec: TaskSpec): object => ({
  ...spec,
  backup: undefined,
  binds: withoutRememberedShares(spec.binds),
  replication: spec.replication !== undefined,
  noReplication: undefined,
  noBackup: undefined,
  containerName: undefined,
  domains: undefined,
  expose: undefined,
  publishOn: undefined,
  job: undefined,
  imagePins: undefined,
  replicas: undefined,
  restart: undefined,
  onUnhealthy: undefined,
  dependsOn: undefined,
  update: undefined,
});

/** Whether a replica made from `before` can keep running under `after`. */
export const sameReplicas = (before: TaskSpec, after: TaskSpec): boolean =>
  sameValue(replicaFields(before), replicaFields(after)) &&
  !replacesImage(before, after) &&
  !replacesShare(before, after);

/** `sameReplicas` as the cluster applies it: until every peer is upgraded, a new restart policy or dependency replaces the replicas. */
export const keepsReplicas = (state: ClusterState, before: TaskSpec, after: TaskSpec): boolean =>
  sameReplicas(before, after) &&
  (logHasReached(state, DOCKER_RESTARTS_VERSION) ||
    (sameValue(before.restart, after.restart) && sameValue(before.dependsOn, after.dependsOn)));
