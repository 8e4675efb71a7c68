import { checkDataSetLimit } from '#core/state/apply-data.ts';
import { newSlotState } from '#core/state/causes.ts';
import { addEvent, putTask } from '#core/state/change.ts';
import { mayOwnLastingData } from '#core/state/default-protection.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { jobOf } from '#core/state/preemption.ts';
import { replicationRefusal } from '#core/state/replication-refusal.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { Closed, TaskIdSchema } from '#model/record-schemas.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import { PROTECTION_VERSION, ReplicationPolicy } from '#model/task-replication.ts';
import { BackupPolicy, isExclusive, TaskSpec } from '#model/task-spec.ts';
import { nextSpecVersion } from '#model/task-update.ts';
import { Type } from 'typebox';

// The volumes that an image declares are known only once a machine has the image. That machine protects them before the task first runs.

/** Whether the task is new, and would hold data only if its image declared volumes. */
export const awaitsImageVolumes = (state: ClusterState, { id, spec, specVersion, imageVolumes }: TaskRecord): boolean =>
  spec.runtime === 'docker' &&
  specVersion === 1 &&
  imageVolumes === undefined &&
  spec.replication === undefined &&
  ownDataVolumes(spec).length === 0 &&
  !(spec.noBackup || spec.volumesOnly) &&
  mayOwnLastingData(spec) &&
  logHasReached(state, PROTECTION_VERSION) &&
  jobOf(state, id) === undefined;

/** No replica has run yet, so the slots begin again as those of a new task with data. It is no revision that a rollback could undo. */
export const protectImageVolumes = defineCommand({
  name: 'replication.image-volumes',
  schema: Closed({
    taskId: TaskIdSchema,
    volumes: TaskSpec.properties.volumes,
    backup: BackupPolicy,
    replication: Type.Optional(ReplicationPolicy),
  }),
  apply: (change, { taskId, volumes, backup, replication }) => {
    const { state } = change;
    const task = state.tasks.get(taskId);
    if (task?.desired !== 'running' || !awaitsImageVolumes(state, task))
      return refused('stale', 'the task was changed meanwhile');
    const spec: TaskSpec = { ...task.spec, backup, ...(replication && { replication }), onPartition: 'stop' };
    const refusal = replicationRefusal(spec) ?? checkDataSetLimit(state, spec);
    if (refusal !== undefined) return refusal;
    // The machine that proposes this does not start its replica, so nothing needs to wait for that lease.
    const hasNoLease = ({ state: now }: SlotRecord): boolean =>
      !isExclusive(task.spec) || (now.kind === 'assigned' && now.node === change.by);
    const slots = task.slots.map(
      (one): SlotRecord => ({
        slot: one.slot,
        generation: { epoch: state.cluster?.epoch ?? 0, g: change.index },
        state: { ...newSlotState(state), ...(hasNoLease(one) && { neverHeld: true }) },
      }),
    );
    putTask(change, task, { ...task, spec, specVersion: nextSpecVersion(task), imageVolumes: volumes, slots });
    const protection = replication === undefined ? 'backed up' : 'replicated';
    addEvent(change, 'task.volumes', spec.name, `task ${spec.name}: the volumes of its image are ${protection}`);
    return OK;
  },
});
