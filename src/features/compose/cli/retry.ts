import { setTimeout as delay } from 'node:timers/promises';
import { TaskOrgError } from '../../../model/errors.ts';
import { note } from '../../../terminal/output.ts';

const MASTER_WAIT_MS = 30_000;
const PAUSE_MS = 250;
const NO_MASTER = ['no_master', 'not_master', 'no_quorum', 'timeout', 'busy'];

/** Repeats a request while the cluster has no master. A failed attempt may have been applied, so it must be safe to repeat. */
export async function whileNoMaster<T>(request: () => Promise<T>, waitMs = MASTER_WAIT_MS): Promise<T> {
  for (let deadline: number | undefined; ; await delay(PAUSE_MS))
    try {
      return await request();
    } catch (error) {
      if (!(error instanceof TaskOrgError) || !NO_MASTER.includes(error.code)) throw error;
      if (deadline === undefined) note(`${error.message}; trying again for up to ${waitMs / 1000} s`);
      deadline ??= performance.now() + waitMs;
      if (performance.now() > deadline) throw error;
    }
}
