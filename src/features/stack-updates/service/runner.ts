import { setTimeout as delay } from 'node:timers/promises';
import { toTaskOrgError } from '../../../model/errors.ts';
import { activeUpdates, UPDATE_LIMITS } from '../model.ts';
import { end, prepare, report, rollBack, type Work, whyBusy } from './steps.ts';

const POLL_MS = 500;
const RETRY_MS = 5_000;

/** Stacks with one schedule are pulled and stopped one after another. */
let lastInLine: Promise<unknown> = Promise.resolve();

function inTurn(work: Work): Promise<string | undefined> {
  if (!work.update.isScheduled) return prepare(work);
  const done = lastInLine.then(() =>
    work.api.clock.wall() > work.update.deadline ? 'other stacks took the time' : prepare(work),
  );
  lastInLine = done.catch(() => {});
  return done;
}

/** Carries out the state `preparing` or `reverting`, until the update has left it or this peer is no longer the master. */
export async function carryOut(work: Work): Promise<void> {
  const { api, stack, update, signal } = work;
  const { peer } = api.driver;
  const isPreparing = update.state === 'preparing';
  const deadline = isPreparing ? update.deadline : api.clock.wall() + update.request.waitTimeoutMs;
  const isDue = (): boolean => {
    const now = activeUpdates.get(peer.state(), stack);
    return (
      peer.leader() === peer.self &&
      now?.id === update.id &&
      now.state === update.state &&
      now.attempt === update.attempt
    );
  };
  const giveUp = (why: string): Promise<void> =>
    isPreparing
      ? end(work, 'skipped', why)
      : end(work, 'paused', `the rollback failed: ${why}; before that, ${update.reason}`);
  for (let failures = 0, pauseMs = 0; isDue(); await delay(pauseMs, undefined, { signal })) {
    let obstacle = isPreparing ? whyBusy(api, stack) : undefined;
    pauseMs = obstacle === undefined ? RETRY_MS : POLL_MS;
    try {
      obstacle ??= await (isPreparing ? inTurn(work) : rollBack(work));
    } catch (cause) {
      signal.throwIfAborted();
      const { message, hint } = toTaskOrgError(cause);
      api.log.warn({ stack, error: message }, 'a step of an update failed');
      // Each attempt may stop the stack.
      if (++failures >= UPDATE_LIMITS.attempts && isDue())
        return await giveUp([message, hint].filter(Boolean).join('; '));
      continue;
    }
    if (obstacle === undefined) return;
    if (api.clock.wall() > deadline && isDue()) return await giveUp(obstacle);
    if (isPreparing) await report(work, `waiting, as ${obstacle}`);
  }
}
