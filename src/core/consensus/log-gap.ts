import type { MonoMs } from '../../model/ids.ts';
import { type Core, NEVER } from './core.ts';

/** A gap is given this long to close by itself (messages overtake each other; a direct append may be on its way). */
const FETCH_PATIENCE_MS = 150;

export const follows = (c: Core): boolean => c.role === 'learner' || (c.asLearner && c.role !== 'leader');

/** Somebody's commit index is ahead of what this learner holds. */
export function noteGap(c: Core, commit: number): void {
  if (commit > c.knownCommit) c.knownCommit = commit;
  if (follows(c) && c.knownCommit > c.commit && c.fetchAt === NEVER) c.fetchAt = (c.now + FETCH_PATIENCE_MS) as MonoMs;
}
