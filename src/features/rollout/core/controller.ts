import type { ControllerContext, LeaderController } from '../../../core/peer/controllers.ts';
import type { Command } from '../../../model/commands.ts';
import type { ReplicaFact } from '../../../model/facts.ts';
import { sameGeneration } from '../../../model/generation.ts';
import { monoMs, type NodeId, taskId } from '../../../model/ids.ts';
import type { TaskRecord } from '../../../model/records.ts';
import { runsCurrentSpec } from '../../../model/task-update.ts';
import { DEFAULT_UPDATE_POLICY, type UpdatePolicy } from '../../../model/update-policy.ts';
import { heldSlots, MAX_MESSAGE, type Rollout, rollouts } from '../model.ts';
import { advanceRollout, type Step } from './commands.ts';
import { historyOf, revisionOf } from './history.ts';

// Decides each rollout's next step. Progress is in the records; a new master loses only the timers, and so waits longer.

const TICK_MS = 200;
/** A new replica may fail for this long: its database may be restarting, or another machine may be able to run it. */
const FAILURE_GRACE_MS = 5_000;

interface View {
  readonly ctx: ControllerContext;
  readonly task: TaskRecord;
  readonly rollout: Rollout;
  readonly policy: UpdatePolicy;
  /** Milliseconds since this was first called with `key` in the current batch. */
  elapsed(key: string): number;
}

function liveMachine({ ctx, task }: View, slot: number): NodeId | undefined {
  const state = task.slots[slot]?.state;
  return state?.kind === 'assigned' && ctx.isAlive(state.node) ? state.node : undefined;
}

function factOf(view: View, slot: number): ReplicaFact | undefined {
  const node = liveMachine(view, slot);
  const generation = view.task.slots[slot]?.generation;
  if (node === undefined || generation === undefined) return undefined;
  return view.ctx.facts
    .get(node)
    ?.copies.find(
      (one) => one.taskId === view.task.id && one.slot === slot && sameGeneration(one.generation, generation),
    );
}

const isServing = (fact: ReplicaFact | undefined): boolean =>
  fact?.state === 'running' && (fact.health === 'none' || fact.health === 'healthy');

/** Assigned to a live machine, or ended. */
const isObservable = (view: View, slot: number): boolean =>
  liveMachine(view, slot) !== undefined || 'exitCode' in (view.task.slots[slot]?.state ?? {});

type Verdict = 'passed' | 'waiting' | { readonly failure: string };

function judgeReplica(view: View, slot: number): Verdict {
  const { task, rollout, policy, elapsed } = view;
  const state = task.slots[slot]?.state;
  const failure = (why: string): Verdict => ({ failure: `replica ${slot}: ${why}` });
  if (state === undefined || state.kind === 'finished') return 'passed';
  if (state.kind === 'failed') return failure(state.error || `exited with code ${state.exitCode}`);
  const reported = factOf(view, slot);
  const fact = reported && runsCurrentSpec(task, reported) ? reported : undefined;
  if (fact !== undefined && isServing(fact)) {
    // A process that keeps crashing may be running whenever it is reported, so this does not end the timeout.
    const steadyMs = elapsed(`healthy ${slot} ${fact.generation.g} ${fact.restarts}`);
    if (!rollout.batch.includes(slot) || steadyMs >= policy.monitorMs) return 'passed';
  }
  const isFailing = fact?.state === 'backoff' || fact?.state === 'failed' || fact?.health === 'unhealthy';
  const cause = fact?.error || (fact?.health === 'unhealthy' ? 'unhealthy' : `exited with code ${fact?.exitCode}`);
  if (isFailing && (cause.startsWith('unhealthy') || elapsed(`failing ${slot}`) >= FAILURE_GRACE_MS))
    return failure(cause);
  const { stopGraceMs, healthCheck } = task.spec;
  const expectedMs =
    stopGraceMs + policy.monitorMs + (healthCheck ? healthCheck.startPeriodMs + healthCheck.intervalMs : 0);
  if (elapsed(`waiting ${slot}`) < expectedMs + policy.timeoutMs) return 'waiting';
  return failure(`not healthy within ${policy.timeoutMs / 1000} s (${fact?.error || fact?.state || 'not started'})`);
}

/** One success is enough: a replica whose machine cannot get the image moves to another. */
function judgeImage(view: View): Verdict {
  const { fetched } = view.rollout;
  if (fetched === undefined) return 'passed';
  const machines = heldSlots(view.task).flatMap((slot) => liveMachine(view, slot) ?? []);
  if (machines.some((id) => !fetched.some(({ node }) => node === id))) return 'waiting';
  return fetched[0] && fetched.every(({ error }) => error !== '') ? { failure: fetched[0].error } : 'passed';
}

/** Tasks that are updated together go in their start order, and not at all after a failure. The timeout breaks a cycle. */
function judgeDependencies({ ctx: { state }, task, rollout, policy, elapsed }: View): Verdict[] {
  if (rollout.batch.length > 0 || task.update?.status !== 'updating') return [];
  const updatedAt = historyOf(state, task).at(-1)?.at;
  return (task.spec.dependsOn ?? []).map(({ task: name, condition, required = true }) => {
    const other = state.tasks.get(state.taskNames.get(name) ?? taskId(''));
    if (other?.desired !== 'running') return 'passed';
    const hasFailed =
      other.slots.some((slot) => slot.state.kind === 'failed') ||
      historyOf(state, other).some(({ at, status }) => at === updatedAt && ['failed', 'paused'].includes(status));
    if (hasFailed && required) return { failure: `its dependency ${name} failed` };
    const isLate = elapsed('dependency') >= policy.timeoutMs;
    if (condition === 'completed' && other.slots.some((slot) => !('exitCode' in slot.state)))
      return isLate ? { failure: `its dependency ${name} did not complete within update.timeout` } : 'waiting';
    return other.rollout === undefined || other.update?.status === 'paused' || isLate ? 'passed' : 'waiting';
  });
}

function nextStep(view: View): Step | undefined {
  const { task, rollout, policy } = view;
  const watched = [...rollout.batch, ...rollout.passed.filter((slot) => isObservable(view, slot))];
  const verdicts = [judgeImage(view), ...judgeDependencies(view), ...watched.map((slot) => judgeReplica(view, slot))];
  const failed = verdicts.find((verdict) => typeof verdict === 'object');
  if (failed && policy.failureAction !== 'continue')
    return { action: 'fail', reason: failed.failure.slice(0, MAX_MESSAGE) };
  const draining = heldSlots(task).filter((slot) => task.rollout?.draining.includes(slot));
  if (verdicts.includes('waiting')) return undefined;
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
  return { action: leaving > 0 && leaving < serving.size ? 'drain' : 'replace', slots };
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
        if (task === undefined || task.update?.status === 'paused') continue;
        const revision = revisionOf(task);
        const batch = `${id} ${revision} ${task.specVersion} ${rollout.batch}`;
        const since = before.get(batch) ?? new Map<string, number>();
        timers.set(batch, since);
        const elapsed = (key: string): number => {
          if (!since.has(key)) since.set(key, now);
          return now - (since.get(key) ?? now);
        };
        const step = nextStep({ ctx, task, rollout, elapsed, policy: task.spec.update ?? DEFAULT_UPDATE_POLICY });
        if (step)
          commands.push(advanceRollout.create({ by: ctx.self, at: ctx.wall }, { taskId: task.id, revision, step }));
      }
      return { commands, ...(timers.size > 0 && { wakeAt: monoMs(now + TICK_MS) }) };
    };
  },
};
