import { addEvent } from '#core/state/change.ts';
import { defineCommand, type RecordTable } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { Change } from '#core/state/types.ts';
import { Closed, Null, Whole } from '#model/record-schemas.ts';
import { TrialResult } from '#model/test-stacks.ts';
import { STACK_LIMITS, StackName, stackTasks } from '#features/applications/compose/model.ts';
import {
  TEST_STACK_LIMITS,
  CheckRequest,
  type CheckResult,
  CheckSchedule,
  checkSchedules,
  FailureLog,
  failureLogs,
  pendingChecks,
  stackChecks,
  testStacks,
} from '../model.ts';
import { describeCheck } from './text.ts';
import { removeTestStack } from './commands.ts';

// A check is requested in the records, so a new master carries out what its predecessor has left.

const TOO_MANY = refused('limit', `the limit of ${STACK_LIMITS.stacks} stacks with checks is reached`);

const isFull = <T>(table: RecordTable<T>, { state }: Change, stack: string): boolean =>
  table.get(state, stack) === undefined && table.all(state).size >= STACK_LIMITS.stacks;

export const requestCheck = defineCommand({
  name: 'stack-check.request',
  schema: Closed({ stack: StackName, request: CheckRequest }),
  apply: (change, { stack, request }) => {
    if (pendingChecks.get(change.state, stack) !== undefined)
      return refused('refused', `a check of it is under way; follow it with task-org try ${stack} --status`);
    if (isFull(stackChecks, change, stack)) return TOO_MANY;
    pendingChecks.put(change, stack, { id: change.index, at: change.at, isScheduled: false, request });
    return OK;
  },
});

function dropCheck(change: Change, stack: string, reason: string): void {
  pendingChecks.delete(change, stack);
  const own = [...testStacks.all(change.state).values()].filter(
    (one) => one.stack === stack && one.purpose === 'check',
  );
  for (const name of own.map((one) => one.name).sort()) removeTestStack(change, name, reason);
}

export const cancelCheck = defineCommand({
  name: 'stack-check.cancel',
  schema: Closed({ stack: StackName }),
  apply: (change, { stack }) => {
    dropCheck(change, stack, 'its check was cancelled');
    return OK;
  },
});

export const finishCheck = defineCommand({
  name: 'stack-check.finish',
  schema: Closed({ stack: StackName, id: Whole(), result: TrialResult }),
  apply: (change, { stack, id, result }) => {
    const pending = pendingChecks.get(change.state, stack);
    if (pending?.id !== id) return OK;
    const { isScheduled, request } = pending;
    const isChosen = (request.point ?? request.atMs ?? request.backups) !== undefined;
    const done: CheckResult = {
      ...{ ...result, id, isScheduled },
      ...(isChosen && { isChosen }),
      ...(request.offsite !== undefined && { isOffsite: true }),
    };
    const before = stackChecks.get(change.state, stack);
    const all = [...(before?.results ?? []), done];
    // Checks of older backups never push out the last one of the newest.
    const last = all.findLast((one) => !one.isChosen);
    const results = all.filter((one, i) => one === last || i >= all.length - TEST_STACK_LIMITS.results);
    const passed = done.outcome === 'passed' && !isChosen ? done : before?.passed;
    dropCheck(change, stack, 'its check has ended');
    stackChecks.put(change, stack, { results, ...(passed && { passed }) });
    addEvent(change, 'stack.checked', stack, describeCheck(stack, done));
    return OK;
  },
});

export const keepFailureLog = defineCommand({
  name: 'stack-copy.keep-log',
  schema: Closed({ stack: StackName, log: FailureLog }),
  apply: (change, { stack, log }) => {
    if (isFull(failureLogs, change, stack)) return TOO_MANY;
    const others = failureLogs.get(change.state, stack)?.filter(({ purpose }) => purpose !== log.purpose) ?? [];
    failureLogs.put(change, stack, [...others.slice(-1), log]);
    return OK;
  },
});

export const scheduleChecks = defineCommand({
  name: 'stack-check.schedule',
  schema: Closed({ stack: StackName, schedule: Null(CheckSchedule) }),
  apply: (change, { stack, schedule }) => {
    if (schedule === null) checkSchedules.delete(change, stack);
    else if (isFull(checkSchedules, change, stack)) return TOO_MANY;
    else checkSchedules.put(change, stack, schedule);
    return OK;
  },
});

/** Requests a scheduled check, unless the stack is down or its last check has not ended. */
export const fireCheck = defineCommand({
  name: 'stack-check.fire',
  leaderOnly: true,
  schema: Closed({ stack: StackName, dueAt: Whole(), nextAt: Null(Whole()) }),
  apply: (change, { stack, dueAt, nextAt }) => {
    const { state, index: id, at } = change;
    const schedule = checkSchedules.get(state, stack);
    if (schedule?.nextAt !== dueAt) return refused('stale', 'the schedule was changed meanwhile');
    checkSchedules.put(change, stack, { ...schedule, nextAt });
    const { cron: _cron, timezone: _timezone, nextAt: _nextAt, ...request } = schedule;
    if (pendingChecks.get(state, stack) === undefined && stackTasks(state, stack).length > 0)
      pendingChecks.put(change, stack, { id, at, isScheduled: true, request });
    return OK;
  },
});
