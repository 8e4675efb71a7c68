import type { TaskRecord } from '#model/records.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { TEST_STACK_PRIORITY } from '../state/preemption.ts';
import { taskNamed } from '../state/task-named.ts';
import type { ClusterState } from '../state/types.ts';

// The order in which tasks start when a machine cannot start all at once. It follows from the records alone, so the machines
// that share a stack's services all start the same stack first.

/** The services of one stack may start side by side up to this number, however small the machine is. */
export const PLACES_PER_STACK = 4;

export interface StartRank {
  /** The highest priority in the task's stack: an application is of no use without its database. */
  readonly priority: number;
  /** The log index at which the stack was first deployed. 0 for a task without a stack, which goes before the stacks. */
  readonly stackIndex: number;
  /** The length of its longest chain of dependencies. */
  readonly depth: number;
}

export const rankWithoutStack = (priority: number): StartRank => ({ priority, stackIndex: 0, depth: 0 });

export const compareRanks = (a: StartRank, b: StartRank): number =>
  b.priority - a.priority || a.stackIndex - b.stackIndex || a.depth - b.depth;

/** Returns a lookup that is valid until the records change. It reads all tasks once, when it is first asked about a stack. */
export function startRanks(state: ClusterState): (task: TaskRecord) => StartRank {
  let stacks: Map<string, Omit<StartRank, 'depth'>> | undefined;
  const depths = new Map<TaskRecord, number>();

  function depthOf(task: TaskRecord | undefined): number {
    if (task === undefined) return 0;
    if (!depths.has(task)) {
      // The provisional value ends a cycle.
      depths.set(task, 0);
      const needed = (task.spec.dependsOn ?? []).map((one) => 1 + depthOf(taskNamed(state, one.task)));
      depths.set(task, Math.max(0, ...needed));
    }
    return depths.get(task) ?? 0;
  }

  return (task) => {
    const { stack, priority } = task.spec;
    if (stack === undefined) return rankWithoutStack(priority);
    stacks ??= rankStacks(state);
    return { ...rankWithoutStack(priority), ...stacks.get(stack), depth: depthOf(task) };
  };
}

function rankStacks(state: ClusterState): Map<string, Omit<StartRank, 'depth'>> {
  const stacks = new Map<string, Omit<StartRank, 'depth'>>();
  for (const { spec, acceptedIndex } of state.tasks.values()) {
    if (spec.stack === undefined) continue;
    const { priority = spec.priority, stackIndex = acceptedIndex } = stacks.get(spec.stack) ?? {};
    stacks.set(spec.stack, {
      priority: isInTestStack(spec) ? TEST_STACK_PRIORITY : Math.max(priority, spec.priority),
      stackIndex: Math.min(stackIndex, acceptedIndex),
    });
  }
  return stacks;
}
