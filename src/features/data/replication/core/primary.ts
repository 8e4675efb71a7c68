import { assertNever, type NodeId } from '#model/ids.ts';
import { moveBookmark } from './bookmarks.ts';
import {
  countSent,
  createLink,
  disconnect,
  getsWrites,
  isMember,
  maintainLinks,
  onDisconnected,
  onFlushed,
  sendFlush,
  stalledAt,
  watchLink,
} from './links.ts';
import { downAt, proposeChanges, MACHINE_AWAY } from './members.ts';
import { type CopyReport, firstPeriodOf, PERIODS_PER_TERM } from './messages.ts';
import type { CopyPlan, Link, PrimaryEffect, PrimaryEvent, PrimaryState, Step } from './primary-state.ts';
import { addRecent, createRecent } from './recent.ts';
import { advanceRecovery, advanceRepairs, onChecked, onFetched } from './repair.ts';
import { adoptNextPiece, advanceScan, noteWrite, onCompared, onGreeted, startScrub } from './scan.ts';

// The primary of one term: mirrors writes, and acknowledges a flush once every member has it. This is DRBD's protocol C for flushes
// only, with the member set kept in Raft as in Vertical Paxos (Lamport et al. 2009). ../README.md has the safety argument.

/** A discard carries no data, but must not be free to queue. */
const DISCARD_BYTES = 4096;
/** No period ends while this many flushes wait. */
const MAX_WAITERS = 64;

export interface PrimaryInit extends Pick<PrimaryState, 'config' | 'term' | 'record' | 'plan' | 'marks'> {
  readonly self: NodeId;
  /** How its own copy has answered the `hello` of `term`. */
  readonly own: CopyReport;
  /** Its own copy was not closed cleanly. */
  readonly hasCrashed: boolean;
  /** Copies on which an earlier primary has found damage. */
  readonly damaged: readonly NodeId[];
}

export function createPrimary({ self, own, hasCrashed, damaged, ...given }: PrimaryInit, now: number): PrimaryState {
  return {
    ...given,
    proposal: undefined,
    proposeAt: now,
    local: createLink(self, 'streaming', now),
    links: new Map(),
    openedIn: own.period,
    period: firstPeriodOf(given.term),
    periodEndsAt: undefined,
    writtenIn: 0,
    confirmed: Math.max(own.confirmed, given.record.checkpoint),
    writePeriod: firstPeriodOf(given.term),
    checkpoint: own.checkpoint,
    checkpointAt: undefined,
    recovery: hasCrashed ? 'comparing' : 'done',
    recoverAt: now + given.config.memberWaitMs,
    repairing: new Set(),
    lost: new Set(),
    suspects: new Set(damaged.filter((node) => node !== self)),
    readers: [],
    isOpen: false,
    isDetached: false,
    isBusy: false,
    seq: 1,
    completed: 0,
    isDirty: true,
    pattern: { writes: 0, repeats: 0 },
    waiters: [],
    waits: createRecent(),
    write: undefined,
    counts: { writtenBytes: 0, flushes: 0, resyncedBytes: 0, comparedBytes: 0, repairedPieces: 0 },
  };
}

export function stepPrimary(state: PrimaryState, event: PrimaryEvent, now: number): PrimaryEffect[] {
  const step: Step = { state, now, effects: [] };
  handle(step, event);
  if (state.isDetached) return continueDetached(step);
  maintainLinks(step);
  completeFlushes(step);
  // A checkpoint begins only between writes, so that no write with the earlier mark follows its flush.
  if (state.write === undefined && now >= (state.checkpointAt ?? Number.POSITIVE_INFINITY)) checkpoint(step, undefined);
  if (now >= (state.periodEndsAt ?? Number.POSITIVE_INFINITY) && state.waiters.length < MAX_WAITERS) endPeriod(step);
  adoptNextPiece(step);
  startWrite(step);
  advanceRepairs(step);
  for (const link of state.links.values()) {
    advanceScan(step, link);
    watchLink(step, link, isBlocking(state, link));
  }
  advanceRecovery(step);
  proposeChanges(step);
  return step.effects;
}

/** `completed` stays, so it shows whether there are writes that the members lack. */
function continueDetached(step: Step): PrimaryEffect[] {
  const { state, effects } = step;
  const { waiters, local } = state;
  for (let first = waiters[0]; first !== undefined && first.seq <= local.acked; first = waiters[0]) {
    waiters.shift();
    if (first.request !== undefined) effects.push({ type: 'answer', request: first.request });
  }
  startWrite(step);
  advanceRepairs(step);
  return effects;
}

function handle(step: Step, event: PrimaryEvent): void {
  const { state, now } = step;
  switch (event.type) {
    case 'write':
      state.write = { request: event.request, write: event.write, since: now };
      break;
    case 'written':
      mirrorWrite(step);
      break;
    case 'flush':
      onFlush(step, event.request);
      break;
    case 'checked':
      onChecked(step, event);
      break;
    case 'recovered':
      state.recovery = 'done';
      break;
    case 'detach':
      for (const link of state.links.values()) disconnect(step, link, 'this primary has been replaced');
      state.links.clear();
      state.isDetached = true;
      break;
    case 'checkpoint':
      checkpoint(step, event.request);
      break;
    case 'record':
      if (event.record.revision <= state.record.revision) break;
      state.record = event.record;
      state.proposal = undefined;
      break;
    case 'plan':
      changePlan(step, event.plan);
      break;
    case 'pressure':
      state.isBusy = event.isBusy;
      break;
    case 'scrub':
      for (const link of state.links.values()) startScrub(step, link, event.extents);
      break;
    case 'tick':
      break;
    default: {
      const link = event.node === state.local.node ? state.local : state.links.get(event.node);
      if (link !== undefined && link.phase !== 'down') handleLink(step, link, event);
    }
  }
}

function handleLink(step: Step, link: Link, event: Extract<PrimaryEvent, { node: NodeId }>): void {
  link.silentSince = undefined;
  switch (event.type) {
    case 'connected':
      sendHello(step, link);
      break;
    case 'disconnected':
      onDisconnected(step, link, event.error);
      break;
    case 'reply':
      if (event.message.type === 'flushed') onFlushed(step, link, event.message.count);
      else if (link.phase === 'greeting') onGreeted(step, link, event.message);
      break;
    case 'compared':
      onCompared(step, link, event);
      moveBookmark(step, link);
      break;
    case 'fetched':
      onFetched(step, link, event);
      break;
    default:
      assertNever(event, 'primary event');
  }
}

function sendHello({ state, effects }: Step, link: Link): void {
  const recoversFrom = state.recovery === 'comparing' ? state.checkpoint : undefined;
  link.phase = 'greeting';
  effects.push({
    type: 'send',
    node: link.node,
    message: { type: 'hello', term: state.term, recoversFrom },
  });
}

function changePlan(step: Step, plan: CopyPlan): void {
  const { state, now } = step;
  for (const link of state.links.values()) {
    const [was, is] = [state.plan.lost.includes(link.node), plan.lost.includes(link.node)];
    // A power cut closes no connection.
    if (is && !was) disconnect(step, link, MACHINE_AWAY);
    if (was && !is) link.retryAt = now;
  }
  state.plan = plan;
}

const isFull = ({ config }: PrimaryState, link: Link): boolean => link.unflushedBytes >= config.windowBytes;

function startWrite({ state, effects }: Step): void {
  const { write, local } = state;
  if (write === undefined || write.period !== undefined || isFull(state, local)) return;
  for (const link of state.links.values()) if (isFull(state, link)) return;
  write.period = state.writePeriod;
  effects.push({ type: 'send', node: local.node, message: { type: 'write', period: write.period, ...write.write } });
}

function mirrorWrite(step: Step): void {
  const { state, now, effects } = step;
  if (state.write?.period === undefined) return;
  const { request, write, period } = state.write;
  const bytes = write.data?.length ?? Math.min(DISCARD_BYTES, write.length);
  state.write = undefined;
  state.isDirty = true;
  state.writtenIn = state.period;
  state.periodEndsAt ??= now + state.config.periodMs;
  state.checkpointAt ??= now + state.config.checkpointMs;
  state.counts.writtenBytes += write.data?.length ?? 0;
  for (const link of state.links.values()) {
    if (!getsWrites(link)) continue;
    effects.push({ type: 'send', node: link.node, message: { type: 'write', period, ...write } });
    noteWrite(state.config, link, write);
    countSent(step, link, bytes);
  }
  countSent(step, state.local, bytes);
  if (request === undefined) return;
  effects.push({ type: 'answer', request });
  // A database's log alternates between one write and one flush. The copies can then flush while that request is still on its way.
  if (++state.pattern.writes === 1 && state.pattern.repeats >= state.config.earlyFlushAfter) flushAll(step);
}

/** Without a write since the latest flush began, the request only waits for that one. */
function onFlush(step: Step, request: number): void {
  const { counts, pattern, isDirty } = step.state;
  counts.flushes++;
  if (pattern.writes > 0) pattern.repeats = pattern.writes === 1 ? pattern.repeats + 1 : 0;
  pattern.writes = 0;
  if (isDirty) flushAll(step);
  wait(step, request, false);
}

function flushAll(step: Step): void {
  const { state } = step;
  state.seq++;
  state.isDirty = false;
  for (const link of state.links.values()) if (link.phase === 'streaming') sendFlush(step, link);
  sendFlush(step, state.local);
}

function wait({ state, now }: Step, request: number | undefined, isCheckpoint: boolean): void {
  state.waiters.push({ seq: state.seq, request, period: state.period, isCheckpoint, since: now });
}

function endPeriod(step: Step): void {
  const { state, now } = step;
  // Only the end of the next period tells the copies that this one's end is confirmed.
  state.periodEndsAt = state.writtenIn === state.period ? now + state.config.periodMs : undefined;
  // The second half of a term's periods is left to checkpoints, for which it lasts eight years.
  if (state.period % PERIODS_PER_TERM >= PERIODS_PER_TERM / 2) return;
  state.period++;
  flushAll(step);
  wait(step, undefined, false);
}

function checkpoint(step: Step, request: number | undefined): void {
  const { state } = step;
  state.writePeriod = ++state.period;
  state.checkpointAt = undefined;
  state.periodEndsAt = undefined;
  flushAll(step);
  wait(step, request, true);
}

/** A copy that streams is waited for before it is a member, so that it lacks nothing when it becomes one. */
const lacks = (state: PrimaryState, link: Link, seq: number): boolean =>
  link.acked < seq && (link.phase === 'streaming' || isMember(state, link.node));

function isComplete(state: PrimaryState, seq: number): boolean {
  if (seq <= state.completed) return true;
  if (state.recovery !== 'done') return false;
  if (state.local.acked < seq || state.record.inSync.length < state.plan.minCopies) return false;
  for (const link of state.links.values()) if (lacks(state, link, seq)) return false;
  return true;
}

function completeFlushes(step: Step): void {
  const { state, now, effects } = step;
  const { waiters } = state;
  for (let first = waiters[0]; first !== undefined && isComplete(state, first.seq); first = waiters[0]) {
    waiters.shift();
    state.completed = first.seq;
    state.confirmed = Math.max(state.confirmed, first.period);
    if (first.isCheckpoint) {
      state.checkpoint = first.period;
      state.isOpen = true;
      // The next flush tells the copies.
      flushAll(step);
      waiters.push({ ...first, seq: state.seq, isCheckpoint: false });
    } else if (first.request !== undefined) {
      if (now > first.since) addRecent(state.waits, now, now - first.since, 0);
      effects.push({ type: 'answer', request: first.request });
    }
  }
}

/** A copy is not blamed for as long as the primary's own disk is as slow. */
function isBlocking(state: PrimaryState, link: Link): boolean {
  const { write, local } = state;
  if (write !== undefined && write.period === undefined && isFull(state, link) && !isFull(state, local)) return true;
  const seq = state.waiters[0]?.seq;
  return seq !== undefined && local.acked >= seq && lacks(state, link, seq);
}

/** When to post `tick`. Infinite while nothing is due. */
export function nextTick(state: PrimaryState, now: number): number {
  let at = Number.POSITIVE_INFINITY;
  const consider = (time: number | undefined): void => {
    // What is overdue waits for an event: a write's end, a commit, or another member.
    if (time !== undefined && time > now && time < at) at = time;
  };
  consider(state.checkpointAt);
  consider(state.periodEndsAt);
  if (state.recovery === 'comparing') consider(state.recoverAt);
  consider(state.proposal && state.proposeAt);
  for (const link of state.links.values()) {
    consider(stalledAt(state, link));
    consider(downAt(state, link));
    consider(link.silentSince === undefined ? undefined : link.silentSince + state.config.silenceMs);
    consider(link.phase === 'down' ? link.retryAt : link.scan?.resumeAt);
  }
  return at;
}

/** Since when the oldest unanswered request has waited. */
export function waitingSince({ write, waiters, readers }: PrimaryState): number | undefined {
  const times = [write, ...waiters, ...readers].flatMap((request) => request?.since ?? []);
  return times.length === 0 ? undefined : Math.min(...times);
}
