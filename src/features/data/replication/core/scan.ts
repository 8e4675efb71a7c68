import { resumeResync } from './bookmarks.ts';
import { disconnect, getsWrites, hasRoom, isMember, sendFlush, sendPiece } from './links.ts';
import { type CopyReport, type ExtentMark, firstPeriodOf, marksSince, type Write } from './messages.ts';
import type { Comparison, Link, PrimaryConfig, PrimaryState, Scan, Step } from './primary-state.ts';
import { fetchPiece, onChecked } from './repair.ts';

// Compares a copy with the primary's while writes continue: a resync, or a scrub of a copy that is in sync.
//
// Requests, pieces and writes share one ordered connection. If the digests match, every block that was not written in between is
// equal, and the copy gets the others as writes. If they do not, the primary's current piece is sent, which is never out of date.

/** Limit on the differing pieces that are remembered for one copy. */
const MAX_DIFFERING = 4096;
/** Most pieces of a new volume are empty, and cost only round trips. Among those, a resync asks for up to this many times as many at once. */
export const SPARSE_FACTOR = 8;

const piecesPerExtent = ({ extentBytes, pieceBytes }: PrimaryConfig): number => extentBytes / pieceBytes;

export const piecesOf = (config: PrimaryConfig, scan: Scan): number => scan.extents.length * piecesPerExtent(config);

function scanOf(kind: Scan['kind'], extents: Iterable<number>, isPart = false): Scan {
  const sorted = [...new Set(extents)].sort((a, b) => a - b);
  return {
    kind,
    isPart,
    extents: sorted,
    asked: 0,
    extra: 0,
    inFlight: new Map(),
    fetched: new Map(),
    isOfSurvivor: false,
    adopted: new Map(),
    resumeAt: undefined,
  };
}

const staysMember = ({ record, proposal }: PrimaryState, { node }: Link): boolean =>
  record.inSync.includes(node) && proposal?.inSync.includes(node) !== false;

/** A copy has answered `hello`. If either of the two lacks writes that the other has seen confirmed, it was rolled back. */
export function onGreeted(step: Step, link: Link, theirs: CopyReport): void {
  const { state, effects } = step;
  const { node } = link;
  if (theirs.confirmed > state.openedIn && theirs.confirmed < firstPeriodOf(state.term)) {
    if (staysMember(state, link)) effects.push({ type: 'give-up', cause: 'rolled-back' });
    else effects.push({ type: 'send', node, message: { type: 'set-aside' } });
    return;
  }
  link.isBehind = theirs.checkpoint === 0 || (theirs.period > 0 && theirs.period < state.confirmed);
  if (link.isBehind && state.recovery !== 'done') disconnect(step, link, 'it was damaged or rolled back');
  else startResync(step, link, theirs);
}

function startResync(step: Step, link: Link, theirs: CopyReport): void {
  const { state, effects } = step;
  const since = state.recovery === 'done' ? theirs.checkpoint : Math.min(theirs.checkpoint, state.checkpoint);
  // A copy's extents must not change unless they are marked with its checkpoint or later.
  const marks = marksSince(state.marks, since).map(
    ([extent, period]): ExtentMark => [extent, Math.max(period, theirs.checkpoint)],
  );
  effects.push({ type: 'send', node: link.node, message: { type: 'marks', marks } });
  for (const piece of [...state.repairing, ...state.lost]) link.toFetch.add(piece);
  link.phase = 'resyncing';
  link.error = '';
  const isOfSurvivor = theirs.isSurvivor === true && state.recovery === 'comparing' && staysMember(state, link);
  link.scan = { ...scanOf('resync', resumeResync(step, link, theirs, [...marks, ...theirs.changed])), isOfSurvivor };
  // The primary's disk may have lost marks too.
  if (isOfSurvivor)
    effects.push({ type: 'send', node: state.local.node, message: { type: 'marks', marks: theirs.changed } });
}

/** Makes a survivor's piece the write in progress. Like any other write, it is marked, and sent to every copy. */
export function adoptNextPiece({ state, now }: Step): void {
  if (state.recovery !== 'comparing') return;
  for (const { scan } of state.links.values())
    for (const [piece, write] of scan?.adopted ?? []) {
      if (state.write !== undefined) return;
      state.write = { write, since: now };
      scan?.adopted.delete(piece);
      scan?.inFlight.delete(piece);
    }
}

export function startScrub({ state }: Step, link: Link, part?: readonly number[]): void {
  if (link.phase !== 'streaming' || (part !== undefined && link.scan !== undefined)) return;
  // Answers to its requests may still arrive.
  const inFlight = link.scan?.inFlight ?? new Map();
  link.scan = { ...scanOf('scrub', part ?? state.marks.keys(), part !== undefined), inFlight };
  for (const piece of link.differing)
    if (part?.includes(Math.floor(piece / piecesPerExtent(state.config))) ?? true) link.differing.delete(piece);
}

export function noteWrite({ pieceBytes }: PrimaryConfig, { scan }: Link, { offset, length }: Write): void {
  for (const piece of scan?.inFlight.keys() ?? [])
    if (offset < (piece + 1) * pieceBytes && piece * pieceBytes < offset + length) scan?.inFlight.set(piece, true);
}

/** Undefined unless the resync rests now. Rests follow the clock, so that all resyncs of a machine rest together. */
function restEndsAt({ state, now }: Step, { node }: Link): number | undefined {
  const { isBusy, isOpen, record, plan, config, repairing, lost } = state;
  const isNeeded = isMember(state, node) || record.inSync.length < plan.minCopies || repairing.size + lost.size > 0;
  const turn = Math.floor(now / config.resyncRestMs);
  return isBusy && isOpen && !isNeeded && turn % 2 === 1 ? (turn + 1) * config.resyncRestMs : undefined;
}

/** Until a crashed primary has taken the survivors' pieces, its own must not replace those of any other member. */
function awaitsSurvivor({ state, now }: Step, { isOfSurvivor }: Scan): boolean {
  if (state.recovery !== 'comparing' || isOfSurvivor) return false;
  const mayBeOne = (link: Link): boolean =>
    isMember(state, link.node) && !getsWrites(link) && !link.isBehind && now < state.recoverAt;
  return [...state.links.values()].some((link) => link.scan?.isOfSurvivor || mayBeOne(link));
}

export function advanceScan(step: Step, link: Link): void {
  const { state, effects } = step;
  const { config } = state;
  if (link.scan === undefined && state.suspects.has(link.node)) startScrub(step, link);
  const { scan } = link;
  if (scan === undefined || awaitsSurvivor(step, scan)) return;
  const total = piecesOf(config, scan);
  if (scan.asked === total && scan.inFlight.size === 0) {
    if (!scan.isOfSurvivor || state.write === undefined) finish(step, link, scan);
    return;
  }
  if (scan.kind === 'resync') scan.resumeAt = restEndsAt(step, link);
  if (scan.resumeAt !== undefined) return;
  const perExtent = piecesPerExtent(config);
  while (scan.asked < total && scan.inFlight.size < config.piecesInFlight + scan.extra && hasRoom(state, link)) {
    const piece = (scan.extents[Math.floor(scan.asked / perExtent)] ?? 0) * perExtent + (scan.asked % perExtent);
    if (scan.inFlight.has(piece)) return;
    scan.asked++;
    scan.inFlight.set(piece, false);
    effects.push({ type: 'send', node: link.node, message: { type: 'digest', piece } });
  }
}

function finish(step: Step, link: Link, { kind, isPart, isOfSurvivor }: Scan): void {
  const { state, now } = step;
  link.scan = undefined;
  if (kind === 'scrub') {
    // A copy on which a part has found damage is now scrubbed whole.
    if (!isPart) state.suspects.delete(link.node);
    else if (state.suspects.has(link.node)) advanceScan(step, link);
    return;
  }
  link.phase = 'streaming';
  link.isBehind = false;
  link.since = now;
  sendFlush(step, link);
  // The other members may have waited for this one.
  for (const one of isOfSurvivor ? state.links.values() : [link]) advanceScan(step, one);
}

export function onCompared(step: Step, link: Link, { piece, ours, theirs }: Comparison): void {
  const { state, effects } = step;
  const { scan, node } = link;
  const wasWritten = scan?.inFlight.get(piece);
  if (scan === undefined || wasWritten === undefined) return;
  const isEqual = ours.hash === theirs.hash;
  const prefersTheirs = !isEqual && scan.isOfSurvivor && !theirs.isDamaged && !wasWritten;
  // The copy may have the only good version of the primary's damaged blocks, so it is not overwritten before it has been asked.
  if ((prefersTheirs || (!isEqual && ours.isDamaged)) && !scan.fetched.has(piece)) {
    scan.fetched.set(piece, undefined);
    fetchPiece(step, link, piece);
    effects.push({ type: 'send', node, message: { type: 'digest', piece } });
    return;
  }
  // The version that is lost was never acknowledged, and the member's older one is as good as any after a power cut.
  if (scan.kind === 'resync' && ours.isDamaged && !theirs.isDamaged && !link.isBehind && staysMember(state, link)) {
    effects.push({ type: 'give-up', cause: 'damaged' });
    return;
  }
  const fetched = scan.fetched.get(piece);
  scan.fetched.delete(piece);
  onChecked(step, { piece, isDamaged: ours.isDamaged });
  const { pieceBytes, piecesInFlight } = state.config;
  const extra = scan.extra + (scan.kind === 'resync' && isEqual && ours.hash === '' ? 1 : -piecesInFlight);
  scan.extra = Math.max(0, Math.min(extra, (SPARSE_FACTOR - 1) * piecesInFlight));
  // This digest followed the data, so it vouches for it.
  if (prefersTheirs && fetched !== undefined) {
    const data = theirs.hash === '' ? undefined : fetched;
    scan.adopted.set(piece, { offset: piece * pieceBytes, length: pieceBytes, data });
    return;
  }
  scan.inFlight.delete(piece);
  if (scan.kind === 'scrub') state.counts.comparedBytes += pieceBytes;
  if (isEqual && !ours.isDamaged && !theirs.isDamaged) return;
  if (scan.kind === 'resync') {
    state.counts.resyncedBytes += pieceBytes;
    sendPiece(step, link, piece, 'resync');
  } else if (theirs.isDamaged && !ours.isDamaged) {
    state.counts.repairedPieces++;
    state.suspects.add(node);
    effects.push({ type: 'repaired', node, piece });
    sendPiece(step, link, piece, 'repair');
  } else if (!ours.isDamaged && !wasWritten && link.differing.size < MAX_DIFFERING) link.differing.add(piece);
}
