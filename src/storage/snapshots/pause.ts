import { TaskOrgError } from '../../model/errors.ts';
import type { CaptureRequest } from '../../ports/data-trees.ts';

/** Tries to resume before it is given up; a copy that stays paused is worse than any lost backup. */
const RESUME_TRIES = 3;

/** One pause of a capture, kept by the agent's thread: it ends in time even if the worker does not answer. */
export class Pause {
  readonly #freeze: NonNullable<CaptureRequest['freeze']>;
  #paused: Promise<void> | undefined;
  #resumed: Promise<void> | undefined;
  #timer: NodeJS.Timeout | undefined;
  #began = 0;
  /** How long the copy stood still, with the calls that stopped and started it. */
  lastedMs = 0;

  constructor(freeze: NonNullable<CaptureRequest['freeze']>) {
    this.#freeze = freeze;
  }

  /** `over` is called when the pause ends by force. */
  async begin(over: () => void): Promise<void> {
    this.#began = performance.now();
    this.#timer = setTimeout(() => {
      over();
      // Whoever waits for the end of the pause meets the error, if there is one.
      this.#resume().catch(() => undefined);
    }, this.#freeze.maxMs);
    this.#paused = this.#freeze.pause();
    await this.#paused;
  }

  /** Resumes if it was paused and is not resumed yet. */
  async end(): Promise<void> {
    if (this.#paused !== undefined) await this.#resume();
  }

  #resume(): Promise<void> {
    clearTimeout(this.#timer);
    this.#resumed ??= this.#resumeNow();
    return this.#resumed;
  }

  async #resumeNow(): Promise<void> {
    // A pause that is still under way would come after a resume.
    await this.#paused?.catch(() => undefined);
    for (let tries = 1; ; tries++) {
      try {
        await this.#freeze.resume();
        this.lastedMs = performance.now() - this.#began;
        return;
      } catch (cause) {
        if (tries < RESUME_TRIES) continue;
        throw new TaskOrgError('runtime_failed', 'the replica could not be resumed after its data was read', {
          hint: 'unpause its container by hand, or restart the task',
          cause,
        });
      }
    }
  }
}
