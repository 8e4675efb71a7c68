import { type Static, Type } from 'typebox';
import { Closed, ExitCode, NodeIdSchema, WallSchema, Whole } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { TaskSpec } from '#model/task-spec.ts';
import { defineRecord } from './descriptors.ts';
import type { ClusterState } from './types.ts';

// While a one-off task uses a stopped service's volumes, the service's spec is replaced by one with `volumesOnly`. The
// hold records the spec and state to restore afterwards.

const VolumeHold = Closed({
  spec: TaskSpec,
  /** Absent: the task was created for the hold, and is removed after it. */
  before: Type.Optional(
    Closed({
      specVersion: Whole(),
      desired: Type.Enum(['running', 'stopped']),
      ended: Type.Optional(
        Type.Object({
          kind: Type.Enum(['finished', 'failed']),
          node: NodeIdSchema,
          exitCode: ExitCode,
          error: Type.String(),
          at: WallSchema,
        }),
      ),
    }),
  ),
});
export type VolumeHold = Static<typeof VolumeHold>;

/** By task id. */
export const volumeHolds = defineRecord({ prefix: 'volume-hold', schema: VolumeHold });

/** The spec that the user gave the task, also during a hold. */
export const ownSpec = (state: ClusterState, { id, spec }: TaskRecord): TaskSpec =>
  volumeHolds.get(state, id)?.spec ?? spec;

/** The task as it will be after its hold. One that exists only for the hold counts as stopped. */
export function withoutHold(state: ClusterState, task: TaskRecord): TaskRecord {
  const hold = volumeHolds.get(state, task.id);
  return hold === undefined ? task : { ...task, spec: hold.spec, desired: hold.before?.desired ?? 'stopped' };
}
