import { setTimeout as delay } from 'node:timers/promises';
import { toTaskOrgError } from '#model/errors.ts';
import type { OnProgress } from '#model/progress.ts';
import type { TrialResult } from '#model/test-stacks.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { fingerprintsOf, stackVersion } from '../core/plan.ts';
import { specsAfter, type Versions, versionsDigest } from '../core/trials.ts';
import { fitted } from '../model.ts';
import { isDue, propose, report, type Work } from './steps.ts';

/** A trial's progress is recorded at most this often. */
const WATCH_MS = 1000;
/** A scheduled update whose trial has met a passing obstacle tries again after this time, while its window lasts. */
const RETRY_MS = 120_000;

function notTried({ api }: Work, reason: string, isTransient: boolean): TrialResult {
  const at = api.clock.wall();
  return { outcome: 'not-tried', at, reason: fitted(reason), notes: [], ...(isTransient && { isTransient }) };
}

async function tryWithinWindow(
  work: Work,
  specs: readonly TaskSpec[],
  onProgress: OnProgress,
  signal: AbortSignal,
): Promise<TrialResult> {
  const { api, stack, update } = work;
  const { waitTimeoutMs } = update.request;
  // The follower of a repository has its own pauses.
  const mayRepeat = update.isScheduled && update.edit === undefined;
  for (; ; await delay(RETRY_MS, undefined, { signal })) {
    const result = await work.tryUpdate({ stack, specs, waitTimeoutMs, onProgress, signal });
    if (!mayRepeat || !result.isTransient || api.clock.wall() + RETRY_MS >= update.deadline) return result;
    onProgress(`waiting, as ${result.reason}`);
  }
}

/** Tries the versions on a test stack, and records the result. Nothing is recorded if the update or the stack has changed meanwhile. */
export async function runTrial(work: Work, versions: Versions): Promise<void> {
  const { api, stack, update } = work;
  const { state } = api.driver.peer;
  const isWanted = (): boolean => isDue(work) && versions.basis === stackVersion(state(), stack);
  const isLate = (): boolean => update.isScheduled && api.clock.wall() > update.deadline;
  const ending = new AbortController();
  const heading = 'trying the new version on a test stack';
  await report(work, heading);
  let progress = '';
  let reporting: Promise<void> | undefined;
  const watch = setInterval(() => {
    if (!isWanted() || isLate()) return ending.abort();
    reporting ??= report(work, progress ? `${heading}: ${progress}` : heading)
      .catch(() => {})
      .finally(() => (reporting = undefined));
  }, WATCH_MS);
  const signal = AbortSignal.any([work.signal, ending.signal]);
  const result = await tryWithinWindow(
    work,
    specsAfter(state(), stack, update, versions),
    (text) => (progress = text),
    signal,
  )
    .catch((cause: unknown) => {
      const { message, retryable } = toTaskOrgError(cause);
      return notTried(work, message, retryable);
    })
    .finally(() => clearInterval(watch));
  await reporting;
  work.signal.throwIfAborted();
  if (!isWanted() || (signal.aborted && !isLate())) return;
  const trial = signal.aborted ? notTried(work, 'its window ended before the trial did', true) : result;
  // If a service without a new image has failed, any of the new images may be the cause.
  const own = versions.specs.filter(({ service }) => service === trial.service);
  const blamed = update.edit ? [] : own.length > 0 ? own : versions.specs;
  const suspects = blamed.flatMap((spec) => fingerprintsOf(spec).slice(0, 1));
  await propose(work, { action: 'tried', trial, digest: versionsDigest(versions), suspects });
}
