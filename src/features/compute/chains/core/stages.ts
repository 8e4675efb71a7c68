import { Type } from 'typebox';
import { taskRemove, taskSubmit } from '#core/state/apply-tasks.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand, featureRefusal } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import type { ApplyResult } from '#model/commands.ts';
import { wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Closed, checker, Str, Whole } from '#model/record-schemas.ts';
import type { Submission } from '#model/records.ts';
import { submissionId } from '#model/submission-id.ts';
import { TaskSpec } from '#model/task-spec.ts';
import {
  CHAIN_LABEL,
  CHAIN_LIMITS,
  ChainName,
  type ChainSpec,
  type Choice,
  isActive,
  Plan,
  sessionLabel,
  SessionName,
  type SessionRecord,
  type Stage,
  StartFailure,
  type Variant,
} from '../model.ts';
import { fillParameters } from '../model/parameters.ts';
import { chains, sessionKey, sessionOf, sessions, variantDigest } from './records.ts';
import { taskNamed } from '#core/state/task-named.ts';

// From plans to tasks. A session and its tasks change in one log entry, so no failure of the master can separate them.

const checkSpec = checker(TaskSpec);
const SUFFIXES = 36 ** 4;
const UNREPAIRED_VERSION = 9;

/** `event` is the last word of the cluster event; without it there is none. */
export function putSession(change: Change, session: SessionRecord, event?: string): void {
  const message = session.message.slice(0, 1024);
  const record = { ...session, message, version: change.index, updatedAt: change.at };
  sessions.put(change, sessionKey(session.chain, session.name), record);
  if (event === undefined) return;
  addEvent(
    change,
    `chain.${event}`,
    session.chain,
    `chain ${sessionLabel(session)} ${event}${message && `: ${message}`}`,
  );
}

/** `startFailure` belongs to the message, so the two are replaced together. */
export function withMessage(session: SessionRecord, message: string, startFailure?: StartFailure): SessionRecord {
  const { startFailure: _, ...rest } = session;
  return { ...rest, message, ...(startFailure && { startFailure }) };
}

function removeTask(change: Change, name: string): void {
  const taskId = change.state.taskNames.get(name);
  if (taskId !== undefined)
    taskRemove(change, { type: 'task.remove', by: change.by, at: change.at, taskId, data: true });
}

export function removeStages(change: Change, stages: readonly Stage[]): void {
  for (const { task } of stages) removeTask(change, task);
}

export function endSession(change: Change, session: SessionRecord, state: 'stopped' | 'failed'): void {
  removeStages(change, [...session.stages, ...session.previous]);
  const { plan: _, isUnrepaired: __, ...rest } = session;
  putSession(change, { ...rest, state, stages: [], previous: [], needsSearch: false }, state);
}

export const variantOf = (spec: ChainSpec, { handler, variant }: Pick<Choice, 'handler' | 'variant'>) =>
  spec.handlers.find(({ name }) => name === handler)?.variants.find(({ name }) => name === variant);

/** The session's stages whose tasks still run what the chain defines, newest first. */
export function reusableStages(state: ClusterState, spec: ChainSpec, session: SessionRecord): Stage[] {
  return [...session.stages, ...session.previous].filter((stage) => {
    const task = taskNamed(state, stage.task);
    const variant = variantOf(spec, stage);
    const isIntact = task?.desired === 'running' && task.spec.replicas === stage.replicas;
    return isIntact && variant !== undefined && variantDigest(variant) === stage.digest;
  });
}

export const isSameChoice = (a: Stage | Choice, b: Stage | Choice): boolean =>
  a.handler === b.handler && a.variant === b.variant && a.node === b.node && a.replicas === b.replicas;

function newStage(change: Change, chain: ChainSpec, session: SessionRecord, choice: Choice, variant: Variant) {
  const { handler, node, replicas } = choice;
  const nameAt = (n: number) => `${session.chain}.${session.name}.${handler}.${(n % SUFFIXES).toString(36)}`;
  let suffix: number = change.index;
  while (change.state.taskNames.has(nameAt(suffix))) suffix++;
  const { task, port, path, concurrency } = variant;
  const spec = {
    ...task,
    ...fillParameters({ env: task.env, command: task.command, args: task.args }, chain, session.parameters),
    name: nameAt(suffix),
    replicas,
    constraints: [...task.constraints.slice(0, 31), `node.id==${node}`],
    labels: { ...task.labels, [CHAIN_LABEL]: session.chain },
  };
  const nonce = `chain.${change.index}`;
  const expiresAt = wallMs(change.at + 1);
  const submission: Submission = { id: submissionId(spec, nonce, expiresAt), spec, nonce, expiresAt, from: change.by };
  const stage: Stage = {
    ...{ handler, variant: variant.name, node, replicas, port, path, concurrency },
    task: spec.name,
    digest: variantDigest(variant),
    started: false,
  };
  return { stage, submission };
}

/**
 * Gives every choice a task, keeping those that exist. Of each handler's other stages, the newest one that has started goes on
 * serving, unless its task is in `evict`.
 */
export function deployPlan(change: Change, session: SessionRecord, plan: Plan, evict: readonly string[]): ApplyResult {
  const { state } = change;
  const chain = chains.get(state, session.chain);
  const stale = refused('stale', 'the chain has changed since it was planned; try again');
  if (chain?.revision !== plan.revision) return stale;
  const reusable = reusableStages(state, chain.spec, session).filter(({ task }) => !evict.includes(task));
  const stages: Stage[] = [];
  const submissions: Submission[] = [];
  for (const [i, { name }] of chain.spec.handlers.entries()) {
    const choice = plan.choices[i];
    const variant = choice?.handler === name ? variantOf(chain.spec, choice) : undefined;
    if (choice === undefined || variant === undefined) return stale;
    const kept = reusable.find((stage) => isSameChoice(stage, choice));
    const made = kept ? { stage: kept, submission: undefined } : newStage(change, chain.spec, session, choice, variant);
    stages.push(made.stage);
    if (made.submission) submissions.push(made.submission);
  }
  if (chain.spec.parameters && !submissions.every(({ spec }) => checkSpec(spec).ok))
    return refused(
      'refused',
      "parameters: their values make a handler's command or environment too long; shorten them",
    );
  const refusal = checkSubmissions(state, submissions);
  if (refusal) return refusal;
  const others = [...session.stages, ...session.previous].filter((stage) => !stages.includes(stage));
  const previous = stages.flatMap(
    ({ handler }) => others.find((one) => one.handler === handler && one.started && !evict.includes(one.task)) ?? [],
  );
  removeStages(
    change,
    others.filter((stage) => !previous.includes(stage)),
  );
  for (const submission of submissions)
    taskSubmit({ ...change, isChecked: true }, { type: 'task.submit', by: change.by, at: change.at, submission });
  const event = session.plan === undefined ? 'starting' : 'replanned';
  const { isUnrepaired: _, ...rest } = session;
  putSession(change, { ...rest, plan, stages, previous, needsSearch: false }, event);
  return OK;
}

function checkSubmissions(state: ClusterState, submissions: readonly Submission[]): ApplyResult | undefined {
  const { length } = submissions;
  if (state.tasks.size + length > LIMITS.tasks || state.verdicts.size + length > LIMITS.rememberedSubmissions)
    return refused('limit', 'the cluster has no room for more tasks; remove some');
  return submissions.map(({ id, spec }) => featureRefusal(state, id, spec)).find(Boolean);
}

const TaskNames = Type.Array(Str(63), { maxItems: 2 * CHAIN_LIMITS.handlers });

const startFailure = Type.Optional(StartFailure);

const Step = Type.Union([
  Closed({ type: Type.Literal('deploy'), plan: Plan, evict: TaskNames, reason: Str(1024), startFailure }),
  /** All stages are ready. */
  Closed({ type: Type.Literal('started') }),
  /** Removes the previous stages. */
  Closed({ type: Type.Literal('retire') }),
  Closed({ type: Type.Literal('roll-back'), reason: Str(1024), startFailure }),
  Closed({ type: Type.Literal('search'), needed: Type.Boolean() }),
  Closed({ type: Type.Literal('report'), message: Str(1024), startFailure }),
]);
export type Step = Type.Static<typeof Step>;

/** A decision of the master about one version of a session. */
export const advanceSession = defineCommand({
  name: 'chain.advance',
  leaderOnly: true,
  schema: Closed({ chain: ChainName, session: SessionName, version: Whole(), step: Step }),
  apply: (change, { chain, session: name, version, step }) => {
    const session = sessionOf(change.state, chain, name);
    if (session?.version !== version || !isActive(session)) return refused('stale', 'the session has changed');
    if (step.type === 'deploy') {
      const result = deployPlan(change, withMessage(session, step.reason, step.startFailure), step.plan, step.evict);
      if (result.ok || result.code === 'stale') return result;
      if (session.state === 'starting') endSession(change, withMessage(session, result.reason), 'failed');
      else putSession(change, withMessage(session, result.reason));
    } else if (step.type === 'started') {
      const stages = session.stages.map((stage) => ({ ...stage, started: true }));
      const { isUnrepaired: _, ...rest } = session.isUnrepaired ? withMessage(session, '') : session;
      putSession(change, { ...rest, state: 'running', stages }, 'running');
    } else if (step.type === 'retire') {
      removeStages(change, session.previous);
      putSession(change, { ...session, previous: [] });
    } else if (step.type === 'roll-back')
      endSession(change, withMessage(session, step.reason, step.startFailure), 'failed');
    else if (step.type === 'search') putSession(change, { ...session, needsSearch: step.needed });
    else {
      const mark = logHasReached(change.state, UNREPAIRED_VERSION) && ({ isUnrepaired: true } as const);
      putSession(change, { ...withMessage(session, step.message, step.startFailure), ...mark }, 'degraded');
    }
    return OK;
  },
});

/** Whether a task was made for a session that no longer lists it, as after `cluster restore --only`. */
export function isOrphan(state: ClusterState, name: string): boolean {
  const [chain = '', sessionName, ...rest] = name.split('.');
  if (rest.length !== 2 || taskNamed(state, name)?.spec.labels[CHAIN_LABEL] !== chain) return false;
  const session = sessionOf(state, chain, sessionName);
  return ![...(session?.stages ?? []), ...(session?.previous ?? [])].some(({ task }) => task === name);
}

export const removeOrphans = defineCommand({
  name: 'chain.remove-orphans',
  leaderOnly: true,
  schema: Closed({ tasks: TaskNames }),
  apply: (change, { tasks }) => {
    for (const name of tasks) if (isOrphan(change.state, name)) removeTask(change, name);
    return OK;
  },
});
