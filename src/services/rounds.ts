import type { MonoMs } from '../model/ids.ts';
import type { Clock } from '../ports/clock.ts';

/**
 * Runs `round` repeatedly, with `pauseMs` before each run, or `retryMs` after a failure. `stop` aborts `signal` and waits for the
 * current run, whose failure is not reported.
 */
export function startRounds(
  { clock, pauseMs, retryMs = pauseMs }: { readonly clock: Clock; readonly pauseMs: number; readonly retryMs?: number },
  round: () => Promise<void>,
  onError: (error: unknown) => void,
): { readonly signal: AbortSignal; stop(): Promise<void> } {
  const closing = new AbortController();
  const { signal } = closing;
  let running = Promise.resolve();
  const schedule = (ms: number) => clock.at((clock.mono() + ms) as MonoMs, () => void (running = run()));
  let cancelTimer = schedule(pauseMs);

  async function run(): Promise<void> {
    let nextMs = pauseMs;
    await round().catch((error: unknown) => {
      nextMs = retryMs;
      if (!signal.aborted) onError(error);
    });
    if (!signal.aborted) cancelTimer = schedule(nextMs);
  }

  return {
    signal,
    stop: async () => {
      closing.abort();
      cancelTimer();
      await running;
    },
  };
}
