import { setTimeout as delay } from 'node:timers/promises';
import { serialQueue } from '#driver/serial-queue.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { isTrialDue, type Versions } from '../core/trials.ts';
import { fitted, UPDATE_LIMITS } from '../model.ts';
import { backUpNewData, deploy, end, isDue, postpone, prepare, propose, report, rollBack, type Work } from './steps.ts';
import { runTrial } from './trial.ts';
import { whyWaiting } from './waiting.ts';

const POLL_MS = 500;
const RETRY_MS = 5_000;

/** Scheduled updates take turns, so that stacks with the same schedule are not all pulled and stopped at once. */
const scheduled = serialQueue();

function inTurn<T>(work: Work, step: () => Promise<T>, lastObstacle = 'its window has passed'): Promise<T | string> {
  if (!work.update.isScheduled) return step();
  const isLate = (): boolean => work.api.clock.wall() > work.update.deadline;
  if (isLate()) return Promise.resolve(lastObstacle);
  return scheduled(async () => (isLate() ? 'other stacks took the time' : await step()));
}

/** A trial runs between two turns, so that other stacks need not wait for it. */
async function prepareAndDeploy(work: Work, onTried: () => void, lastObstacle?: string): Promise<string | undefined> {
  async function untilTrial(): Promise<Versions | string | undefined> {
    const found = await prepare(work);
    const isReady = typeof found === 'object' && !isTrialDue(work.api.driver.peer.state(), work.stack, found);
    return isReady ? await deploy(work, found) : found;
  }
  const untried = await inTurn(work, untilTrial, lastObstacle);
  if (typeof untried !== 'object') return untried;
  await runTrial(work, untried).finally(onTried);
  return isDue(work) ? await inTurn(work, () => deploy(work, untried)) : undefined;
}

/** Carries out `preparing`, `reverting` or the backup in `starting`. Retries while the step is due and this peer is the master. */
export async function carryOut(given: Omit<Work, 'stops'>): Promise<void> {
  const work: Work = { ...given, stops: { count: 0 } };
  const { api, stack, update, signal } = work;
  const isPreparing = update.state === 'preparing';
  let deadline = isPreparing ? update.deadline : api.clock.wall() + update.request.waitTimeoutMs;
  // The time of a trial, also that of an earlier master, is not part of the wait. Only a window has a fixed end.
  const extendDeadline = (): void => {
    if (update.request.try && !update.isScheduled) deadline = api.clock.wall() + update.request.waitTimeoutMs;
  };
  extendDeadline();
  const giveUp = (why: string): Promise<void> => {
    if (isPreparing) return end(work, 'skipped', why);
    if (update.state === 'reverting')
      return end(work, 'paused', `the rollback failed: ${why}; before that, ${update.reason}`);
    return propose(work, { action: 'fail', reason: fitted(`the backup of the new version's data failed: ${why}`) });
  };
  let lastObstacle: string | undefined;
  const attempt = (): Promise<string | undefined> =>
    isPreparing
      ? prepareAndDeploy(work, extendDeadline, lastObstacle)
      : update.state === 'reverting'
        ? rollBack(work)
        : backUpNewData(work);
  for (let failures = 0, pauseMs = 0; isDue(work); await delay(pauseMs, undefined, { signal })) {
    let obstacle = isPreparing ? whyWaiting(api, stack) : undefined;
    pauseMs = obstacle === undefined ? RETRY_MS : POLL_MS;
    const stopsBefore = work.stops.count;
    try {
      obstacle ??= await attempt();
    } catch (cause) {
      signal.throwIfAborted();
      const { code, message, hint } = toTaskOrgError(cause);
      const why = [message, hint].filter(Boolean).join('; ');
      api.log.warn({ stack, code }, 'a step of an update failed');
      // An attempt that has not stopped the stack has cost no downtime, so it may be repeated any number of times.
      const mayRepeat = isPreparing && work.stops.count === stopsBefore && code !== 'invalid_input' && isDue(work);
      obstacle = mayRepeat ? (code === 'busy' ? message : whyWaiting(api, stack)) : undefined;
      if (obstacle === undefined) {
        if (mayRepeat && (await postpone(work, why, true))) return;
        if (++failures >= UPDATE_LIMITS.attempts && isDue(work)) return await giveUp(why);
        continue;
      }
      // Two updates that have kept each other out must not try again at the same moment.
      pauseMs = POLL_MS + (api.random.bytes(1)[0] ?? 0) * 10;
    }
    if (obstacle === undefined) return;
    lastObstacle = obstacle;
    if (api.clock.wall() > deadline && isDue(work))
      return void ((await postpone(work, obstacle)) || (await giveUp(obstacle)));
    if (isPreparing) await report(work, `waiting, as ${obstacle}`);
  }
}
