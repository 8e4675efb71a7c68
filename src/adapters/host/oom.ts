import { OOM_SCORE } from '../../model/oom-score.ts';
import { readNumber, writeText } from './sysfs.ts';

// Children inherit the score. That protects the guard and the helper processes, and obliges whoever starts a task to set its own.

const fileOf = (pid: number | 'self'): string => `/proc/${pid}/oom_score_adj`;

export const readOomScore = (pid: number | 'self'): number | undefined => readNumber(fileOf(pid));

/**
 * Raising is always allowed; lowering needs CAP_SYS_RESOURCE. Call it from the peer, not in the task: a value that is set with that
 * capability also becomes the lowest that the task may give itself.
 */
export const setOomScore = (pid: number | 'self', score: number): boolean => writeText(fileOf(pid), String(score));

/** Keeps a lower score that the administrator has set. */
export function protectFromOomKiller(): void {
  if ((readOomScore('self') ?? 0) > OOM_SCORE.peer) setOomScore('self', OOM_SCORE.peer);
}
