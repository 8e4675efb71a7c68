import { Type } from 'typebox';
import type { FeatureCore } from '#core/peer/feature.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { compareGeneration } from '#model/generation.ts';
import { Closed, GenerationSchema, TaskIdSchema, Whole } from '#model/record-schemas.ts';
import { derivedHostname, usesSlotHostname } from '#model/slot-hostname.ts';
import type { TaskSpec } from '#model/task-spec.ts';

// The host name of a slot. README.md has the rules.

const HOSTNAMES_VERSION = 10;

const Hostname = Type.String({ pattern: '^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,63}$' });

/** By `TASK.SLOT`: the name that a container had before slots had names. Like the slot's data, it outlives the task. */
export const keptHostnames = defineRecord({
  prefix: 'hostname',
  schema: Closed({ hostname: Hostname }),
  exportedSince: HOSTNAMES_VERSION,
});

/** Undefined if the task sets its own, or the engine chooses it. */
export function slotHostname(state: ClusterState, spec: TaskSpec, slot: number): string | undefined {
  if (!usesSlotHostname(spec)) return undefined;
  const id = dataSetOf(spec.name, slot);
  return keptHostnames.get(state, id)?.hostname ?? derivedHostname(id);
}

export function withSlotHostname(state: ClusterState, replica: DesiredReplica): DesiredReplica {
  const hostname = slotHostname(state, replica.spec, replica.slot);
  return hostname === undefined ? replica : { ...replica, hostname };
}

/** Makes the name of a slot's newest container the slot's own. The first one that is recorded stays. */
export const keepHostname = defineCommand({
  name: 'hostname.keep',
  schema: Closed({ taskId: TaskIdSchema, slot: Whole(), generation: GenerationSchema, hostname: Hostname }),
  apply: (change, { taskId, slot, generation, hostname }) => {
    const task = change.state.tasks.get(taskId);
    const current = task?.slots[slot]?.generation;
    if (task === undefined || current === undefined) return refused('not_found', `${taskId} has no slot ${slot}`);
    if (compareGeneration(generation, current) < 0) return refused('refused', 'the slot has a newer container');
    const key = dataSetOf(task.spec.name, slot);
    if (keptHostnames.get(change.state, key) === undefined) keptHostnames.put(change, key, { hostname });
    return OK;
  },
});

export const containerToolsCore: FeatureCore = { records: [keptHostnames], commands: [keepHostname] };
