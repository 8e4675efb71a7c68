import type { ApplyResult, Command } from '#model/commands.ts';
import type { TaskId } from '#model/ids.ts';
import { Closed, ReplacementId } from '#model/record-schemas.ts';
import { taskDesire } from './apply-tasks.ts';
import { addEvent } from './change.ts';
import { defineCommand } from './descriptors.ts';
import { keeps, kind, type Replacement, replacements, Tasks, What } from './replacement-record.ts';
import { OK, refused } from './results.ts';
import type { Change, ClusterState, Operation } from './types.ts';
import type { OperationKind } from '#model/operations.ts';

// Tracks a `replaceData` operation, which stops tasks, replaces their data and starts them again. The record lets any
// master restart the tasks, and refuses a commit that arrives after they have run again. See README.md for the
// argument.

export { type ReplacementKind, replacements } from './replacement-record.ts';

const MAX_REPLACEMENTS = 256;

/** Sorted, because the order of a table differs between peers. */
const sorted = (state: ClusterState): [string, Replacement][] =>
  [...replacements.all(state)].sort(([a], [b]) => (a < b ? -1 : 1));

/** The replacement that will start this task again, if the task is stopped only for that. */
export const replacementOf = (state: ClusterState, task: TaskId): Replacement | undefined =>
  sorted(state).find(([, { start }]) => start.includes(task))?.[1];

export const replacementId = (kind: OperationKind, id: string): string => `${kind}:${id.slice(0, 8)}`;

export const replacementOperations = (state: ClusterState): Operation[] =>
  [...replacements.all(state)].flatMap(([id, { kind = 'restore', what, node, state: outcome, stopped, start }]) => {
    if (kind === 'update') return [];
    const isCommitted = outcome === 'committed';
    return {
      ...{ id: replacementId(kind, id), kind, what, tasks: [...stopped, ...start], driver: node },
      ...{ hasBegun: true, isCritical: true },
      phase: isCommitted ? 'the new data is in place' : stopped.length > 0 ? 'its tasks are stopped' : 'copying data',
      ifCancelled: isCommitted ? 'it was complete already' : 'no data changes, and what was running starts again',
      cancel: (change: Change) => endReplacement.apply(change, { id }),
    };
  });

const INTERRUPTED = refused(
  'stale',
  'nothing was changed, because it was cancelled or interrupted; run the command again',
);
const OUTDATED = refused(
  'stale',
  'nothing was changed, because a task was started or got other data meanwhile; run the command again',
);

/** Stops nothing yet. `keepStopped`: tasks that are not to be started afterwards, although they are running now. */
export const beginReplacement = defineCommand({
  name: 'replacement.begin',
  schema: Closed({ id: ReplacementId, what: What, kind, keeps, tasks: Tasks, keepStopped: Tasks }),
  // An update has a record of its own, and begins with the entry that changes its images.
  begins: (_state, { id, kind, tasks }, driver) =>
    kind === undefined || kind === 'update' ? undefined : { id: replacementId(kind, id), kind, tasks, driver },
  apply: (change, { id, tasks, keepStopped, ...about }) => {
    const { state, by } = change;
    if (replacements.get(state, id) !== undefined) return OK;
    if (replacements.all(state).size >= MAX_REPLACEMENTS)
      return refused('limit', `the data of ${MAX_REPLACEMENTS} tasks is being replaced already; try again later`);
    const stopped = tasks.filter((task) => state.tasks.get(task)?.desired === 'stopped');
    const start = tasks.filter((task) => !stopped.includes(task) && !keepStopped.includes(task));
    replacements.put(change, id, { ...about, node: by, state: 'open', stopped, start });
    return OK;
  },
});

export const stopForReplacement = defineCommand({
  name: 'replacement.stop',
  schema: Closed({ id: ReplacementId, tasks: Tasks }),
  apply: (change, { id, tasks }) => {
    const record = replacements.get(change.state, id);
    if (record?.state !== 'open') return record === undefined ? INTERRUPTED : OUTDATED;
    for (const task of tasks) desire(change, task, 'stopped', `for the ${record.what}`);
    replacements.put(change, id, { ...record, stopped: [...new Set([...record.stopped, ...tasks])] });
    return OK;
  },
});

/** Starts the tasks again. A task that another replacement keeps stopped is started when that one ends. */
export const endReplacement = defineCommand({
  name: 'replacement.end',
  schema: Closed({ id: ReplacementId }),
  apply: (change, { id }) => {
    const record = replacements.get(change.state, id);
    if (record === undefined) return OK;
    replacements.delete(change, id);
    const { what, state, start } = record;
    const outcome = state === 'committed' ? `the ${what} is complete` : `the ${what} ended without a change`;
    for (const task of start) {
      const [nextId, next] =
        sorted(change.state).find(([, other]) => other.state === 'open' && other.stopped.includes(task)) ?? [];
      if (nextId && next) replacements.put(change, nextId, { ...next, start: [...new Set([...next.start, task])] });
      else desire(change, task, 'running', outcome);
    }
    addEvent(change, state === 'committed' ? 'data.replaced' : 'data.unchanged', id, outcome);
    return OK;
  },
});

function desire(change: Change, taskId: TaskId, desired: 'running' | 'stopped', reason: string): void {
  taskDesire(change, { type: 'task.desire', by: change.by, at: change.at, taskId, desired, restart: false }, reason);
}

/** The result for a commit that is too late or a repeat, and must not be applied. Otherwise undefined. */
export function settledCommit(state: ClusterState, { commits = [] }: Command): ApplyResult | undefined {
  for (const id of commits) {
    const outcome = replacements.get(state, id)?.state;
    if (outcome !== 'open') return outcome === 'committed' ? OK : outcome === 'outdated' ? OUTDATED : INTERRUPTED;
  }
  return undefined;
}

/** Runs after each successful command. */
export function updateReplacements(change: Change, command: Command): void {
  const { state } = change;
  const all = replacements.all(state);
  if (all.size === 0) return;
  const { commits = [] } = command;
  const replaced = commits.flatMap((id) => all.get(id)?.stopped ?? []);
  const isChanged = (task: TaskId): boolean => replaced.includes(task) || state.tasks.get(task)?.desired === 'running';
  for (const [id, record] of all) {
    if (commits.includes(id)) replacements.put(change, id, { ...record, state: 'committed' });
    else if (record.state === 'open' && record.stopped.some(isChanged))
      replacements.put(change, id, { ...record, state: 'outdated' });
    // A task that an operator stops meanwhile stays stopped.
    else if (command.type === 'task.desire' && command.desired === 'stopped' && record.start.includes(command.taskId))
      replacements.put(change, id, { ...record, start: record.start.filter((task) => task !== command.taskId) });
  }
}
