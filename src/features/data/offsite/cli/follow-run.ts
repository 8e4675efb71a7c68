import { setTimeout as delay } from 'node:timers/promises';
import type { ApiClient } from '#client/api-client.ts';
import { NO_MASTER_CODES, TaskOrgError } from '#model/errors.ts';
import { Poll } from '#terminal/poll.ts';
import type { ProgressReporter } from '#terminal/progress.ts';
import type { RunResult } from '../model.ts';
import type { RunProgress, TargetView } from '../schemas.ts';
import { targetPath } from './targets.ts';

const MIN_POLL_MS = 25;
const POLL_MS = 250;
/** Long enough for the peer to restart, or to catch up with the master. */
const UNSEEN_MS = 60_000;
const PASSING: readonly string[] = [...NO_MASTER_CODES, 'unreachable', 'timeout', 'busy', 'rate_limited'];

export interface EndedRun {
  readonly target: TargetView;
  readonly result: RunResult;
}

const describeStep = ({ step, retrying }: RunProgress): string => (retrying ? `retrying: ${retrying}` : step);

/** Waits for a run, on whichever machines it takes. Throws if it fails. */
export async function followRun(
  client: ApiClient,
  name: string,
  id: number,
  progress: ProgressReporter,
): Promise<EndedRun> {
  const startedAt = performance.now();
  // The end of a short run is noticed soon, and a long one costs the peer few requests.
  const pause = (): Promise<void> => delay(Math.min(POLL_MS, MIN_POLL_MS + (performance.now() - startedAt) / 50));
  for (const poll = new Poll(POLL_MS, UNSEEN_MS); !poll.isOverdue; await pause()) {
    const target = await client.get<TargetView>(targetPath(name)).catch((error: unknown) => {
      if (!(error instanceof TaskOrgError && PASSING.includes(error.code))) throw error;
    });
    if (target === undefined) continue;
    const result = target.results.find((one) => one.id === id);
    if (result?.error) {
      const { message, hint } = result.error;
      throw new TaskOrgError('refused', message, hint === undefined ? {} : { hint });
    }
    if (result !== undefined) return { target, result };
    const [current] = target.runs;
    if (current === undefined || !target.runs.some((run) => run.id === id)) continue;
    poll.restart();
    const machine = current.nodeName ?? current.node;
    const step =
      current.id !== id
        ? `Waiting for an earlier ${current.kind} run`
        : machine === undefined
          ? 'Waiting for a machine'
          : current.progress && `${machine}: ${describeStep(current.progress)}`;
    if (step !== undefined && poll.isNew(step)) progress.step(step);
    if (current.progress) progress.moved(current.progress.bytes);
  }
  throw new TaskOrgError('timeout', `the peer has not reported on the run for ${UNSEEN_MS / 1000} s`, {
    hint: 'the run may continue; task-org offsite ls shows it',
  });
}
