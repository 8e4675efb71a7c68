import { assertNever } from '#model/ids.ts';
import {
  type Bookmark,
  type ExtentMark,
  type FromCopy,
  type Geometry,
  type Period,
  marksSince,
  type ToCopy,
  type Write,
} from './messages.ts';

// One copy of a volume on one disk, for one connection: applies a primary's messages in order. ../README.md has the safety argument.

export interface CopyHeader {
  /** Primaries of earlier terms are refused. */
  readonly term: number;
  /** The latest period in which it was flushed with everything that the primary had. */
  readonly period: Period;
  /** It differs from its primary only in extents that either has marked with this period or later. 0: it was never complete. */
  readonly checkpoint: Period;
  /** Every member has reached this period. It is saved only along with the other fields. */
  readonly confirmed: Period;
  /** Of a resync that has not ended. */
  readonly bookmark?: Bookmark | undefined;
}

/** During sequential writes, the next `extents` are marked in the background once fewer than half of them are. */
const MARK_AHEAD = { extents: 4, afterExtents: 0.5 };

export const EMPTY_HEADER: CopyHeader = { term: 0, period: 0, checkpoint: 0, confirmed: 0 };
/** Of the copy that a new volume begins with: all zeros, and complete. */
export const FIRST_HEADER: CopyHeader = { term: 0, period: 1, checkpoint: 1, confirmed: 0 };

/** A member's copy fails this only if its disk was replaced or rolled back. */
export const isPromotable = (header: CopyHeader, recordedCheckpoint: Period): boolean =>
  header.checkpoint > 0 && header.period >= recordedCheckpoint;

export interface CopyState {
  readonly geometry: Geometry;
  /** As on disk. */
  header: CopyHeader;
  /** As on disk. */
  readonly marks: Map<number, Period>;
  /** It was not closed cleanly, so a disk that ignores flushes may have lost its last writes. */
  readonly hasCrashed: boolean;
  /** The latest that it has been told. */
  confirmed: Period;
  /** The first is being applied. The sender's window bounds the rest. */
  readonly queue: ToCopy[];
  /** What the first message waits for. */
  awaits: 'marks' | 'disk' | undefined;
  /** Marks are being saved. Saves never overlap, so a retried one cannot lower a mark. */
  isMarking: boolean;
  /** The latest run of large writes that are close to each other. */
  run: { readonly end: number; readonly bytes: number };
  /** The header to save with the next sync, and the flushes that it answers. */
  next: { header: CopyHeader; flushes: number } | undefined;
  syncing: { readonly header: CopyHeader; readonly flushes: number } | undefined;
}

export type CopyEvent =
  | { readonly type: 'message'; readonly message: ToCopy }
  | { readonly type: 'marks-saved'; readonly marks: readonly ExtentMark[] }
  | { readonly type: 'written' }
  | { readonly type: 'synced' };

/** A disk operation that fails is retried, or ends the connection. It is never reported as done. */
export type CopyEffect =
  /** Make them durable, then post `marks-saved`. */
  | { readonly type: 'save-marks'; readonly marks: readonly ExtentMark[] }
  /** Post `written` once a read would see it. */
  | { readonly type: 'write'; readonly write: Write & { readonly period: Period } }
  /** Make all writes so far durable, then the header if there is one, then post `synced`. */
  | { readonly type: 'sync'; readonly header: CopyHeader | undefined }
  /** Read the piece now, and reply with its digest or its data. */
  | { readonly type: 'reply-digest' | 'reply-data'; readonly piece: number }
  | { readonly type: 'reply'; readonly message: FromCopy }
  /** The primary is of an earlier term. End the connection. */
  | { readonly type: 'refuse' }
  | { readonly type: 'set-aside' };

export const createCopy = (
  geometry: Geometry,
  header: CopyHeader,
  marks: Map<number, Period>,
  hasCrashed: boolean,
): CopyState => ({
  geometry,
  header,
  marks,
  hasCrashed,
  confirmed: header.confirmed,
  queue: [],
  awaits: undefined,
  isMarking: false,
  run: { end: 0, bytes: 0 },
  next: undefined,
  syncing: undefined,
});

export function stepCopy(state: CopyState, event: CopyEvent): CopyEffect[] {
  const effects: CopyEffect[] = [];
  switch (event.type) {
    case 'message':
      state.queue.push(event.message);
      break;
    case 'marks-saved':
      for (const [extent, period] of event.marks) state.marks.set(extent, period);
      state.isMarking = false;
      if (state.awaits === 'marks') state.awaits = undefined;
      break;
    case 'written':
      state.queue.shift();
      state.awaits = undefined;
      break;
    case 'synced':
      onSynced(state, effects);
      break;
    default:
      assertNever(event, 'copy event');
  }
  for (let message = state.queue[0]; message !== undefined && state.awaits === undefined; message = state.queue[0])
    if (apply(state, message, effects)) state.queue.shift();
    else state.awaits ??= 'disk';
  if (state.next !== undefined && state.syncing === undefined) {
    const { header } = state.next;
    state.syncing = state.next;
    state.next = undefined;
    effects.push({ type: 'sync', header: header === state.header ? undefined : header });
  }
  return effects;
}

function onSynced(state: CopyState, effects: CopyEffect[]): void {
  if (state.syncing === undefined) return;
  const { header, flushes } = state.syncing;
  state.syncing = undefined;
  state.header = header;
  if (flushes > 0) effects.push({ type: 'reply', message: { type: 'flushed', count: flushes } });
  if (state.queue[0]?.type === 'hello') state.awaits = undefined;
}

/** False if the message must wait for the disk. */
function apply(state: CopyState, message: ToCopy, effects: CopyEffect[]): boolean {
  switch (message.type) {
    case 'hello':
      return greet(state, message, effects);
    case 'marks':
      return hasMarks(state, message.marks, effects);
    case 'write':
      // The mark is durable first: an unflushed write may reach the disk at any time.
      if (!hasMarks(state, marksOf(state, message), effects)) return false;
      markAhead(state, message, effects);
      effects.push({ type: 'write', write: message });
      return false;
    case 'flush':
      state.confirmed = Math.max(state.confirmed, message.confirmed);
      requestSync(state, message, message.bookmark).flushes++;
      return true;
    case 'set-aside':
      effects.push(message);
      return false;
    case 'digest':
    case 'read':
      effects.push({ type: message.type === 'digest' ? 'reply-digest' : 'reply-data', piece: message.piece });
      return true;
    default:
      return assertNever(message, 'message to a copy');
  }
}

function greet(
  state: CopyState,
  { term, recoversFrom }: Extract<ToCopy, { type: 'hello' }>,
  effects: CopyEffect[],
): boolean {
  const { header, marks } = state;
  if (term < header.term) effects.push({ type: 'refuse' });
  else if (term > header.term) requestSync(state, { term }, header.bookmark);
  else {
    const { period, checkpoint, confirmed, bookmark } = header;
    const changed = marksSince(marks, Math.min(checkpoint, recoversFrom ?? checkpoint));
    const isSurvivor = recoversFrom !== undefined && !state.hasCrashed;
    const additions = { bookmark, ...(isSurvivor && { isSurvivor }) };
    effects.push({ type: 'reply', message: { type: 'state', period, checkpoint, confirmed, changed, ...additions } });
  }
  return term === header.term;
}

function requestSync(
  state: CopyState,
  atLeast: Partial<CopyHeader>,
  bookmark: Bookmark | undefined,
): { flushes: number } {
  state.next ??= { header: state.syncing?.header ?? state.header, flushes: 0 };
  const { header } = state.next;
  const { term = 0, period = 0, checkpoint = 0 } = atLeast;
  const hasMoved = bookmark?.extent !== header.bookmark?.extent || bookmark?.period !== header.bookmark?.period;
  if (hasMoved || term > header.term || period > header.period || checkpoint > header.checkpoint)
    state.next.header = {
      term: Math.max(term, header.term),
      period: Math.max(period, header.period),
      checkpoint: Math.max(checkpoint, header.checkpoint),
      confirmed: state.confirmed,
      bookmark,
    };
  return state.next;
}

function marksOf({ geometry }: CopyState, { offset, length, period }: Write & { period: Period }): ExtentMark[] {
  const marks: ExtentMark[] = [];
  for (
    let extent = Math.floor(offset / geometry.extentBytes);
    extent * geometry.extentBytes < offset + length;
    extent++
  )
    marks.push([extent, period]);
  return marks;
}

const missingOf = ({ marks }: CopyState, wanted: readonly ExtentMark[]): ExtentMark[] =>
  wanted.filter(([extent, period]) => period > (marks.get(extent) ?? 0));

function saveMarks(state: CopyState, marks: readonly ExtentMark[], effects: CopyEffect[]): void {
  if (!state.isMarking) effects.push({ type: 'save-marks', marks });
  state.isMarking = true;
}

/** Whether the disk has these marks or later ones. If not, the first message waits for the next save, and is then applied again. */
function hasMarks(state: CopyState, wanted: readonly ExtentMark[], effects: CopyEffect[]): boolean {
  const missing = missingOf(state, wanted);
  if (missing.length === 0) return true;
  saveMarks(state, missing, effects);
  state.awaits = 'marks';
  return false;
}

/** Spares sequential writes the wait for a sync at each new extent. A mark that no write follows only costs a comparison. */
function markAhead(state: CopyState, write: Write & { period: Period }, effects: CopyEffect[]): void {
  const { extentBytes, pieceBytes, deviceBytes } = state.geometry;
  const { offset, length } = write;
  if (write.data === undefined || length < pieceBytes) return;
  // The kernel reorders writes that are in flight together.
  const before = Math.abs(offset - state.run.end) < extentBytes ? state.run.bytes : 0;
  state.run = { end: offset + length, bytes: before + length };
  if (before < MARK_AHEAD.afterExtents * extentBytes) return;
  const next = (Math.floor(offset / extentBytes) + 1) * extentBytes;
  const ahead = { ...write, offset: next, length: Math.min(MARK_AHEAD.extents * extentBytes, deviceBytes - next) };
  const missing = missingOf(state, marksOf(state, ahead));
  if (missing.length > MARK_AHEAD.extents / 2) saveMarks(state, missing, effects);
}
