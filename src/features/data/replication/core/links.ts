import { backoffMs } from '#model/backoff.ts';
import type { NodeId } from '#model/ids.ts';
import { EMPTY_HEADER } from './copy.ts';
import type { Link, PrimaryState, Step } from './primary-state.ts';
import { addRecent, createRecent } from './recent.ts';

// A primary's connections: their flow control, their timeouts and their retries.

const FIRST_RETRY_MS = 100;
const LONGEST_RETRY_MS = 5000;
/** A copy that fails while it streams has held up the application each time. */
const LONGEST_FLAPPING_RETRY_MS = 30_000;
/** The application may be waiting for a member. */
const LONGEST_MEMBER_RETRY_MS = 1000;
/** Earlier failures are forgotten once a connection has streamed for this long. */
const STABLE_MS = 60_000;

export const createLink = (node: NodeId, phase: Link['phase'], now: number): Link => ({
  node,
  phase,
  since: now,
  retryAt: now,
  failures: 0,
  error: '',
  acked: 0,
  flushes: [],
  roundTrips: createRecent(),
  resynced: createRecent(),
  unflushedBytes: 0,
  bytesSinceFlush: 0,
  blockingSince: undefined,
  silentSince: undefined,
  scan: undefined,
  resync: undefined,
  differing: new Set(),
  isBehind: false,
  toFetch: new Set(),
  fetching: new Set(),
});

/** In the committed set, or in one that may be committed at any time. */
export const isMember = ({ record, proposal }: PrimaryState, node: NodeId): boolean =>
  record.inSync.includes(node) || proposal?.inSync.includes(node) === true;

export const getsWrites = ({ phase }: Link): boolean => phase === 'resyncing' || phase === 'streaming';

/** Half of the window is left to the application's writes. */
export const hasRoom = ({ config }: PrimaryState, link: Link): boolean => link.unflushedBytes < config.windowBytes / 2;

export function sendFlush({ state, now, effects }: Step, link: Link): void {
  const isComplete = link.phase === 'streaming';
  link.flushes.push({ seq: isComplete ? state.seq : 0, bytes: link.bytesSinceFlush, sentAt: now });
  link.bytesSinceFlush = 0;
  const { period, checkpoint, confirmed } = isComplete ? state : EMPTY_HEADER;
  const bookmark = isComplete ? undefined : link.resync?.bookmark;
  effects.push({ type: 'send', node: link.node, message: { type: 'flush', period, checkpoint, confirmed, bookmark } });
}

/** Call after the effect that sends them. */
export function countSent(step: Step, link: Link, bytes: number): void {
  link.unflushedBytes += bytes;
  link.bytesSinceFlush += bytes;
  if (link.bytesSinceFlush >= step.state.config.flushBytes) sendFlush(step, link);
}

/** A resync's pieces are in extents that the copy has marked already. A repair is marked and flushed like a write. */
export function sendPiece(step: Step, link: Link, piece: number, purpose: 'resync' | 'repair'): void {
  const { state, effects } = step;
  effects.push({ type: 'send-piece', node: link.node, piece, period: purpose === 'resync' ? 0 : state.writePeriod });
  countSent(step, link, state.config.pieceBytes);
  if (purpose === 'repair') sendFlush(step, link);
  else addRecent(link.resynced, step.now, 0, state.config.pieceBytes);
}

export function onFlushed({ state, now }: Step, link: Link, count: number): void {
  for (const { seq, bytes, sentAt } of link.flushes.splice(0, count)) {
    if (seq > 0) addRecent(link.roundTrips, now, now - sentAt, bytes);
    link.acked = Math.max(link.acked, seq);
    link.unflushedBytes -= bytes;
  }
  // A member's resync may make progress for hours, during which no flush completes.
  if (link.phase === 'streaming' || !isMember(state, link.node)) link.blockingSince = undefined;
}

export function onDisconnected({ state, now }: Step, link: Link, error: string): void {
  if (link.phase === 'streaming') {
    if (now - link.since >= STABLE_MS) link.failures = 0;
    link.since = now;
    // The application may have waited for it all that time.
    const [unanswered] = link.flushes;
    if (unanswered) addRecent(link.roundTrips, now, now - unanswered.sentAt, unanswered.bytes);
  }
  const otherMs = link.phase === 'streaming' ? LONGEST_FLAPPING_RETRY_MS : LONGEST_RETRY_MS;
  const longestMs = isMember(state, link.node) ? LONGEST_MEMBER_RETRY_MS : otherMs;
  link.retryAt = now + backoffMs(FIRST_RETRY_MS, longestMs, link.failures++);
  link.phase = 'down';
  link.error = error;
  link.acked = 0;
  link.flushes = [];
  link.unflushedBytes = 0;
  link.bytesSinceFlush = 0;
  link.silentSince = undefined;
  link.scan = undefined;
  link.toFetch.clear();
  link.fetching.clear();
}

export function disconnect(step: Step, link: Link, error: string): void {
  if (link.phase === 'down') return;
  step.effects.push({ type: 'disconnect', node: link.node, error });
  onDisconnected(step, link, error);
}

export const stalledAt = ({ config, isOpen }: PrimaryState, { blockingSince }: Link): number =>
  (blockingSince ?? Number.POSITIVE_INFINITY) + (isOpen ? config.stallMs : config.openStallMs);

/** Opens the connections that are wanted, and closes those that are not, or that do not answer. */
export function maintainLinks(step: Step): void {
  const { state, now, effects } = step;
  const { links, plan, config } = state;
  for (const nodes of [state.record.inSync, plan.targets])
    for (const node of nodes)
      if (node !== state.local.node && !links.has(node)) links.set(node, createLink(node, 'down', now));
  for (const link of links.values()) {
    const { node } = link;
    if (!isMember(state, node) && !plan.targets.includes(node)) {
      disconnect(step, link, 'it is no longer needed');
      links.delete(node);
    } else if (!isMember(state, node) && now >= stalledAt(state, link)) disconnect(step, link, 'it was too slow');
    else if (now >= (link.silentSince ?? now) + config.silenceMs) disconnect(step, link, 'it does not answer');
    else if (link.phase === 'down' && now >= link.retryAt && (state.recovery === 'done' || isMember(state, node))) {
      link.phase = 'connecting';
      effects.push({ type: 'connect', node });
    }
  }
}

/** Starts and stops the timers of a link. `isBlocking`: the application is waiting for it. */
export function watchLink({ now }: Step, link: Link, isBlocking: boolean): void {
  const { phase, flushes, fetching, scan } = link;
  const isAsked =
    phase === 'connecting' || phase === 'greeting' || flushes.length + fetching.size + (scan?.inFlight.size ?? 0) > 0;
  link.silentSince = isAsked ? (link.silentSince ?? now) : undefined;
  link.blockingSince = isBlocking ? (link.blockingSince ?? now) : undefined;
}
