import { type Static, Type } from 'typebox';
import { taskDesire } from '#core/state/apply-tasks.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import { sameValue } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { compareGeneration, sameGeneration } from '#model/generation.ts';
import type { TaskId } from '#model/ids.ts';
import { CLOSED, Closed, GenerationSchema, Str, TaskIdSchema, WallSchema, Whole } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import { apiTokens } from '#features/cluster/api-access/core.ts';
import { namesOf, SETTINGS_ID, settingsOf } from '../model.ts';
import { dnsChallenges } from './certificates.ts';

// The user's task that updates DNS. One record holds its input and the generation that its slot had when that was set. Any later
// generation starts on a machine that has applied the record, so its success means that the input is applied. The slot's lease
// keeps two runs apart.

const Words = Type.Array(Str(512));
const HookInput = Closed({
  taskId: TaskIdSchema,
  addresses: Words,
  domains: Words,
  challenges: Words,
  after: GenerationSchema,
  at: WallSchema,
  /** Counts the failed runs with this input. */
  failures: Whole(),
  failure: Type.Optional(Str(512)),
});
export type HookInput = Static<typeof HookInput>;

/** Not exported: a restored cluster has other machines, and runs the hook anew. */
export const hookInputs = defineRecord({ prefix: 'domain-hook', schema: HookInput });

export function inputOf(state: ClusterState, id: TaskId): HookInput | undefined {
  const input = hookInputs.get(state, SETTINGS_ID);
  return input?.taskId === id ? input : undefined;
}

export const challengesOf = (state: ClusterState): string[] =>
  dnsChallenges(state)
    .map(({ name, value }) => `${name}=${value}`)
    .sort();

/** Why a task cannot be the hook, and the next step. */
export function unfitAsHook(state: ClusterState, spec: TaskSpec): string | undefined {
  const { stack } = spec;
  if (spec.managed || spec.job || spec.oneOff) return 'it is not a task of its own; create one with task-org apply';
  if (spec.replicas !== 1 || spec.mode === 'global') return 'it must have one replica; set replicas: 1, without a mode';
  if (spec.restart.policy === 'always') return 'it restarts always; set restart: no';
  if (spec.autoRemove) return 'it is removed after a run; leave out autoRemove (--rm)';
  if (!isExclusive(spec)) return 'it could run twice at once; set onPartition: stop';
  const tokens = [...apiTokens.all(state).values()];
  return stack !== undefined && tokens.some(({ role, stacks }) => role !== 'viewer' && stacks?.includes(stack))
    ? `a limited token may change its stack ${stack}; create it outside that stack`
    : undefined;
}

/** The task of that name, or why it cannot be the hook. */
export function findHook(state: ClusterState, name: string): TaskRecord | string {
  const task = taskNamed(state, name);
  if (task === undefined) return `there is no task ${name} to be the hook; create it with task-org apply`;
  const problem = unfitAsHook(state, task.spec);
  return problem === undefined ? task : `task ${name} cannot be the hook: ${problem}`;
}

/** The latest run, and whether it started with the input. */
export function runOf({ slots: [slot] }: TaskRecord, input: HookInput | undefined) {
  const state = slot?.state;
  const counts = slot !== undefined && input !== undefined && compareGeneration(slot.generation, input.after) > 0;
  const failure = state?.kind === 'failed' ? state.error || `exit code ${state.exitCode}` : undefined;
  return { hasEnded: state !== undefined && 'exitCode' in state, counts, failure };
}

type HookStatus = { outcome: 'none' | 'running' | 'applied' } | { outcome: 'failed'; problem: string };

export function hookStatus(state: ClusterState): HookStatus {
  const { hook } = settingsOf(state);
  if (hook === undefined) return { outcome: 'none' };
  const task = findHook(state, hook);
  if (typeof task === 'string') return { outcome: 'failed', problem: task };
  if (task.desired === 'stopped')
    return { outcome: 'failed', problem: `the hook is stopped; run task-org start ${hook}` };
  const input = inputOf(state, task.id);
  const { hasEnded, counts, failure } = runOf(task, input);
  if (hasEnded && counts && failure === undefined) {
    const applied = new Set(input && [...input.domains, ...input.challenges]);
    const wanted = [...namesOf(state), ...challengesOf(state)];
    return { outcome: wanted.every((one) => applied.has(one)) ? 'applied' : 'running' };
  }
  // Its machine may still be retrying.
  const [slot] = hasEnded ? [] : task.slots;
  const retry = task.decisions.findLast(
    ({ what, generation }) =>
      ['restarting', 'start-failed'].includes(what) &&
      slot &&
      generation &&
      sameGeneration(generation, slot.generation),
  );
  const cause = (counts ? failure : undefined) ?? retry?.reason ?? input?.failure;
  return cause === undefined
    ? { outcome: 'running' }
    : { outcome: 'failed', problem: `the hook has failed (${cause}), and is retried; see task-org logs ${hook}` };
}

/** `applied`: a run has succeeded with all of the current names and challenges. `none`: no hook is set. */
export const hookOutcome = (state: ClusterState): HookStatus['outcome'] => hookStatus(state).outcome;

/** Undefined for any task but the hook, and until that has an input. */
export function hookEnvironment(state: ClusterState, id: TaskId): Record<string, string> | undefined {
  const input = inputOf(state, id);
  if (input === undefined || state.tasks.get(id)?.spec.name !== settingsOf(state).hook) return undefined;
  return {
    TASKORG_ADDRESSES: input.addresses.join(' '),
    TASKORG_DOMAINS: input.domains.join(' '),
    TASKORG_CHALLENGES: input.challenges.join(' '),
  };
}

/** Sets the input, and starts a run unless one is under way. `failure` ends that one first. The names may not fit into a command. */
export const runHook = defineCommand({
  name: 'domain.run-hook',
  leaderOnly: true,
  schema: Type.Pick(HookInput, ['taskId', 'addresses', 'challenges', 'failure'], CLOSED),
  apply: (change, { failure, ...body }) => {
    const { state, by, at } = change;
    const { taskId, addresses } = body;
    const task = state.tasks.get(taskId);
    const slot = task?.slots[0];
    if (slot === undefined || task?.desired !== 'running' || task.spec.name !== settingsOf(state).hook)
      return refused('stale', 'the hook has changed');
    const before = inputOf(state, taskId);
    const failures = failure === undefined ? { failures: 0 } : { failures: (before?.failures ?? 0) + 1, failure };
    hookInputs.put(change, SETTINGS_ID, { ...body, domains: namesOf(state), after: slot.generation, at, ...failures });
    if (!sameValue(before?.addresses, addresses))
      addEvent(
        change,
        'domain.addresses',
        task.spec.name,
        `addresses of the domains: ${addresses.join(' ') || 'none'}`,
      );
    const order = { type: 'task.desire', by, at, taskId } as const;
    if ('exitCode' in slot.state) return taskDesire(change, { ...order, desired: 'running', restart: true });
    if (failure === undefined) return OK;
    taskDesire(change, { ...order, desired: 'stopped', restart: false });
    return taskDesire(change, { ...order, desired: 'running', restart: false });
  },
});
