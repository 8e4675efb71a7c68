import { pollUntil } from '#driver/retry.ts';

/**
 * Asks again and again until the answer is something: for other people's programs, which offer nothing to wait on.
 * An error counts as "not yet", unless `isFinal` says otherwise. Throws with `what` and the last error after `timeoutMs`.
 */
export async function until<T>(
  what: string,
  timeoutMs: number,
  ask: () => Promise<T | undefined | false> | T | undefined | false,
  everyMs = 50,
  isFinal: (error: unknown) => boolean = () => false,
): Promise<T> {
  let last: unknown;
  const askOnce = async () => {
    try {
      const answer = await ask();
      last = undefined;
      return answer;
    } catch (error) {
      if (isFinal(error)) throw error;
      last = error;
      return undefined;
    }
  };
  const answer = await pollUntil<T>(askOnce, { everyMs, timeoutMs });
  if (answer !== undefined) return answer;
  throw new Error(`not within ${timeoutMs} ms: ${what}${last instanceof Error ? ` (${last.message})` : ''}`);
}
