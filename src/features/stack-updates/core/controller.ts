import type { ControllerContext, ControllerStep, LeaderController } from '../../../core/peer/controllers.ts';
import { replacementOf } from '../../../core/state/replacements.ts';
import type { Command } from '../../../model/commands.ts';
import { UNCHECKED_SERVES_AFTER_MS } from '../../../model/first-check.ts';
import { monoMs } from '../../../model/ids.ts';
import { isActive, type SlotRecord, type TaskRecord } from '../../../model/records.ts';
import { stackTasks } from '../../compose/model.ts';
import { nextFiring } from '../../jobs/core.ts';
import { historyOf, isServing } from '../../rollout/core.ts';
import { type Applied, activeUpdates, UPDATE_LIMITS, type Update, updateSchedules } from '../model.ts';
import { advanceUpdate, fireSchedule, type Step, targetOf } from './commands.ts';
import { problemOf, reportOf } from './health.ts';
import { exposureOf, serviceName, servicesOf, stackVersion } from './plan.ts';

// Judges the services of each update. Progress is in the records; a new master loses only the timers, and so waits longer.

const TICK_MS = 200;
/** The wall clock may be set meanwhile. */
const MAX_SLEEP_MS = 60_000;
/** A new version without a health check must run for this long before clients get to it. */
const UNCHECKED_MS = 10_000;
/** A service may crash for this long while another is still starting. */
const CRASH_GRACE_MS = 20_000;
const CRASHES = 3;
const RESTART_AFTER_MS = 5_000;

interface View {
  readonly ctx: ControllerContext;
  readonly stack: string;
  readonly update: Update;
  readonly applied: Applied;
  /** The services that were not stopped before the update. */
  readonly tasks: readonly TaskRecord[];
  /** Milliseconds for which every step has asked about `key`. */
  elapsed(key: string): number;
}

interface Problem {
  readonly task: TaskRecord;
  readonly text: string;
  readonly isFinal: boolean;
}

const cut = (text: string): string => text.slice(0, UPDATE_LIMITS.reasonLength / 2).toWellFormed();
const describe = ({ task, text }: Problem): string => cut(`${serviceName(task)}: ${text}`);
const changeOf = ({ update }: View, { spec }: TaskRecord) => update.changes.find(({ task }) => task === spec.name);

const hasLostMachine = ({ applied }: View, task: TaskRecord): boolean =>
  task.decisions.some(({ what, index }) => what === 'closed' && index > applied.index);

/** Differs for each start of a container. */
function runOf({ ctx }: View, task: TaskRecord, slot: SlotRecord): string {
  return `${task.id} ${slot.slot} ${slot.generation.g} ${reportOf(ctx, task, slot)?.restarts}`;
}

function judgeReplica(view: View, task: TaskRecord, slot: SlotRecord): Problem | undefined {
  const { ctx, update, elapsed } = view;
  const isNewServer =
    update.state !== 'restarting' && changeOf(view, task) && !view.applied.ended.includes(task.spec.name);
  if (slot.state.kind === 'finished' && isNewServer) return { task, text: 'exited with code 0', isFinal: true };
  const fact = reportOf(ctx, task, slot);
  const text = problemOf(ctx, task, slot);
  const isLooping = (fact?.restarts ?? 0) >= CRASHES && elapsed(`crashing ${task.id} ${slot.slot}`) >= CRASH_GRACE_MS;
  if (text !== undefined)
    return { task, text, isFinal: slot.state.kind === 'failed' || (isLooping && fact?.state === 'backoff') };
  const isUnproven = update.state === 'starting' && fact?.health === 'none' && changeOf(view, task) !== undefined;
  if (!isUnproven || slot.state.kind !== 'assigned') return undefined;
  return elapsed(`running ${runOf(view, task, slot)}`) >= UNCHECKED_MS
    ? undefined
    : { task, text: 'does not keep running', isFinal: false };
}

/** The likeliest cause comes first. */
function problemsOf(view: View, tasks: readonly TaskRecord[]): Problem[] {
  const problems = tasks.flatMap((task) => [
    ...task.slots.flatMap((slot) => judgeReplica(view, task, slot) ?? []),
    ...(task.rollout ? [{ task, text: 'has replicas that are not replaced yet', isFinal: false }] : []),
  ]);
  const rank = ({ task, isFinal }: Problem): number =>
    Number(isFinal) * 4 +
    Number(task.slots.some((slot) => reportOf(view.ctx, task, slot)?.startedAt)) * 2 +
    Number(changeOf(view, task) !== undefined);
  return problems.sort((a, b) => rank(b) - rank(a));
}

/** Why clients may have written although the stack is closed to them. */
function whyServed(view: View): string | undefined {
  const { ctx, stack, applied, elapsed } = view;
  for (const task of stackTasks(ctx.state, stack)) {
    const { name } = task.spec;
    if (!applied.tasks.includes(name) && (isActive(task) || task.acceptedIndex > applied.index))
      return `${name} was started meanwhile, and may have written`;
    const exposure = applied.delayed.includes(name) ? undefined : exposureOf(ctx.state, task);
    const hasServed = (slot: SlotRecord): boolean => {
      const fact = reportOf(ctx, task, slot);
      const isUp = isServing(fact) && elapsed(`up ${runOf(view, task, slot)}`) >= UNCHECKED_SERVES_AFTER_MS;
      return isUp || fact?.hasServed === true || fact?.health === 'healthy';
    };
    // What a lost machine saw is unknown.
    if (exposure && task.spec.service && (task.slots.some(hasServed) || hasLostMachine(view, task)))
      return cut(`clients may have written to ${serviceName(task)} through ${exposure}`);
  }
  return undefined;
}

/** In a rolling update, each task's own rollout may fail first. */
function failedRollout(view: View): Step | undefined {
  for (const task of view.applied.isRolling ? view.tasks : []) {
    const revision = (changeOf(view, task)?.revision ?? -1) + 1;
    const own = historyOf(view.ctx.state, task).find((one) => one.revision === revision);
    if (own?.status === 'failed' || own?.status === 'paused')
      return { action: 'fail', task: task.spec.name, reason: describe({ task, text: own.message, isFinal: true }) };
  }
  return undefined;
}

function judgeNewVersions(view: View): Step | undefined {
  const { ctx, update, applied, tasks, elapsed } = view;
  const { monitorMs, waitTimeoutMs } = update.request;
  const isStarting = update.state === 'starting';
  const isClosed = isStarting && !applied.isRolling && applied.served === undefined;
  const served = isClosed ? whyServed(view) : undefined;
  if (served !== undefined) return { action: 'served', reason: served };
  // A database may have failed over to a backup from before the migration, so even a success would prove nothing.
  const lost = isClosed ? tasks.find((task) => hasLostMachine(view, task)) : undefined;
  if (lost !== undefined) return { action: 'fail', reason: `${serviceName(lost)} lost its machine` };
  const judged = tasks.filter(
    (task) =>
      changeOf(view, task) ||
      (applied.healthy.includes(task.spec.name) && !(isStarting && applied.delayed.includes(task.spec.name))),
  );
  const isLate = elapsed('state') >= waitTimeoutMs + (isStarting ? 0 : monitorMs);
  const [problem] = problemsOf(view, judged);
  if (problem === undefined) {
    if (isStarting) return { action: 'open' };
    const runs = judged.flatMap((task) => task.slots.map((slot) => runOf(view, task, slot)));
    return elapsed(`steady ${runs}`) >= monitorMs ? { action: 'end', state: 'completed', reason: '' } : undefined;
  }
  // The loss of a machine, or the want of one, is no fault of the new version.
  const lacksMachine = judged.some(({ slots }) =>
    slots.some(({ state }) => state.kind !== 'finished' && (!('node' in state) || !ctx.isAlive(state.node))),
  );
  if (!isLate && (!problem.isFinal || lacksMachine)) return undefined;
  const late = problem.isFinal ? '' : ` after ${Math.round(elapsed('state') / 1000)} s`;
  return { action: 'fail', reason: describe(problem) + late, ...(!lacksMachine && { task: problem.task.spec.name }) };
}

/** A rollback counts as done only once the services are seen to work. */
function judgeOldVersions(view: View): Step | undefined {
  const { update, applied, tasks, elapsed } = view;
  const problems = problemsOf(
    view,
    tasks.filter(({ spec }) => applied.healthy.includes(spec.name)),
  );
  const [problem] = problems;
  const isLate = elapsed('state') >= update.request.waitTimeoutMs;
  if (problem === undefined)
    return update.rollback?.isRetried
      ? { action: 'retry' }
      : { action: 'end', state: 'rolled-back', reason: update.reason };
  if (isLate)
    return {
      action: 'end',
      state: 'paused',
      reason: `${cut(update.reason)}; after the rollback, ${describe(problem)}`
        .slice(0, UPDATE_LIMITS.reasonLength)
        .toWellFormed(),
    };
  // One without a restart policy may have started before its database.
  const failed = problems.find(
    ({ task }) =>
      task.slots.some(({ state }) => state.kind === 'failed') &&
      elapsed(`failed ${task.id} ${task.specVersion}`) >= RESTART_AFTER_MS,
  );
  return failed && { action: 'restart', task: failed.task.spec.name };
}

function nextStep(view: View): Step | undefined {
  const { ctx, stack, update, applied, tasks } = view;
  if (tasks.some(({ id }) => replacementOf(ctx.state, id))) return undefined;
  const isNew = update.state !== 'restarting';
  const failure = isNew ? failedRollout(view) : undefined;
  if (failure !== undefined) return failure;
  if (applied.version !== stackVersion(ctx.state, stack))
    return { action: 'end', state: 'superseded', reason: 'the stack was changed meanwhile' };
  const stopped = tasks.find(({ desired }) => desired === 'stopped');
  if (stopped === undefined) return isNew ? judgeNewVersions(view) : judgeOldVersions(view);
  const reason = `${serviceName(stopped)} was stopped`;
  return isNew
    ? { action: 'end', state: 'paused', reason }
    : { action: 'end', state: 'rolled-back', reason: update.reason };
}

function createJudge(): ControllerStep {
  let timers = new Map<string, number>();
  return (ctx, now) => {
    const before = timers;
    timers = new Map();
    const commands: Command[] = [];
    for (const [stack, update] of activeUpdates.all(ctx.state)) {
      const { id, attempt, state, applied } = update;
      // The master's service carries out the other states.
      if (applied === undefined || state === 'reverting') continue;
      const elapsed = (name: string): number => {
        const key = `${id} ${attempt} ${state} ${name}`;
        const since = before.get(key) ?? now;
        timers.set(key, since);
        return now - since;
      };
      const tasks = servicesOf(ctx.state, stack).filter(({ spec }) => applied.tasks.includes(spec.name));
      const step = nextStep({ ctx, stack, update, applied, tasks, elapsed });
      if (step)
        commands.push(advanceUpdate.create({ by: ctx.self, at: ctx.wall }, { ...targetOf(stack, update), step }));
    }
    return { commands, wakeAt: monoMs(now + TICK_MS) };
  };
}

const fire: ControllerStep = ({ state, self, wall }, now) => {
  const commands: Command[] = [];
  let sleepMs = MAX_SLEEP_MS;
  for (const [stack, schedule] of updateSchedules.all(state)) {
    const dueAt = schedule.nextAt ?? Number.POSITIVE_INFINITY;
    if (wall < dueAt) sleepMs = Math.min(sleepMs, dueAt - wall);
    else
      try {
        commands.push(
          fireSchedule.create({ by: self, at: wall }, { stack, dueAt, nextAt: nextFiring(schedule, wall) }),
        );
      } catch {
        // This machine does not know the time zone. The schedule stays due, for another master.
      }
  }
  return { commands, wakeAt: monoMs(now + sleepMs) };
};

export const CONTROLLERS: readonly LeaderController[] = [
  { name: 'stack-updates', isActive: (state) => activeUpdates.all(state).size > 0, create: createJudge },
  { name: 'stack-update-schedules', isActive: (state) => updateSchedules.all(state).size > 0, create: () => fire },
];
