import { Type } from 'typebox';
import { addEvent, decided, putTask, WHOLE_TASK } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { peerName } from '#core/state/peer-name.ts';
import { OK, refused } from '#core/state/results.ts';
import { Cpuset } from '#model/cpuset.ts';
import { resourceIssues } from '#model/task-resources.ts';
import { formatBytes } from '#model/human-units.ts';
import { Closed, TaskIdSchema, Whole } from '#model/record-schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { Capacity } from '../model.ts';
import { freeCores, isPinnable, pinnedCores, shortage, tasksOn } from './cores.ts';
import { indexOf } from './records.ts';

/** Changes a task's limits without raising its version, so that its replicas keep running. */
export const resizeTask = defineCommand({
  name: 'task.resize',
  schema: Closed({
    taskId: TaskIdSchema,
    cpus: Type.Optional(Type.Number({ minimum: 0, maximum: 4096 })),
    cpuset: Type.Optional(Cpuset),
    memoryBytes: Type.Optional(Whole()),
    /** Of the machines that run it, by id. */
    capacities: Type.Record(Type.String(), Capacity),
  }),
  apply: (c, { taskId, capacities, ...limits }) => {
    const task = c.state.tasks.get(taskId);
    if (task === undefined) return refused('not_found', `no task ${taskId}`);
    if (task.rollout) return refused('refused', 'a rolling update is under way; try again when it has ended');
    const nodes = task.slots.flatMap(({ state }) => (state.kind === 'assigned' ? state.node : []));
    const { cpuset: _, ...unpinned } = task.spec;
    const spec: TaskSpec = { ...(limits.cpus === undefined ? task.spec : unpinned), ...limits };
    if (spec.cpuset) spec.cpus = spec.cpuset.length;
    const [conflict] = resourceIssues(spec);
    if (conflict !== undefined) return refused('refused', `the task's ${conflict.path} ${conflict.message}`);
    for (const node of new Set(nodes)) {
      const name = peerName(c.state, node);
      const capacity = capacities[node];
      if (capacity === undefined) return refused('stale', `the resources of ${name} are not known; try again`);
      const others = tasksOn(c.state, node, taskId);
      const siblings = nodes
        .filter((one) => one === node)
        .slice(1)
        .map(() => spec);
      const lack = shortage(capacity, [...others.map((one) => one.spec), ...siblings], spec);
      if (lack !== undefined) return refused('refused', `${name} ${lack}`);
      if (indexOf(c.state).byTask.has(taskId) && isPinnable(spec.cpus))
        spec.cpuset ??= freeCores(pinnedCores(others), spec.cpus);
    }
    const reason = `limits changed: cpus ${spec.cpus || 'unlimited'}, memory ${spec.memoryBytes ? formatBytes(spec.memoryBytes) : 'unlimited'}`;
    const decision = { slot: WHOLE_TASK, what: 'updated', generation: null, node: null, reason, evidence: [] } as const;
    putTask(c, task, decided(c, { ...task, spec, amended: true }, decision));
    addEvent(c, 'task.updated', spec.name, `task ${spec.name}: ${reason}`);
    return OK;
  },
});
