import type { ControllerContext, ControllerStep, LeaderController } from '#core/peer/controllers.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import { exposureOf } from '#core/state/exposure.ts';
import { replacementOf } from '#core/state/replacements.ts';
import type { MoveCause } from '#model/cause.ts';
import type { Command } from '#model/commands.ts';
import { monoMs } from '#model/ids.ts';
import { isActive, type SlotRecord, type TaskRecord } from '#model/records.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { cronController } from '#features/compute/jobs/core.ts';
import { conflictRecords } from '#features/data/project-volumes/core.ts';
import { historyOf } from '#features/applications/rolling-updates/core.ts';
import { type Applied, activeUpdates, changedTasks, type Update, updateSchedules, fitted } from '../model.ts';
import { advanceUpdate, fireSchedule, type Step, targetOf } from './commands.ts';
import { problemOf, reportOf } from './health.ts';
import { serviceName, servicesOf, stackVersion, tasksNamed, withOwners } from './plan.ts';
import { whyNoRollback } from './transitions.ts';

// Judges the services of each update. Progress is in the records; a new master loses only the timers, and so waits longer.

const TICK_MS = 200;
/** A new version without a health check must run for this long before clients are admitted. */
const UNCHECKED_MS = 10_000;
/** A service may keep crashing for this long, because a service that it needs may still be starting. */
const CRASH_GRACE_MS = 20_000;
/** A rollback gets at least this long, because a short `--wait-timeout` is meant only for the new versions. */
const MIN_ROLLBACK_MS = 60_000;
const CRASHES = 3;
const RESTART_AFTER_MS = 5_000;

interface View {
  readonly ctx: ControllerContext;
  readonly stack: string;
  readonly update: Update;
  readonly applied: Applied;
  /** The services that were not stopped before the update. */
  readonly tasks: readonly TaskRecord[];
  /** Returns the milliseconds since the timer `key` started. The timer is reset when a step of the controller does not ask for it. */
  elapsed(key: string): number;
}

interface Problem {
  readonly task: TaskRecord;
  readonly text: string;
  readonly isFinal: boolean;
}

const cut = (text: string): string => fitted(text, 1 / 2);
const describe = ({ task, text }: Problem): string => cut(`${serviceName(task)}: ${text}`);
const changeOf = ({ update }: View, { spec }: TaskRecord) =>
  changedTasks(update).find(({ task }) => task === spec.name);

const PLANNED: readonly MoveCause['kind'][] = ['operator', 'drain', 'group'];

/** Says how the task has left its machine since the new versions were recorded. */
function departureOf({ applied }: View, task: TaskRecord): string | undefined {
  const closed = task.decisions.find(({ what, index }) => what === 'closed' && index > applied.index);
  if (closed === undefined) return undefined;
  // A decision without a cause means that a live machine released the slot by itself.
  if (closed.cause === undefined) return cut(`${serviceName(task)} was interrupted (${closed.reason})`);
  const how = PLANNED.includes(closed.cause.kind) ? `was moved (${closed.reason})` : 'lost its machine';
  return cut(`${serviceName(task)} ${how}`);
}

/**
 * Whether a commit's update waits for a task whose machine is down. Nobody attends such an update, and a timeout would fail it for
 * good. Its timers start anew once the task runs again.
 */
function awaitsMachine({ ctx, update }: View, task: TaskRecord): boolean {
  const holders = task.slots.flatMap((slot) => ('exitCode' in slot.state ? [] : (lastHolder(task, slot) ?? [])));
  return update.edit?.commit !== undefined && holders.some((node) => !ctx.isAlive(node));
}

/** Returns a key that differs for each start of a container. */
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

/** The machine compares a bind with its mount again before it starts the task, and may then keep the earlier files. */
function undelivered({ ctx, update }: View, task: TaskRecord): Problem[] {
  const isEdited = update.state !== 'restarting' && update.edit?.changes.some((one) => one.task === task.spec.name);
  return (isEdited ? task.spec.volumes : []).flatMap(({ name, seed }) => {
    const { count = 0, paths = [], seed: refused } = conflictRecords.get(ctx.state, `${task.id}.${name}`) ?? {};
    const text = `did not get its new files, since the application has changed ${paths[0] || name}`;
    return count > 0 && refused === seed ? { task, text, isFinal: true } : [];
  });
}

/** Lists the problems of the tasks, with the likeliest cause of a failure first. */
function problemsOf(view: View, tasks: readonly TaskRecord[]): Problem[] {
  const problems = tasks.flatMap((task) => [
    ...task.slots.flatMap((slot) => judgeReplica(view, task, slot) ?? []),
    ...undelivered(view, task),
    ...(task.rollout ? [{ task, text: 'has replicas that are not replaced yet', isFinal: false }] : []),
  ]);
  const rank = ({ task, isFinal }: Problem): number =>
    Number(isFinal) * 4 +
    Number(task.slots.some((slot) => reportOf(view.ctx, task, slot)?.startedAt)) * 2 +
    Number(changeOf(view, task) !== undefined);
  return problems.sort((a, b) => rank(b) - rank(a));
}

/** Says why clients may have written although the stack is closed. Any reachable service counts, whether or not it is healthy. */
function whyServed({ ctx, stack, applied }: View): string | undefined {
  for (const task of stackTasks(ctx.state, stack)) {
    const { name } = task.spec;
    const isIncluded = applied.tasks.includes(name);
    if (!isIncluded && (isActive(task) || task.acceptedIndex > applied.index))
      return `${name} was started meanwhile, and may have written`;
    const replicas = task.slots.flatMap((slot) => reportOf(ctx, task, slot) ?? []);
    const exposure = isIncluded && !applied.delayed.includes(name) && exposureOf(ctx.state, task, replicas);
    if (exposure) return cut(`clients may have written to ${serviceName(task)} through ${exposure}`);
  }
  return undefined;
}

/** Says which task left its machine. A database may have failed over to unmigrated data, so a healthy stack would prove nothing. */
function whyInterrupted(view: View): string | undefined {
  const { ctx, update, applied, tasks } = view;
  // If a failure would pause the update instead of repeating it, only a task that may have lost data counts.
  const mayRepeat = whyNoRollback(ctx.state, update, applied) === undefined;
  const matters = (task: TaskRecord): boolean =>
    mayRepeat || (task.spec.backup !== undefined && task.spec.replication === undefined);
  const all = withOwners(ctx.state, [...tasks, ...tasksNamed(ctx.state, applied.elsewhere?.tasks)]);
  return all.filter(matters).flatMap((task) => departureOf(view, task) ?? [])[0];
}

/** A failover starts from the newest backup, so the new versions' data is backed up before clients are admitted. */
function admit({ applied }: View): Step | undefined {
  if (applied.isRolling || applied.newBackup === 'taken') return { action: 'open' };
  return applied.newBackup === undefined ? { action: 'back-up', newBackup: 'due' } : undefined;
}

/** Restarts a task that crashed while its outgoing connections were blocked, since it may have given up or be in a long backoff. */
function restartOffline({ ctx, applied, tasks, update }: View): Step | undefined {
  const wasOffline = ({ spec, decisions }: TaskRecord): boolean =>
    applied.offline?.includes(spec.name) === true &&
    applied.healthy.includes(spec.name) &&
    !decisions.some(({ what, at }) => what === 'restarted' && at >= update.changedAt);
  const isDown = (task: TaskRecord): boolean =>
    task.slots.some((slot) => slot.state.kind === 'failed' || reportOf(ctx, task, slot)?.state === 'backoff');
  const task = tasks.find((one) => wasOffline(one) && isDown(one));
  return task && { action: 'restart', task: task.spec.name };
}

/** In a rolling update, each task's own rollout may fail first. */
function failedRollout(view: View): Step | undefined {
  for (const task of view.applied.isRolling ? view.tasks : []) {
    const revision = (changeOf(view, task)?.revision ?? -1) + 1;
    const own = historyOf(view.ctx.state, task).find((one) => one.revision === revision);
    if (own?.status !== 'failed' && own?.status !== 'paused') continue;
    const reason = describe({ task, text: own.message, isFinal: true });
    return { action: 'fail', reason, ...(!awaitsMachine(view, task) && { task: task.spec.name }) };
  }
  return undefined;
}

function judgeNewVersions(view: View): Step | undefined {
  const { ctx, update, applied, tasks, elapsed } = view;
  const { monitorMs } = update.request;
  const waitTimeoutMs = Math.max(update.request.waitTimeoutMs, 2 * (update.trial?.startMs ?? 0));
  const isStarting = update.state === 'starting';
  const isClosed = isStarting && !applied.isRolling;
  const served = isClosed && applied.served === undefined ? whyServed(view) : undefined;
  if (served !== undefined) return { action: 'served', reason: served };
  const interrupted = isClosed ? whyInterrupted(view) : undefined;
  if (interrupted !== undefined) return { action: 'fail', reason: interrupted };
  const restart = isStarting ? undefined : restartOffline(view);
  if (restart !== undefined) return restart;
  const heldBack = isStarting ? [...applied.delayed, ...(applied.offline ?? [])] : [];
  const judged = tasks.filter(
    (task) => !heldBack.includes(task.spec.name) && (changeOf(view, task) || applied.healthy.includes(task.spec.name)),
  );
  if (judged.some((task) => awaitsMachine(view, task))) return undefined;
  const isLate = elapsed('state') >= waitTimeoutMs + (isStarting ? 0 : monitorMs);
  const [problem] = problemsOf(view, judged);
  if (problem === undefined) {
    if (isStarting) return admit(view);
    const runs = judged.flatMap((task) => task.slots.map((slot) => runOf(view, task, slot)));
    return elapsed(`steady ${runs}`) >= monitorMs ? { action: 'end', state: 'completed', reason: '' } : undefined;
  }
  // A lost or missing machine is not the fault of the new version.
  const lacksMachine = judged.some(({ slots }) =>
    slots.some(({ state }) => state.kind !== 'finished' && (!('node' in state) || !ctx.isAlive(state.node))),
  );
  if (!isLate && (!problem.isFinal || lacksMachine)) return undefined;
  const late = problem.isFinal ? '' : ` after ${Math.round(elapsed('state') / 1000)} s`;
  return { action: 'fail', reason: describe(problem) + late, ...(!lacksMachine && { task: problem.task.spec.name }) };
}

/** A rollback counts as done only once the services are seen to work. */
function judgeOldVersions(view: View): Step | undefined {
  const { ctx, update, applied, tasks, elapsed } = view;
  // Writing the data back takes time in proportion to its size, so the timeout starts anew afterwards.
  const isFilling = (task: TaskRecord): boolean =>
    task.slots.some((slot) => reportOf(ctx, task, slot)?.cause?.kind === 'filling');
  if (withOwners(ctx.state, tasks).some((task) => isFilling(task) || awaitsMachine(view, task))) return undefined;
  const problems = problemsOf(
    view,
    tasks.filter(({ spec }) => applied.healthy.includes(spec.name)),
  );
  const [problem] = problems;
  const isLate = elapsed('state') >= Math.max(update.request.waitTimeoutMs, MIN_ROLLBACK_MS);
  if (problem === undefined)
    return update.rollback?.isRetried
      ? { action: 'retry' }
      : { action: 'end', state: 'rolled-back', reason: update.reason };
  const reason = fitted(`${cut(update.reason)}; after the rollback, ${describe(problem)}`);
  if (isLate) return { action: 'end', state: 'paused', reason };
  // A service without a restart policy may have failed because it started before its database.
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

export const CONTROLLERS: readonly LeaderController[] = [
  { name: 'stack-updates', isActive: (state) => activeUpdates.all(state).size > 0, create: createJudge },
  cronController('stack-update-schedules', updateSchedules, (meta, stack, firing) =>
    fireSchedule.create(meta, { stack, ...firing }),
  ),
];
