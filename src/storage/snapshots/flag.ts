import { TaskOrgError } from '#model/errors.ts';
import { MEETING_ANSWERS, type MeetingAnswer } from '#model/instants.ts';

/** Tells a worker whether chunks are still being downloaded. */
export type DownloadFlag = Int32Array<SharedArrayBuffer>;
const DOWNLOAD = { yes: 0, over: 1 } as const;
export const newDownloadFlag = (): DownloadFlag => new Int32Array(new SharedArrayBuffer(4));
export function endDownload(downloadFlag: DownloadFlag): void {
  Atomics.store(downloadFlag, 0, DOWNLOAD.over);
  Atomics.notify(downloadFlag, 0);
}
/** Blocks this thread for at most `ms`. False once the download has ended. */
export const awaitDownload = (downloadFlag: DownloadFlag, ms: number): boolean =>
  Atomics.wait(downloadFlag, 0, DOWNLOAD.yes, ms) === 'timed-out';

/**
 * Tells a worker in the middle of synchronous work to stop. In its second element, the worker shows that it makes progress. The third
 * has the answer to a capture's last `meet` stage.
 */
export type Flag = Int32Array<SharedArrayBuffer>;
const FLAG = { running: 0, aborted: 1, pauseOver: 2 } as const;
export const newFlag = (): Flag => new Int32Array(new SharedArrayBuffer(12));
export const setAnswer = (flag: Flag, answer: MeetingAnswer): void =>
  void Atomics.store(flag, 2, MEETING_ANSWERS.indexOf(answer));
export const answerIn = (flag: Flag): MeetingAnswer => MEETING_ANSWERS[Atomics.load(flag, 2)] ?? 'alone';
/** Whether a guard has been called since the last time that this was asked. */
export const hasAdvanced = (flag: Flag): boolean => Atomics.exchange(flag, 1, 0) === 1;
export function raise(flag: Flag, why: 'aborted' | 'pauseOver'): void {
  Atomics.compareExchange(flag, 0, FLAG.running, FLAG[why]);
  // A paced guard may be waiting.
  Atomics.notify(flag, 0);
}

/** A guard is called between small steps of work, and throws once the flag is raised. */
export function guardOf(flag: Flag): () => void {
  return () => {
    flag[1] = 1;
    const why = Atomics.load(flag, 0);
    if (why === FLAG.running) return;
    if (why === FLAG.aborted)
      throw new TaskOrgError('aborted', 'the data operation was cancelled', { retryable: true });
    throw new TaskOrgError('busy', 'too much changed to be read within the longest pause', { retryable: true });
  };
}

/** A guard that is told the bytes of each step, and blocks its thread to keep them under the rate. */
export function pacedGuardOf(flag: Flag, bytesPerSecond = Number.POSITIVE_INFINITY): (bytes: number) => void {
  const guard = guardOf(flag);
  const SHORTEST_WAIT_MS = 20;
  let dueAt = 0;
  return (bytes) => {
    guard();
    const now = performance.now();
    dueAt = Math.max(dueAt, now - SHORTEST_WAIT_MS) + (1000 * bytes) / bytesPerSecond;
    if (dueAt - now > SHORTEST_WAIT_MS) Atomics.wait(flag, 0, FLAG.running, dueAt - now);
  };
}
