import { expect, it, onTestFinished, vi } from 'vitest';
import { withRestoreProgress } from '#features/data/backup-files/progress.ts';

it('reports each new step, outlasts a failed question, and stops asking with the restore', async () => {
  vi.useFakeTimers();
  onTestFinished(() => void vi.useRealTimers());
  const answers = ['fetching', 'fetching', undefined, '', 'writing'];
  const read = async () => ({ progress: answers.shift() ?? (await Promise.reject<string>(new Error('no route'))) });
  const shown: string[] = [];
  const restore = Promise.withResolvers<string>();
  const done = withRestoreProgress(restore.promise, read, (text) => shown.push(text));
  while (answers.length > 0) await vi.advanceTimersToNextTimerAsync();
  restore.resolve('done');
  expect(await done).toBe('done');
  expect(shown).toEqual(['fetching', 'writing']);
  expect(vi.getTimerCount()).toBe(0);
});
