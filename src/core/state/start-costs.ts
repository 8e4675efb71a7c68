import type { TaskId } from '#model/ids.ts';
import { Closed, TaskIdSchema, Whole } from '#model/record-schemas.ts';
import { putTask } from './change.ts';
import { defineCommand } from './descriptors.ts';
import { OK, refused } from './results.ts';
import type { ClusterState } from './types.ts';

// Records how much CPU time a task needs to start, so that estimates of a failover can count it. No decision depends on it.

/** A measurement is recorded only if it differs from the record by both of these, so the record rarely changes. */
const NOTABLE = { ms: 250, share: 0.3 } as const;

interface StartCost {
  readonly taskId: TaskId;
  readonly cpuMs: number;
}

export function isNewStartCost(state: ClusterState, { taskId, cpuMs }: StartCost): boolean {
  const known = state.tasks.get(taskId)?.startCpuMs ?? 0;
  return Math.abs(cpuMs - known) > Math.max(NOTABLE.ms, NOTABLE.share * known);
}

export const recordStartCost = defineCommand({
  name: 'task.start-cost',
  schema: Closed({ taskId: TaskIdSchema, cpuMs: Whole() }),
  apply(change, { taskId, cpuMs }) {
    const task = change.state.tasks.get(taskId);
    if (task === undefined) return refused('not_found', `no task ${taskId}`);
    putTask(change, task, { ...task, startCpuMs: cpuMs });
    return OK;
  },
});
