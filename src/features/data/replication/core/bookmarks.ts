import { isMember, sendFlush } from './links.ts';
import { type CopyReport, type ExtentMark, firstPeriodOf, isCovered } from './messages.ts';
import type { Link, Step } from './primary-state.ts';

// Lets an interrupted resync continue where it was. The copy stores the bookmark with a flush. ../README.md has the safety argument.

/** Returns those of the marked extents that the copy's bookmark leaves to be compared. */
export function resumeResync(
  { state, now }: Step,
  link: Link,
  { bookmark: found }: CopyReport,
  marks: readonly ExtentMark[],
): Set<number> {
  const period = found?.period ?? 0;
  // A primary that was rolled back may lack writes that precede the bookmark's period.
  const isReached = period <= state.openedIn || period >= firstPeriodOf(state.term);
  const bookmark = isReached && state.recovery === 'done' ? found : undefined;
  const left = new Set(marks.filter((mark) => !isCovered(bookmark, mark)).map(([extent]) => extent));
  const skipped = new Set(marks.map(([extent]) => extent)).size - left.size;
  link.resync = { bookmark, dueAt: now + state.config.bookmarkMs, skipped };
  return left;
}

/** Call after an answer, when every piece that differed so far has been sent. */
export function moveBookmark(step: Step, link: Link): void {
  const { state, now } = step;
  const { scan, resync } = link;
  if (scan?.kind !== 'resync' || resync === undefined || now < resync.dueAt) return;
  // Only a checkpoint of this term is known to follow the copy's own.
  if (!state.isOpen || isMember(state, link.node)) return;
  const perExtent = state.config.extentBytes / state.config.pieceBytes;
  const unasked = scan.extents[Math.floor(scan.asked / perExtent)] ?? Number.POSITIVE_INFINITY;
  const extent = Math.min(unasked, Math.floor(Math.min(...scan.inFlight.keys()) / perExtent));
  if (!Number.isFinite(extent) || extent <= (resync.bookmark?.extent ?? 0)) return;
  resync.bookmark = { extent, period: state.checkpoint };
  resync.dueAt = now + state.config.bookmarkMs;
  sendFlush(step, link);
}
