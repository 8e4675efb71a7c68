import { replicaOf } from '#core/master/slots.ts';
import type { ControllerContext, LeaderController } from '#core/peer/controllers.ts';
import { isQueued } from '#core/starts/start-times.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { awaitsFirstPass, isLeftUnhealthy, outlastsFirstCheck, UNCHECKED_SERVES_AFTER_MS } from '#model/first-check.ts';
import { monoMs, type NodeId, taskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { replicaCauseOf } from '#model/released/causes.ts';
import { runsCurrentSpec } from '#model/task-update.ts';
import { DEFAULT_UPDATE_POLICY, type UpdatePolicy } from '#model/update-policy.ts';
import { stopTimeMs } from '#model/task-hooks.ts';
import { heldSlots, MAX_MESSAGE, NO_DATA_ROLLBACK_VERSION, type Rollout, rollouts } from '../model.ts';
import { advanceRollout, type Step } from './commands.ts';
import { putsDataAtRisk, releasedSlots } from './data-risk.ts';
import { historyOf, revisionOf } from './history.ts';
import { isKnownDatabase, reachableData, usesExternalData } from './reachable-data.ts';
import { mayChangeData, mayHaveChangedData } from './recovery.ts';

// Decides each rollout's next step. Progress is in the records; a new master loses only the timers, and so waits longer.

const TICK_MS = 200;
/** A new replica may fail for this long: its database may be restarting, or another machine may be able to run it. */
const FAILURE_GRACE_MS = 5_000;
/** A version that has failed must run for this long before its rollout counts as completed. */
const RECOVERED_MS = 60_000;

interface View {
  readonly ctx: ControllerContext;
  readonly task: TaskRecord;
  readonly rollout: Rollout;
  readonly policy: UpdatePolicy;
  /** Milliseconds since this was first called with `key` in the current batch. */
  elapsed(key: string): number;
  resetTimer(key: string): void;
}

type TaskView = Pick<View, 'ctx' | 'task'>;

function liveMachine({ ctx, task }: TaskView, slot: number): NodeId | undefined {
  const state = task.slots[slot]?.state;
  return state?.kind === 'assigned' && ctx.isAlive(state.node) ? state.node : undefined;
}

/** What the slot's last machine reports, also if the slot has ended or is being taken from it. */
function lastFactOf({ ctx, task }: TaskView, slot: number): ReplicaFact | undefined {
  const record = task.slots[slot];
  if (record === undefined || record.state.kind === 'pending' || !ctx.isAlive(record.state.node)) return undefined;
  return replicaOf(ctx.facts.get(record.state.node), task, record);
}

const factOf = (view: TaskView, slot: number): ReplicaFact | undefined =>
  liveMachine(view, slot) === undefined ? undefined : lastFactOf(view, slot);

const ofNewVersion = ({ task }: TaskView, fact: ReplicaFact | undefined): ReplicaFact | undefined =>
  fact && runsCurrentSpec(task, fact) ? fact : undefined;

export const isServing = (fact: ReplicaFact | undefined): boolean =>
  fact?.state === 'running' && (fact.health === 'none' || fact.health === 'healthy');

/** Assigned to a live machine, or ended. */
const isObservable = (view: View, slot: number): boolean =>
  liveMachine(view, slot) !== undefined || 'exitCode' in (view.task.slots[slot]?.state ?? {});

type UpdateCheck = 'passed' | 'waiting' | { readonly failure: string };

function judgeReplica(view: View, slot: number): UpdateCheck {
  const { task, rollout, policy, elapsed } = view;
  const state = task.slots[slot]?.state;
  const failure = (why: string): UpdateCheck => ({ failure: `replica ${slot}: ${why}` });
  if (state === undefined || state.kind === 'finished') return 'passed';
  if (state.kind === 'failed') return failure(state.error || `exited with code ${state.exitCode}`);
  const fact = ofNewVersion(view, factOf(view, slot));
  const cause = fact && replicaCauseOf(fact);
  if (cause?.kind === 'dependency' && jobsOf(view).some(({ spec }) => spec.name === cause.task)) {
    if (cause.isBlocked) return { failure: `its dependency ${cause.task} did not complete` };
    // A migration has no deadline.
    view.resetTimer(`waiting ${slot}`);
  }
  if (cause?.kind === 'hook-failed') return failure(fact?.error ?? '');
  if (cause?.kind === 'hook') {
    view.resetTimer(`waiting ${slot}`);
    return 'waiting';
  }
  // The time in its machine's start queue says nothing about the new version.
  if (fact !== undefined && isQueued(fact)) view.resetTimer(`waiting ${slot}`);
  if (fact !== undefined && awaitsFirstPass(task.spec, fact)) {
    // It may be converting its data, which has no deadline. The short runs of one that keeps crashing do not count.
    const runMs = elapsed(`converting ${slot} ${fact.generation.g} ${fact.restarts}`);
    if (fact.restarts === 0 || runMs >= FAILURE_GRACE_MS) view.resetTimer(`waiting ${slot}`);
  }
  if (fact !== undefined && isServing(fact)) {
    // A process that keeps crashing may be running whenever it is reported, so this does not end the timeout.
    const steadyMs = elapsed(`healthy ${slot} ${fact.generation.g} ${fact.restarts}`);
    if (!rollout.batch.includes(slot) || steadyMs >= policy.monitorMs) return 'passed';
  }
  const hasTurnedUnhealthy = fact?.cause?.kind === 'unhealthy' || (fact?.hasServed && !isLeftUnhealthy(fact));
  const isUnhealthy = fact?.health === 'unhealthy' && (!outlastsFirstCheck(task.spec) || hasTurnedUnhealthy);
  const isFailing = fact?.state === 'backoff' || fact?.state === 'failed' || isUnhealthy;
  const hasFailedChecks = isUnhealthy || cause?.kind === 'unhealthy';
  if (isFailing && (hasFailedChecks || elapsed(`failing ${slot}`) >= FAILURE_GRACE_MS))
    return failure(fact?.error || (isUnhealthy ? 'unhealthy' : `exited with code ${fact?.exitCode}`));
  const { healthCheck } = task.spec;
  const expectedMs =
    stopTimeMs(task.spec) + policy.monitorMs + (healthCheck ? healthCheck.startPeriodMs + healthCheck.intervalMs : 0);
  if (elapsed(`waiting ${slot}`) < expectedMs + policy.timeoutMs) return 'waiting';
  return failure(`not healthy within ${policy.timeoutMs / 1000} s (${fact?.error || fact?.state || 'not started'})`);
}

/** One success is enough: a replica whose machine cannot get the image moves to another. */
function judgeImage(view: View): UpdateCheck {
  const { fetched } = view.rollout;
  if (fetched === undefined) return 'passed';
  const machines = heldSlots(view.task).flatMap((slot) => liveMachine(view, slot) ?? []);
  if (machines.some((id) => !fetched.some(({ node }) => node === id))) return 'waiting';
  return fetched[0] && fetched.every(({ error }) => error !== '') ? { failure: fetched[0].error } : 'passed';
}

/** Tasks that are updated together go in their start order, and not at all after a failure. The timeout breaks a cycle. */
function judgeDependencies({ ctx, task, rollout, policy, elapsed, resetTimer }: View): UpdateCheck[] {
  const { state } = ctx;
  if (rollout.batch.length > 0 || task.update?.status !== 'updating') return [];
  const updatedAt = historyOf(state, task).at(-1)?.at;
  return (task.spec.dependsOn ?? []).map(({ task: name, condition, required = true }) => {
    const other = state.tasks.get(state.taskNames.get(name) ?? taskId(''));
    if (other?.desired !== 'running') return 'passed';
    const hasFailed =
      other.slots.some((slot) => slot.state.kind === 'failed') ||
      historyOf(state, other).some(({ at, status }) => at === updatedAt && ['failed', 'paused'].includes(status));
    if (hasFailed && required) return { failure: `its dependency ${name} failed` };
    const theirs = { ctx, task: other };
    const facts = other.slots.map(({ slot }) => ofNewVersion(theirs, factOf(theirs, slot)));
    if (condition === 'healthy' && required) {
      // The old replicas keep running for as long as the new ones would only wait.
      if (other.update?.status === 'updating' && facts.some((fact) => awaitsFirstPass(other.spec, fact)))
        resetTimer(`dependency ${name}`);
    } else if (condition !== 'completed' && facts.some(isLeftUnhealthy)) return 'passed';
    const isLate = elapsed(`dependency ${name}`) >= policy.timeoutMs;
    if (condition === 'completed' && other.slots.some((slot) => !('exitCode' in slot.state)))
      return isLate ? { failure: `its dependency ${name} did not complete within update.timeout` } : 'waiting';
    return other.rollout === undefined || other.update?.status === 'paused' || isLate ? 'passed' : 'waiting';
  });
}

/** Records that the new version has served, which ends the rollout's critical phase. A replica's facts do not outlive a failover. */
function observe(view: View): Step | undefined {
  const { ctx, task, rollout, elapsed } = view;
  if (rollout.hasServed || task.update?.status !== 'updating' || !putsDataAtRisk(ctx.state, task, rollout))
    return undefined;
  const facts = releasedSlots(task).flatMap((slot) => ofNewVersion(view, lastFactOf(view, slot)) ?? []);
  const serves = (fact: ReplicaFact): boolean =>
    isServing(fact) &&
    (fact.health === 'healthy' ||
      elapsed(`running ${fact.slot} ${fact.generation.g} ${fact.restarts}`) >= UNCHECKED_SERVES_AFTER_MS);
  const hasServed = rollout.passed.length > 0 || facts.some((fact) => fact.hasServed || serves(fact));
  return hasServed ? { action: 'observe', started: [], hasServed } : undefined;
}

/** The tasks that have to complete before this one starts. */
const jobsOf = ({ ctx, task }: TaskView): TaskRecord[] =>
  (task.spec.dependsOn ?? []).flatMap((one) => (one.condition === 'completed' && taskNamed(ctx.state, one.task)) || []);

/** Whether a dependency's new version does not work, and may have converted a third task's data that this task can reach too. */
function hasFailedOnSharedData({ ctx, task }: TaskView, dependency: TaskRecord): boolean {
  const { state } = ctx;
  const rollout = rollouts.get(state, dependency.id);
  const theirs = { ctx, task: dependency };
  const isFailing =
    dependency.update?.status === 'paused' ||
    dependency.slots.some(({ slot }) => isLeftUnhealthy(ofNewVersion(theirs, factOf(theirs, slot))));
  if (rollout === undefined || !isFailing || isKnownDatabase(dependency)) return false;
  const own = reachableData(state, task);
  const converted = reachableData(state, dependency);
  if (own === undefined || converted === undefined || !mayHaveChangedData(state, dependency, rollout)) return false;
  const isShared = (one: TaskRecord): boolean => one.id !== task.id && one.id !== dependency.id && own.includes(one);
  return converted.some(isShared) || (usesExternalData(state, task) && usesExternalData(state, dependency));
}

/**
 * All old replicas stop, as under Docker, if a dependency that was deployed with the new version may migrate their data: a job, or a
 * service that has failed. A task with its own update policy has asked for the versions to overlap.
 */
function stopForMigration(view: View): Step | undefined {
  const { ctx, task, rollout } = view;
  const slots = heldSlots(task);
  if (task.spec.update !== undefined || task.update?.status !== 'updating' || slots.length === 0) return undefined;
  const changedAt = (one: TaskRecord): number | undefined => historyOf(ctx.state, one).at(-1)?.at;
  const hasMigration = (task.spec.dependsOn ?? []).some(({ task: name, condition }) => {
    const dependency = taskNamed(ctx.state, name);
    if (dependency === undefined || changedAt(dependency) !== changedAt(task)) return false;
    return condition === 'completed' || hasFailedOnSharedData(view, dependency);
  });
  if (!hasMigration || !clusterSupports(ctx.state, NO_DATA_ROLLBACK_VERSION)) return undefined;
  return judgeImage(view) === 'passed' && mayChangeData(ctx.state, task, rollout)
    ? { action: 'replace', slots }
    : undefined;
}

/** Nothing is left to decide about a paused rollout whose replicas all run the new version and have come to work. */
const canRecover = (state: ClusterState, task: TaskRecord): boolean =>
  heldSlots(task).length === 0 && clusterSupports(state, NO_DATA_ROLLBACK_VERSION);

function judgePaused(view: View): Step | undefined {
  const { task, policy, elapsed } = view;
  const steadyMs = task.slots.map(({ slot }) => {
    const fact = ofNewVersion(view, factOf(view, slot));
    return fact && isServing(fact) ? elapsed(`recovered ${slot} ${fact.generation.g} ${fact.restarts}`) : 0;
  });
  return Math.min(...steadyMs) >= Math.max(policy.monitorMs, RECOVERED_MS) ? { action: 'complete' } : undefined;
}

function nextStep(view: View): Step | undefined {
  const { task, rollout, policy } = view;
  if (task.update?.status === 'paused') return judgePaused(view);
  const first = observe(view) ?? stopForMigration(view);
  if (first !== undefined) return first;
  const watched = [...rollout.batch, ...rollout.passed.filter((slot) => isObservable(view, slot))];
  const checks = [judgeImage(view), ...judgeDependencies(view), ...watched.map((slot) => judgeReplica(view, slot))];
  const failed = checks.find((check) => typeof check === 'object');
  if (failed && policy.failureAction !== 'continue')
    return { action: 'fail', reason: failed.failure.slice(0, MAX_MESSAGE) };
  const draining = heldSlots(task).filter((slot) => task.rollout?.draining.includes(slot));
  if (checks.includes('waiting')) return undefined;
  if (draining.length === 0) return nextBatch(view);
  return view.elapsed('drain') >= policy.drainMs ? { action: 'replace', slots: draining } : undefined;
}

function nextBatch(view: View): Step | undefined {
  const { task, rollout, policy } = view;
  const isFirst = rollout.batch.length === 0;
  const held = heldSlots(task);
  const observable = held.filter((slot) => isObservable(view, slot));
  // Slots without a machine do not hold up a version that has proved itself: they get it when the rollout completes.
  const isProven = !isFirst || task.update?.status === 'rolling-back';
  const candidates = observable.length > 0 || isProven ? observable : held;
  if (candidates.length === 0) {
    // A suspected machine may well be serving. Give it time to answer, or its slots time to move.
    return held.length === 0 || view.elapsed('unreachable') >= FAILURE_GRACE_MS ? { action: 'complete' } : undefined;
  }
  if (!isFirst && view.elapsed('delay') < policy.delayMs) return undefined;
  const serving = new Set(task.slots.map(({ slot }) => slot).filter((slot) => isServing(factOf(view, slot))));
  const slots = candidates
    .sort((a, b) => Number(serving.has(a)) - Number(serving.has(b)) || a - b)
    .slice(0, policy.parallelism || undefined);
  const leaving = slots.filter((slot) => serving.has(slot)).length;
  // The proxy of a domain holds requests while there is no replica, so even the last one is drained.
  const canDrain = leaving < serving.size || task.spec.domains !== undefined;
  return { action: leaving > 0 && canDrain ? 'drain' : 'replace', slots };
}

export const rolloutController: LeaderController = {
  name: 'rollout',
  isActive: (state) => rollouts.all(state).size > 0,
  create: () => {
    let timers = new Map<string, Map<string, number>>();
    return (ctx, now) => {
      const before = timers;
      timers = new Map();
      const commands: Command[] = [];
      for (const [id, rollout] of rollouts.all(ctx.state)) {
        const task = ctx.state.tasks.get(taskId(id));
        if (task === undefined || (task.update?.status === 'paused' && !canRecover(ctx.state, task))) continue;
        const revision = revisionOf(task);
        const batch = `${id} ${revision} ${task.specVersion} ${rollout.batch}`;
        const since = before.get(batch) ?? new Map<string, number>();
        timers.set(batch, since);
        const elapsed = (key: string): number => {
          if (!since.has(key)) since.set(key, now);
          return now - (since.get(key) ?? now);
        };
        const resetTimer = (key: string): void => void since.delete(key);
        const step = nextStep({
          ctx,
          task,
          rollout,
          elapsed,
          resetTimer,
          policy: task.spec.update ?? DEFAULT_UPDATE_POLICY,
        });
        if (step)
          commands.push(advanceRollout.create({ by: ctx.self, at: ctx.wall }, { taskId: task.id, revision, step }));
      }
      return { commands, ...(timers.size > 0 && { wakeAt: monoMs(now + TICK_MS) }) };
    };
  },
};
