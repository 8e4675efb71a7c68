import { setTimeout as delay } from 'node:timers/promises';
import { dataSetOf } from '#model/backups.ts';
import { CHECK_LABEL } from '#model/check-labels.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import { CHECK_FAULT_VERSION, MAX_NOTES, type TrialResult } from '#model/test-stacks.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { type ApiContext, commitAndApply, metaOf, retrying } from '#services/api/context.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { sameReplicas } from '#features/applications/rolling-updates/model.ts';
import { isHealthy, servicesOf } from '#features/applications/stack-updates/core.ts';
import type { TryUpdate } from '#features/applications/stack-updates/service.ts';
import { SETTLED_MS, withEdits } from '#features/data/project-volumes/core.ts';
import { keepFailureLog } from '../core/checks.ts';
import { endTestStack } from '../core/commands.ts';
import { GapError } from '../core/gaps.ts';
import { describeFinding, describeProgress, type Finding, findingsOf, isFinal, serviceOf } from '../core/judge.ts';
import { type CheckRequest, TEST_STACK_LIMITS, testStacks } from '../model.ts';
import { type BegunTestStack, begin, type TestStackOrder } from './begin.ts';
import { type CommandFailure, runCheckCommand } from './check-commands.ts';
import type { TestStackContext } from './context.ts';
import { outputOf } from './output.ts';

// Starts a test stack, judges it and removes it. The master does this for checks and for updates.

const POLL_MS = 200;
/** A test stack that has not got its images and data by then ends, so that other stacks get their turn. */
const MAX_PREPARATION_MS = 6 * 3_600_000;

interface Trial {
  readonly order: Omit<TestStackOrder, 'lifetimeMs'>;
  readonly waitTimeoutMs: number;
  /** Whether it counts if this real task fails in the test stack. */
  isJudged(task: string): boolean;
  onProgress?(text: string): void;
  readonly signal: AbortSignal;
}

/** What one test stack has shown, before anybody is blamed. */
interface Run {
  readonly result: TrialResult;
  /** Of a failure: the service's finding, what it lacked in the test stack, and the output of all services. */
  readonly failure?: { readonly finding: Finding; readonly lacks: readonly string[]; readonly output: string };
  /** Of a check that has failed for a gap or a command, for which the isolation is no excuse. */
  readonly output?: string;
}

const cut = (text: string): string => text.slice(0, 1024).toWellFormed();

const notTried = ({ clock }: ApiContext, reason: string, isTransient: boolean): TrialResult => ({
  ...{ outcome: 'not-tried', at: clock.wall(), reason: cut(reason), notes: [] },
  ...(isTransient && { isTransient }),
});

/** Returns the time that the services took, the finding that has ended the wait, or undefined if the test stack has ended. */
async function watch(api: ApiContext, name: string, trial: Trial): Promise<number | Finding | undefined> {
  const { clock, driver } = api;
  const [timers, told] = [new Map<string, number>(), new Set<string>()];
  const elapsed = (key: string): number => {
    if (!timers.has(key)) timers.set(key, clock.mono());
    return clock.mono() - (timers.get(key) as number);
  };
  let [spentMs, startMs, before] = [0, 0, clock.mono()];
  for (; ; await delay(POLL_MS, undefined, { signal: trial.signal })) {
    const view = driver.clusterView();
    if (testStacks.get(view.state, name) === undefined) return undefined;
    const tasks = stackTasks(view.state, name);
    const findings = findingsOf({ ...view, elapsed }, tasks).filter(
      ({ task, phase }) => phase === 'preparing' || trial.isJudged(task.spec.copyOf?.task ?? ''),
    );
    const [first] = findings;
    if (first === undefined) return Math.round(startMs);
    // Fetching images and data takes time in proportion to their size, and says nothing about the services.
    const stepMs = first.phase === 'preparing' ? 0 : clock.mono() - before;
    before = clock.mono();
    if (first.phase !== 'settling') startMs = spentMs += stepMs;
    if (isFinal(findings)) return first;
    if (first.phase === 'preparing') timers.clear();
    if (spentMs >= trial.waitTimeoutMs)
      return { ...first, text: `${first.text} after ${Math.round(spentMs / 1000)} s` };
    // The texts of a service that keeps crashing alternate.
    if (!told.has(describeProgress(findings))) trial.onProgress?.(describeProgress(findings));
    told.add(describeProgress(findings));
  }
}

/** Release 0.8.0 does not know the field. */
const faultField = ({ driver }: ApiContext, fault: NonNullable<TrialResult['fault']>): Pick<TrialResult, 'fault'> =>
  clusterSupports(driver.peer.state(), CHECK_FAULT_VERSION) ? { fault } : {};

/** Stops at the first command that fails. `passed` gets a note for each of the others. */
async function runCommands(
  api: ApiContext,
  { testStack, commands }: BegunTestStack,
  { waitTimeoutMs: timeoutMs, signal }: Trial,
  passed: string[],
): Promise<CommandFailure | undefined> {
  for (const task of stackTasks(api.driver.peer.state(), testStack.name)) {
    const command = commands.get(task.spec.copyOf?.task ?? '');
    if (command === undefined || task.spec.volumesOnly) continue;
    const failure = await runCheckCommand(api, task, { command, timeoutMs }, signal);
    if (failure !== undefined) return failure;
    passed.push(`${serviceOf(task.spec)} passed the command of its label ${CHECK_LABEL}`);
  }
  return undefined;
}

async function judge(
  ctx: TestStackContext,
  begun: BegunTestStack,
  trial: Trial,
): Promise<Omit<Run, 'failure'> & { finding?: Finding }> {
  const { testStack } = begun;
  const { api, machine } = ctx;
  const { name, node, notes, snapshots } = testStack;
  const seen = await watch(api, name, trial);
  const passed: string[] = [];
  const isHealthyCheck = typeof seen === 'number' && testStack.purpose === 'check';
  const failed = isHealthyCheck ? await runCommands(api, begun, trial, passed) : undefined;
  const backupAt = snapshots.length > 0 && { backupAt: Math.min(...snapshots.map(({ at }) => at)) };
  const common = { at: api.clock.wall(), notes: [...passed, ...notes].slice(0, MAX_NOTES), ...backupAt };
  // The end of a test stack kills its command.
  if (seen === undefined || (failed && testStacks.get(api.driver.peer.state(), name) === undefined)) {
    const ended = api.driver.peer.state().events.findLast(({ subject }) => subject === name);
    return { result: { ...notTried(api, ended?.message ?? 'its test stack has ended', true), notes } };
  }
  const fault = await machine.faultOf(node, name, trial.signal);
  if (fault?.isDamaged && testStack.purpose === 'check')
    return { result: { ...common, outcome: 'failed', reason: cut(fault.reason) } };
  if (fault !== undefined) return { result: { ...notTried(api, fault.reason, !fault.isDamaged), notes } };
  if (failed !== undefined) {
    const { output, ...blame } = failed;
    return { result: { ...common, outcome: 'failed', ...blame, ...faultField(api, 'command') }, output };
  }
  if (typeof seen === 'number') return { result: { ...common, outcome: 'passed', reason: '', startMs: seen } };
  // A container that the engine refuses may be the fault of its image. One that never got that far says nothing.
  if (seen.phase === 'unprepared' || (!seen.hasRun && seen.phase !== 'blocked'))
    return { result: { ...notTried(api, describeFinding(seen), true), notes } };
  const service = serviceOf(seen.task.spec);
  return { result: { ...common, outcome: 'failed', reason: cut(describeFinding(seen)), service }, finding: seen };
}

/** Removes the test stack however this ends. Throws only if the trial's signal aborts. */
async function run(ctx: TestStackContext, trial: Trial): Promise<Run> {
  const { api } = ctx;
  const { order, signal } = trial;
  let name: string | undefined;
  try {
    const begun = await begin(ctx, { ...order, lifetimeMs: trial.waitTimeoutMs + MAX_PREPARATION_MS }, signal);
    const { testStack, lacks } = begun;
    name = testStack.name;
    const { finding, ...judged } = await judge(ctx, begun, trial);
    if (finding === undefined) return judged;
    const { result } = judged;
    const output = await outputOf(api, name, finding.task, signal);
    return { result, failure: { finding, output, lacks: lacks.get(finding.task.spec.copyOf?.task ?? '') ?? [] } };
  } catch (error) {
    signal.throwIfAborted();
    if (error instanceof GapError) {
      const blame = { reason: cut(error.message), service: error.service, ...faultField(api, 'data') };
      const output = error.output.slice(0, TEST_STACK_LIMITS.logLength).toWellFormed();
      return { result: { outcome: 'failed', at: api.clock.wall(), notes: [], ...blame }, output };
    }
    const { message, hint, retryable } = toTaskOrgError(error);
    return { result: notTried(api, [message, hint].filter(Boolean).join('; '), retryable) };
  } finally {
    const reason = 'its trial has ended';
    const end = (testStack: string) =>
      commitAndApply(api, testStack, endTestStack.create(metaOf(api), { name: testStack, reason }));
    // If this peer is no longer the master, its successor ends the test stack.
    if (name !== undefined) await retrying(api, end.bind(null, name)).catch(() => {});
  }
}

async function keepOutput(api: ApiContext, { stack, purpose }: Trial['order'], text: string): Promise<void> {
  const log = { at: api.clock.wall(), purpose, text };
  await api.driver.propose(keepFailureLog.create(metaOf(api), { stack, log }));
}

const excused = (result: TrialResult, reason: string): TrialResult => ({
  ...result,
  outcome: 'not-tried',
  reason: cut(reason),
});

/** A failure counts against the backups only if the service had all that it needs, and its container could be started. */
export async function check(
  ctx: TestStackContext,
  { stack, waitTimeoutMs, ...choice }: CheckRequest & { readonly stack: string },
  signal: AbortSignal,
): Promise<TrialResult> {
  const order = { ...choice, stack, purpose: 'check' } as const;
  const ran = await run(ctx, { order, waitTimeoutMs, isJudged: () => true, signal });
  const { result, failure, output = failure?.output } = ran;
  if (output !== undefined) await keepOutput(ctx.api, order, output);
  if (failure === undefined) return result;
  const { finding, lacks } = failure;
  if (lacks.length > 0)
    return excused(result, `${result.reason}, but in a test stack it has to do without ${lacks.join(', ')}`);
  return finding.hasRun ? result : excused(result, result.reason);
}

/** The trial is of the present data, and the newest backups may be minutes old. */
async function backUp({ data, driver }: ApiContext, stack: string, signal: AbortSignal): Promise<void> {
  const { roots } = await data.takeInstant(stack, false);
  for (const { spec, slots } of servicesOf(driver.peer.state(), stack)) {
    const [set, place] = [dataSetOf(spec.name, 0), slots[0]?.state];
    if (spec.backup !== undefined && !isOffsiteOnly(spec) && !roots.has(set) && place?.kind === 'assigned')
      await data.backUpNow(set, place.node, signal);
  }
}

/** A failure counts against the new versions only if the present ones pass in the same isolation. */
export async function tryUpdate(ctx: TestStackContext, request: Parameters<TryUpdate>[0]): Promise<TrialResult> {
  const { api } = ctx;
  const { stack, specs, waitTimeoutMs, onProgress, signal } = request;
  onProgress('backing up its data');
  // A service that keeps failing may have no new backup, and the new version may be what repairs it.
  await backUp(api, stack, signal).catch(() => signal.throwIfAborted());
  const view = api.driver.clusterView();
  const present = servicesOf(view.state, stack);
  const isUnchanged = ({ spec }: TaskRecord): boolean =>
    specs.some((next) => next.name === spec.name && sameReplicas(spec, next));
  const broken = present.filter((task) => task.desired === 'running' && isUnchanged(task) && !isHealthy(view, task));
  const isJudged = (name: string): boolean => !broken.some(({ spec }) => spec.name === name);
  const isOffsite = present.some(({ spec }) => isOffsiteOnly(spec));
  const order = { stack, purpose: 'update', ...(isOffsite && { offsite: true as const }) } as const;
  const trial = { waitTimeoutMs, isJudged, signal };
  const edited = specs.map((spec) => withEdits(view.state, spec));
  const { result, failure } = await run(ctx, { ...trial, order: { ...order, specs: edited }, onProgress });
  if (failure === undefined) return result;
  await keepOutput(api, order, failure.output);
  const control = await run(ctx, {
    ...trial,
    // A recent edit may have been made for the new versions.
    order: { ...order, specs: present.map(({ spec }) => withEdits(view.state, spec, api.clock.wall() - SETTLED_MS)) },
    onProgress: (text) =>
      onProgress(`${result.service} has failed, so the present versions are tried for comparison: ${text}`),
  });
  if (control.result.outcome === 'passed') return result;
  const why = control.failure
    ? 'the present versions fail in the same isolation too'
    : 'the present versions could not be tried';
  const { isTransient } = control.result;
  return {
    ...excused(result, `${result.reason}, but ${why} (${control.result.reason})`),
    ...(isTransient && { isTransient }),
  };
}
