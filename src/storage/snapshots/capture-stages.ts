import { TaskOrgError } from '#model/errors.ts';
import type { MeetingAnswer, MeetingStep } from '#model/instants.ts';
import type { Capture, CaptureRequest } from '#ports/data-trees.ts';
import { type Flag, raise, setAnswer } from './flag.ts';
import { Pause } from './pause.ts';

// The main thread's side of one capture: it does what each stage asks, and then requests the next.

/** What the capture asks the main thread to do before its next step. */
export type Stage =
  | { readonly ask: 'pause' }
  | { readonly ask: 'resume' }
  | { readonly ask: 'meet'; readonly step: MeetingStep; readonly needsRepeat: boolean }
  | { readonly ask: 'nothing'; readonly captured: Omit<Capture, 'pauseMs'> };

/**
 * Orders the captures that share a thread for a common instant. They take turns, except while they keep in step, so that the
 * reading of one never prolongs the pause of another.
 */
export class ThreadLock {
  #last: Promise<void> = Promise.resolve();

  /** Resolves with the function that releases the lock. */
  async take(): Promise<() => void> {
    const { promise, resolve } = Promise.withResolvers<void>();
    const before = this.#last;
    this.#last = promise;
    await before;
    return resolve;
  }
}

export async function followStages(
  stages: AsyncIterable<Stage>,
  { freeze, meeting }: Pick<CaptureRequest, 'freeze' | 'meeting'>,
  flag: Flag,
  lock?: ThreadLock,
): Promise<Capture> {
  let pause: Pause | undefined;
  let pauseMs = 0;
  let overlap: Promise<MeetingAnswer> | undefined;
  let release = await lock?.take();
  try {
    for await (const stage of stages) {
      if (stage.ask === 'nothing') return { ...stage.captured, pauseMs };
      if (stage.ask === 'meet') {
        release?.();
        const answer = (await meeting?.reach(stage.step, stage.needsRepeat)) ?? 'alone';
        release = answer === 'alone' ? await lock?.take() : undefined;
        setAnswer(flag, answer);
      } else if (stage.ask === 'pause' && freeze !== undefined) {
        pause = new Pause(freeze);
        await pause.begin(() => raise(flag, 'pauseOver'));
        // The worker gets its request first, or the thread could be busy with a member that the answer releases.
        overlap = meeting && new Promise((resolve) => setImmediate(resolve)).then(() => meeting.reach('paused'));
      } else {
        const isShared = await pause?.end(overlap);
        if (!isShared) release ??= await lock?.take();
        setAnswer(flag, isShared ? 'proceed' : 'alone');
        pauseMs = Math.max(pauseMs, pause?.lastedMs ?? 0);
      }
    }
    throw new TaskOrgError('internal', 'a capture ended without a snapshot', { retryable: true });
  } finally {
    release?.();
    await pause?.end();
  }
}
