import { retry } from '#driver/retry.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { MeetingAnswer } from '#model/instants.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { CaptureRequest } from '#ports/data-trees.ts';

/** Resuming is retried, because a replica that stays paused is worse than a lost backup. */
const RESUME_TRIES = 3;
/** The wait for other members ends after this share of the longest pause, so that the capture still succeeds on its own. */
const OVERLAP_SHARE = 0.75;

/** One pause of a capture. The main thread times it, so it ends even if the worker does not respond. */
export class Pause {
  readonly #freeze: NonNullable<CaptureRequest['freeze']>;
  #paused: Promise<void> | undefined;
  #resumed: Promise<void> | undefined;
  #timer: NodeJS.Timeout | undefined;
  #began = 0;
  /** Includes the calls that paused and resumed the replica. */
  lastedMs = 0;

  constructor(freeze: NonNullable<CaptureRequest['freeze']>) {
    this.#freeze = freeze;
  }

  /** `over` is called if the pause is ended by force. */
  async begin(over: () => void): Promise<void> {
    this.#began = performance.now();
    this.#timer = setTimeout(() => {
      over();
      // `end` reports any error.
      this.#resume().catch(() => undefined);
    }, this.#freeze.maxMs);
    this.#paused = this.#freeze.pause();
    await this.#paused;
  }

  /**
   * Resumes the replica unless that has been done already. It first waits for `overlap`, the news that the other members of a common
   * instant are paused too. False if that news did not come during the pause.
   */
  async end(overlap?: Promise<MeetingAnswer>): Promise<boolean> {
    const leftMs = Math.max(0, this.#began + OVERLAP_SHARE * this.#freeze.maxMs - performance.now());
    const answer = overlap && (await unlessAborted(overlap, AbortSignal.timeout(Math.ceil(leftMs))).catch(() => {}));
    const isShared = answer === 'proceed' && this.#resumed === undefined;
    if (this.#paused !== undefined) await this.#resume();
    return isShared;
  }

  #resume(): Promise<void> {
    clearTimeout(this.#timer);
    this.#resumed ??= this.#resumeNow();
    return this.#resumed;
  }

  async #resumeNow(): Promise<void> {
    // Otherwise a pause still in progress could take effect after the resume.
    await this.#paused?.catch(() => undefined);
    await retry(async () => this.#freeze.resume(), { attempts: RESUME_TRIES }).catch((cause: unknown) => {
      throw new TaskOrgError('runtime_failed', 'the replica could not be resumed after its data was read', {
        hint: 'unpause its container by hand, or restart the task',
        cause,
      });
    });
    this.lastedMs = performance.now() - this.#began;
  }
}
