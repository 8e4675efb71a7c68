import { countSent, sendFlush } from './links.ts';
import { type FromCopy, stampsSince, type Write } from './messages.ts';
import type { Comparison, Link, PrimaryConfig, Scan, Step } from './primary-state.ts';

// Compares a copy with the primary's while writes continue: a resync, or a scrub of a copy that is in sync.
//
// Requests, pieces and writes share one ordered connection. If the digests match, every block that was not written in between is
// equal, and the copy gets the others as writes. If they do not, the primary's current piece is sent, which is never out of date.

/** Limit on the differing pieces that are remembered for one copy. */
const MAX_DIFFERING = 4096;

const piecesPerExtent = ({ extentBytes, pieceBytes }: PrimaryConfig): number => extentBytes / pieceBytes;

export const piecesOf = (config: PrimaryConfig, scan: Scan): number => scan.extents.length * piecesPerExtent(config);

function scanOf(kind: Scan['kind'], extents: Iterable<number>, resumeAt: number | undefined): Scan {
  return { kind, extents: [...new Set(extents)].sort((a, b) => a - b), asked: 0, inFlight: new Map(), resumeAt };
}

export function startResync({ state, effects }: Step, link: Link, theirs: Extract<FromCopy, { type: 'state' }>): void {
  const stamps = stampsSince(state.stamps, theirs.checkpoint);
  effects.push({ type: 'send', node: link.node, message: { type: 'stamps', stamps } });
  link.phase = 'resyncing';
  link.error = '';
  link.scan = scanOf(
    'resync',
    [...stamps, ...theirs.changed].map(([extent]) => extent),
    undefined,
  );
}

export function startScrub({ state, now }: Step, link: Link, pace: 'slow' | 'fast'): void {
  if (link.phase !== 'streaming') return;
  const resumeAt = pace === 'slow' ? now : undefined;
  // Answers to its requests may still arrive.
  const inFlight = link.scan?.inFlight ?? new Map();
  link.scan = { ...scanOf('scrub', state.stamps.keys(), resumeAt), inFlight };
  link.differing.clear();
  link.scrubAt = Number.POSITIVE_INFINITY;
}

export function noteWrite({ pieceBytes }: PrimaryConfig, { scan }: Link, { offset, length }: Write): void {
  for (const piece of scan?.inFlight.keys() ?? [])
    if (offset < (piece + 1) * pieceBytes && piece * pieceBytes < offset + length) scan?.inFlight.set(piece, true);
}

/** Half of the window is left to the application's writes. */
const hasRoom = (config: PrimaryConfig, link: Link): boolean => link.unflushedBytes < config.windowBytes / 2;

export function advanceScan(step: Step, link: Link): void {
  const { state, now, effects } = step;
  const { config } = state;
  if (now >= link.scrubAt && link.scan === undefined) startScrub(step, link, 'slow');
  const { scan } = link;
  if (scan === undefined) return;
  const total = piecesOf(config, scan);
  if (scan.asked === total && scan.inFlight.size === 0) {
    finish(step, link, scan);
    return;
  }
  if (scan.resumeAt !== undefined) {
    if (now < scan.resumeAt) return;
    scan.resumeAt = now + config.scrubPauseMs;
  }
  const perExtent = piecesPerExtent(config);
  while (scan.asked < total && scan.inFlight.size < config.piecesInFlight && hasRoom(config, link)) {
    const piece = (scan.extents[Math.floor(scan.asked / perExtent)] ?? 0) * perExtent + (scan.asked % perExtent);
    if (scan.inFlight.has(piece)) return;
    scan.asked++;
    scan.inFlight.set(piece, false);
    effects.push({ type: 'send', node: link.node, message: { type: 'digest', piece } });
  }
}

function finish(step: Step, link: Link, { kind }: Scan): void {
  const { state, now } = step;
  link.scan = undefined;
  link.scrubAt = now + (kind === 'resync' ? state.config.firstScrubMs : state.config.scrubEveryMs);
  if (kind === 'scrub') return;
  link.phase = 'streaming';
  link.since = now;
  sendFlush(step, link);
}

export function onCompared(step: Step, link: Link, { piece, ours, theirs, hasHealed }: Comparison): void {
  const { state, effects } = step;
  const { scan, node } = link;
  const wasWritten = scan?.inFlight.get(piece);
  if (scan === undefined || wasWritten === undefined) return;
  const isEqual = ours.hash === theirs.hash;
  // The copy may have the only good version of the primary's damaged blocks.
  if (!isEqual && ours.isDamaged && hasHealed === undefined) {
    effects.push({ type: 'send', node, message: { type: 'read', piece } });
    return;
  }
  scan.inFlight.delete(piece);
  const { pieceBytes } = state.config;
  if (scan.kind === 'scrub') state.counts.comparedBytes += pieceBytes;
  const isRepair = !isEqual && theirs.isDamaged && !ours.isDamaged;
  if (hasHealed || (isRepair && scan.kind === 'scrub')) state.counts.repairedPieces++;
  if (isEqual) return;
  if (scan.kind === 'resync' || isRepair) {
    effects.push({ type: 'send-piece', node, piece, period: scan.kind === 'resync' ? 0 : state.period });
    if (scan.kind === 'resync') state.counts.resyncedBytes += pieceBytes;
    countSent(step, link, pieceBytes);
    if (scan.kind === 'scrub') sendFlush(step, link);
  } else if (!wasWritten && link.differing.size < MAX_DIFFERING) link.differing.add(piece);
}
