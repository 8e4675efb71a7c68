import { setTimeout as delay } from 'node:timers/promises';
import { serialQueue } from '#driver/serial-queue.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { fitted, UPDATE_LIMITS } from '../model.ts';
import { backUpNewData, end, postpone, prepare, propose, report, rollBack, type Work, isCurrent } from './steps.ts';
import { whyWaiting } from './waiting.ts';

const POLL_MS = 500;
const RETRY_MS = 5_000;

/** Scheduled updates take turns, so that stacks with the same schedule are not all pulled and stopped at once. */
const scheduled = serialQueue();

function inTurn(work: Work, lastObstacle = 'its window has passed'): Promise<string | undefined> {
  if (!work.update.isScheduled) return prepare(work);
  const isLate = (): boolean => work.api.clock.wall() > work.update.deadline;
  if (isLate()) return Promise.resolve(lastObstacle);
  return scheduled(async () => (isLate() ? 'other stacks took the time' : await prepare(work)));
}

/** Carries out `preparing`, `reverting` or the backup in `starting`. Retries while the step is due and this peer is the master. */
export async function carryOut(given: Omit<Work, 'stops'>): Promise<void> {
  const work: Work = { ...given, stops: { count: 0 } };
  const { api, stack, update, signal } = work;
  const { peer } = api.driver;
  const isPreparing = update.state === 'preparing';
  const deadline = isPreparing ? update.deadline : api.clock.wall() + update.request.waitTimeoutMs;
  const isDue = (): boolean => peer.leader() === peer.self && isCurrent(work);
  const giveUp = (why: string): Promise<void> => {
    if (isPreparing) return end(work, 'skipped', why);
    if (update.state === 'reverting')
      return end(work, 'paused', `the rollback failed: ${why}; before that, ${update.reason}`);
    return propose(work, { action: 'fail', reason: fitted(`the backup of the new version's data failed: ${why}`) });
  };
  let lastObstacle: string | undefined;
  const attempt = (): Promise<string | undefined> =>
    isPreparing ? inTurn(work, lastObstacle) : update.state === 'reverting' ? rollBack(work) : backUpNewData(work);
  for (let failures = 0, pauseMs = 0; isDue(); await delay(pauseMs, undefined, { signal })) {
    let obstacle = isPreparing ? whyWaiting(api, stack) : undefined;
    pauseMs = obstacle === undefined ? RETRY_MS : POLL_MS;
    const stopsBefore = work.stops.count;
    try {
      obstacle ??= await attempt();
    } catch (cause) {
      signal.throwIfAborted();
      const { code, message, hint } = toTaskOrgError(cause);
      const why = [message, hint].filter(Boolean).join('; ');
      api.log.warn({ stack, error: message }, 'a step of an update failed');
      // An attempt that has not stopped the stack has cost no downtime, so it may be repeated any number of times.
      const mayRepeat = isPreparing && work.stops.count === stopsBefore && code !== 'invalid_input' && isDue();
      obstacle = mayRepeat ? (code === 'busy' ? message : whyWaiting(api, stack)) : undefined;
      if (obstacle === undefined) {
        if (mayRepeat && (await postpone(work, why, true))) return;
        if (++failures >= UPDATE_LIMITS.attempts && isDue()) return await giveUp(why);
        continue;
      }
      // Two updates that have kept each other out must not try again at the same moment.
      pauseMs = POLL_MS + (api.random.bytes(1)[0] ?? 0) * 10;
    }
    if (obstacle === undefined) return;
    lastObstacle = obstacle;
    if (api.clock.wall() > deadline && isDue())
      return void ((await postpone(work, obstacle)) || (await giveUp(obstacle)));
    if (isPreparing) await report(work, `waiting, as ${obstacle}`);
  }
}
