import { Type } from 'typebox';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { Closed, NodeIdSchema, Str, Whole } from '#model/record-schemas.ts';
import {
  CODE_LIMITS,
  Executor,
  Holders,
  isAssigned,
  isFinished,
  isGoodCase,
  Outcome,
  oneOf,
  Run,
  RunId,
  Submission,
  succeeded,
} from '../model.ts';

// Exactly one result: a report counts only for the current attempt of an active run, and a final status moves the run to
// `finishedRuns`, where no command changes its result.

export const activeRuns = defineRecord({ prefix: 'code-run', schema: Run });
export const finishedRuns = defineRecord({ prefix: 'code-result', schema: Run });
export const executors = defineRecord({ prefix: 'code-executor', schema: Executor });

export const getRun = (state: ClusterState, id: string): Run | undefined =>
  activeRuns.get(state, id) ?? finishedRuns.get(state, id);
export const allRuns = (state: ClusterState): Run[] => [
  ...activeRuns.all(state).values(),
  ...finishedRuns.all(state).values(),
];

const Attempt = { id: RunId, attempt: Whole(1) };
const STALE = refused('stale', 'the run has finished or has been reassigned');

function save(change: Change, run: Run) {
  if (isFinished(run)) activeRuns.delete(change, run.id);
  (isFinished(run) ? finishedRuns : activeRuns).put(change, run.id, { ...run, updatedAt: change.at });
  return OK;
}

function updateAttempt(change: Change, id: string, attempt: number, fields: Partial<Run>) {
  const run = activeRuns.get(change.state, id);
  return run?.attempt === attempt && isAssigned(run) ? save(change, { ...run, ...fields }) : STALE;
}

export const submitRun = defineCommand({
  name: 'code.submit',
  schema: Submission,
  apply: (change, submission) => {
    if (getRun(change.state, submission.id)) return OK;
    if (activeRuns.all(change.state).size >= CODE_LIMITS.unfinishedRuns) return refused('limit', 'the queue is full');
    return save(change, {
      ...submission,
      sequence: change.index,
      status: 'pending',
      attempt: 0,
      node: null,
      message: '',
      compile: null,
      execute: null,
      output: { files: [], holders: [] },
      submittedAt: change.at,
      updatedAt: change.at,
    });
  },
});

export const assignRun = defineCommand({
  name: 'code.assign',
  leaderOnly: true,
  schema: Closed({ ...Attempt, node: NodeIdSchema }),
  apply: (change, { id, attempt, node }) => {
    const run = activeRuns.get(change.state, id);
    if (run?.attempt !== attempt - 1 || isAssigned(run)) return STALE;
    return save(change, { ...run, attempt, node, status: run.spec.compile ? 'compiling' : 'running' });
  },
});

export const markRunning = defineCommand({
  name: 'code.running',
  schema: Closed(Attempt),
  apply: (change, { id, attempt }) => updateAttempt(change, id, attempt, { status: 'running' }),
});

export const finishRun = defineCommand({
  name: 'code.finish',
  schema: Closed({ ...Attempt, ...Outcome.properties }),
  apply: (change, { id, attempt, ...outcome }) => {
    const { execute, cases = [] } = outcome;
    const status =
      execute === null ? 'compile-failed' : succeeded(execute) && cases.every(isGoodCase) ? 'success' : 'run-failed';
    return updateAttempt(change, id, attempt, { ...outcome, status });
  },
});

/** The attempt ended through no fault of the program. */
export const failAttempt = defineCommand({
  name: 'code.fail',
  schema: Closed({ ...Attempt, message: Str(CODE_LIMITS.messageLength) }),
  apply: (change, { id, attempt, message }) =>
    updateAttempt(change, id, attempt, {
      message,
      status: attempt < CODE_LIMITS.attempts ? 'retrying' : 'unknown-error',
    }),
});

export const cancelRun = defineCommand({
  name: 'code.cancel',
  schema: Closed({ id: RunId }),
  apply: (change, { id }) => {
    const run = getRun(change.state, id);
    if (run === undefined) return refused('not_found', 'no such run');
    if (run.status === 'cancelled') return OK;
    if (isFinished(run)) return refused('stale', `it has already finished (${run.status})`);
    return save(change, { ...run, status: 'cancelled' });
  },
});

export const setHolders = defineCommand({
  name: 'code.holders',
  schema: Closed({ id: RunId, set: oneOf(['input', 'output']), holders: Holders }),
  apply: (change, { id, set, holders }) => {
    const run = getRun(change.state, id);
    if (run) (isFinished(run) ? finishedRuns : activeRuns).put(change, id, { ...run, [set]: { ...run[set], holders } });
    return OK;
  },
});

export const pruneRuns = defineCommand({
  name: 'code.prune',
  leaderOnly: true,
  schema: Type.Array(RunId, { maxItems: 1000 }),
  apply: (change, ids) => {
    for (const id of ids) finishedRuns.delete(change, id);
    return OK;
  },
});

export const announceExecutor = defineCommand({
  name: 'code.executor',
  schema: Executor,
  apply: (change, executor) => {
    const members: ReadonlyMap<string, unknown> = change.state.peers;
    for (const id of [...executors.all(change.state).keys()].sort()) if (!members.has(id)) executors.delete(change, id);
    executors.put(change, change.by, executor);
    return OK;
  },
});

export const runCommands = [
  submitRun,
  assignRun,
  markRunning,
  finishRun,
  failAttempt,
  cancelRun,
  setHolders,
  pruneRuns,
  announceExecutor,
];
