import type { OnProgress } from '#model/progress.ts';
import type { RestoreProgress } from './schemas.ts';

const POLL_MS = 1000;

/** Waits for a restore without a restart, and reports each change of its progress. A quick one reports nothing. */
export async function withRestoreProgress<T>(
  restore: Promise<T>,
  read: (signal: AbortSignal) => Promise<RestoreProgress>,
  onProgress: OnProgress,
): Promise<T> {
  const ended = new AbortController();
  let shown = '';
  let timer = setTimeout(poll, POLL_MS);
  async function poll(): Promise<void> {
    // The peer may run a release without this route. Any other failure shows in the restore itself.
    const { progress } = await read(ended.signal).catch(() => ({ progress: '' }));
    if (ended.signal.aborted) return;
    if (progress !== '' && progress !== shown) onProgress((shown = progress));
    timer = setTimeout(poll, POLL_MS);
  }
  return await restore.finally(() => {
    ended.abort();
    clearTimeout(timer);
  });
}
