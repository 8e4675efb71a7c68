import { setImmediate as yieldToEvents } from 'node:timers/promises';

const SLICE_MS = 20;

/** Returns a function to await in each round of a long loop. It lets the event loop run once the loop has had its time slice. */
export function pacer(): () => Promise<void> {
  let since = performance.now();
  return async () => {
    if (performance.now() - since < SLICE_MS) return;
    await yieldToEvents();
    since = performance.now();
  };
}
