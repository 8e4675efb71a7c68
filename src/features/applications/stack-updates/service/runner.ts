import { setTimeout as delay } from 'node:timers/promises';
import { serialQueue } from '#driver/serial-queue.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { fitted, UPDATE_LIMITS } from '../model.ts';
import { backUpNewData, end, prepare, propose, report, rollBack, type Work, isCurrent } from './steps.ts';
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
export async function carryOut(work: Work): Promise<void> {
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
    try {
      obstacle ??= await attempt();
    } catch (cause) {
      signal.throwIfAborted();
      const { message, hint } = toTaskOrgError(cause);
      api.log.warn({ stack, error: message }, 'a step of an update failed');
      // The attempts are limited, because each attempt may stop the stack.
      if (++failures >= UPDATE_LIMITS.attempts && isDue())
        return await giveUp([message, hint].filter(Boolean).join('; '));
      continue;
    }
    if (obstacle === undefined) return;
    lastObstacle = obstacle;
    if (api.clock.wall() > deadline && isDue()) {
      // The follower of a repository begins the update again once the stack is free.
      const postpones = isPreparing && update.edit?.commit;
      return await (postpones ? propose(work, { action: 'postpone', reason: fitted(obstacle) }) : giveUp(obstacle));
    }
    if (isPreparing) await report(work, `waiting, as ${obstacle}`);
  }
}
