import { backoffMs } from '#model/backoff.ts';
import type { NodeId } from '#model/ids.ts';
import type { Span } from '#features/monitoring/telemetry/model.ts';
import type { ChainSpec } from '../model.ts';
import { type Failure, NO_BODY, type Packet, type PacketResult, type Route, type Work } from '../model/messages.ts';
import type { Counts } from '../model/views.ts';

// The machine where a session's packets enter. It numbers them, keeps each until its outcome is known, and is the only one that
// sends a packet again: an end-to-end design, in which the machines on the way keep nothing that would have to survive them.

/** A packet fails once it has crashed a handler this often on its own. The first crash may have been caused by another packet. */
const MAX_CRASHES = 2;
const MAX_PENDING_BYTES = 256 * 1024 * 1024;
const FIRST_BACKOFF_MS = 20;
const MAX_BACKOFF_MS = 500;
/** Without any word of an attempt after this share of the timeout, the packet is sent again. */
const RESEND_AFTER = 2 / 3;
/** The share of the timeout that a packet should spend in the handlers' queues at most. */
const QUEUEING_TARGET = 1 / 32;

export type EntryEvent =
  | { readonly type: 'submit'; readonly packet: Packet; readonly size: number }
  | { readonly type: 'result'; readonly id: number; readonly packet: Packet; readonly spans: readonly Span[] }
  | { readonly type: 'failure'; readonly failure: Failure }
  /** Whatever was on its way through this machine may be gone. */
  | { readonly type: 'lost'; readonly node: NodeId }
  | { readonly type: 'closed'; readonly reason: string }
  | { readonly type: 'tick' };

export interface Outcome extends PacketResult {
  readonly waitMs: number;
  readonly spans: readonly Span[];
  /** Where it failed. Absent if no handler is at fault, as after a timeout at the entry. */
  readonly handler?: string | undefined;
}

type Attempt = Pick<Work, 'id' | 'sequence' | 'route' | 'budgetMs' | 'isolate'>;

export type EntryEffect =
  | ({ readonly type: 'send'; readonly packet: Packet } & Attempt)
  | { readonly type: 'settle'; readonly outcome: Outcome };

export interface EntryContext {
  readonly spec: Pick<ChainSpec, 'delivery' | 'queue' | 'timeoutMs' | 'maxPacketBytes'>;
  /** Undefined while a handler has no ready replica. */
  readonly route: Route | undefined;
  /** Why there is no route. */
  readonly reason: string;
  /** Packets that the handler with the fewest replicas can process at a time. */
  readonly capacity: number;
  /** Unique on this machine, also across restarts. */
  nextId(): number;
}

interface Pending {
  readonly sequence: number;
  readonly packet: Packet;
  readonly acceptedAt: number;
  deadline: number;
  /** Of all its attempts: a late result of an earlier one counts too. */
  readonly ids: number[];
  /** Of the attempt that is under way. */
  route: Route | undefined;
  sentAt: number;
  notBefore: number;
  crashes: number;
  isolate: boolean;
}

export class Entry {
  readonly counts: Counts = { accepted: 0, completed: 0, failed: 0, dropped: 0, retried: 0 };
  /** Never sent yet, oldest first. */
  readonly #waiting: Pending[] = [];
  /** Sent at least once. */
  readonly #open = new Set<Pending>();
  /** Those of `#open` that are to be sent again. */
  readonly #due = new Set<Pending>();
  readonly #byId = new Map<number, Pending>();
  #nextSequence = 1;
  #pendingBytes = 0;
  #progressAt = 0;
  /** How many packets may be open beyond the handlers' capacity. */
  #slack = 1;
  #effects: EntryEffect[] = [];

  get isIdle(): boolean {
    return this.#waiting.length === 0 && this.#open.size === 0;
  }

  get hasWaiting(): boolean {
    return this.#waiting.length > 0;
  }

  get nextSequence(): number {
    return this.#nextSequence;
  }

  /** Later packets get at least this sequence number. */
  skipTo(sequence: number): void {
    this.#nextSequence = Math.max(this.#nextSequence, sequence);
  }

  /** In retry mode, submit only while this holds. In drop mode, old packets are discarded. */
  hasCapacity({ queue }: EntryContext['spec']): boolean {
    return this.#waiting.length < queue && this.#pendingBytes < MAX_PENDING_BYTES;
  }

  knows(id: number): boolean {
    return this.#byId.has(id);
  }

  /** A submitted packet gets the number `nextSequence`, and is settled exactly once. */
  step(event: EntryEvent, ctx: EntryContext, now: number): EntryEffect[] {
    this.#effects = [];
    if (event.type === 'submit') this.#accept(event.packet, event.size, ctx, now);
    else if (event.type === 'result') {
      const pending = this.#byId.get(event.id);
      const { body, type = '' } = event.packet;
      if (pending) this.#adapt(event.spans, ctx);
      if (pending) this.#settle(pending, now, { status: 'ok', body, type, spans: event.spans });
    } else if (event.type === 'failure') this.#onFailure(event.failure, ctx, now);
    else if (event.type === 'lost') {
      for (const pending of this.#open)
        if (pending.route?.some(({ node }) => node === event.node))
          this.#lose(pending, 'a machine on its way was lost', ctx, now);
    } else if (event.type === 'closed') {
      for (const pending of [...this.#open, ...this.#waiting.splice(0)])
        this.#settle(pending, now, { status: 'failed', cause: 'unavailable', error: event.reason });
    } else this.#expire(ctx, now);
    this.#dispatch(ctx, now);
    return this.#effects;
  }

  #accept(packet: Packet, size: number, { spec }: EntryContext, now: number): void {
    this.counts.accepted++;
    const pending: Pending = {
      sequence: this.#nextSequence++,
      packet,
      acceptedAt: now,
      deadline: now + spec.timeoutMs,
      ids: [],
      route: undefined,
      sentAt: now,
      notBefore: 0,
      crashes: 0,
      isolate: false,
    };
    this.#pendingBytes += packet.body.length;
    // A body that was cut off under an earlier limit must not pass a raised one.
    if (size > Math.min(spec.maxPacketBytes, packet.body.length)) {
      const error = `the packet exceeds ${spec.maxPacketBytes} bytes; raise maxPacket or send a smaller one`;
      this.#settle(pending, now, { status: 'failed', cause: 'too_large', error });
      return;
    }
    this.#waiting.push(pending);
    const isOverfull = () => this.#waiting.length > spec.queue || this.#pendingBytes > MAX_PENDING_BYTES;
    while (spec.delivery === 'drop' && this.#waiting.length > 0 && isOverfull())
      this.#drop(this.#waiting.shift() as Pending, 'newer packets filled the queue', now);
  }

  /**
   * Delay-based window, as in TCP Vegas: it grows until packets queue at the handlers. The excess then waits here, where in retry
   * mode it does not age, and in drop mode it is discarded before any work is spent on it.
   */
  #adapt(spans: readonly Span[], { spec, capacity }: EntryContext): void {
    const queuedMs = spans.reduce((sum, { recv, start }) => sum + start - recv, 0);
    const targetMs = spec.timeoutMs * QUEUEING_TARGET;
    // One packet per round trip; larger steps oscillate.
    const step = 1 / this.#open.size;
    if (queuedMs > 2 * targetMs) this.#slack = Math.max(1, this.#slack - step);
    else if (queuedMs < targetMs && this.#open.size >= capacity + Math.floor(this.#slack)) this.#slack += step;
  }

  #onFailure({ id, cause, message, handler, spans }: Failure, ctx: EntryContext, now: number): void {
    const pending = this.#byId.get(id);
    if (pending?.route === undefined || pending.ids.at(-1) !== id) return;
    if (cause === 'unavailable' || cause === 'stale') this.#lose(pending, message, ctx, now, handler);
    else if (cause === 'interrupted' || (cause === 'crashed' && ++pending.crashes < MAX_CRASHES)) {
      pending.isolate = true;
      this.#retry(pending, now);
    } else this.#settle(pending, now, { status: 'failed', cause, error: message, handler, spans });
  }

  #lose(pending: Pending, reason: string, { spec }: EntryContext, now: number, handler?: string): void {
    if (spec.delivery === 'drop') this.#drop(pending, reason, now, handler);
    else this.#retry(pending, now);
  }

  #retry(pending: Pending, now: number): void {
    pending.route = undefined;
    pending.notBefore = now + backoffMs(FIRST_BACKOFF_MS, MAX_BACKOFF_MS, pending.ids.length - 1);
    this.#due.add(pending);
  }

  #expire(ctx: EntryContext, now: number): void {
    const { delivery, timeoutMs } = ctx.spec;
    const error = `no result within ${timeoutMs} ms${ctx.route ? '' : `: ${ctx.reason}`}`;
    const giveUp = (pending: Pending): void => {
      if (delivery === 'drop') this.#drop(pending, error, now);
      else this.#settle(pending, now, { status: 'failed', cause: 'timeout', error });
    };
    for (const pending of this.#open) {
      if (now >= pending.deadline) {
        this.#slack = 1;
        giveUp(pending);
      } else if (delivery === 'retry' && pending.route && now - pending.sentAt > RESEND_AFTER * timeoutMs)
        this.#retry(pending, now);
    }
    // In retry mode, waiting one's turn behind packets that get results is no reason to fail.
    if (delivery === 'retry' && now - this.#progressAt < timeoutMs) return;
    while (now >= (this.#waiting[0]?.deadline ?? Number.POSITIVE_INFINITY)) giveUp(this.#waiting.shift() as Pending);
  }

  #dispatch(ctx: EntryContext, now: number): void {
    const { route, spec, capacity } = ctx;
    if (route === undefined) return;
    for (const pending of this.#due) {
      if (pending.notBefore > now) continue;
      this.#due.delete(pending);
      this.counts.retried++;
      this.#send(pending, route, ctx, now);
    }
    const window = Math.min(spec.queue, capacity + Math.floor(this.#slack));
    while (this.#open.size < window && this.#waiting.length > 0) {
      const pending = this.#waiting.shift() as Pending;
      if (spec.delivery === 'retry') pending.deadline = now + spec.timeoutMs;
      if (isStale(spec, pending.deadline - now, this.#waiting.length > 0)) this.#drop(pending, 'it was stale', now);
      else this.#send(pending, route, ctx, now);
    }
  }

  #send(pending: Pending, route: Route, ctx: EntryContext, now: number): void {
    const id = ctx.nextId();
    const { sequence, isolate, packet } = pending;
    pending.ids.push(id);
    pending.route = route;
    pending.sentAt = now;
    this.#byId.set(id, pending);
    this.#open.add(pending);
    this.#effects.push({ type: 'send', id, sequence, route, budgetMs: pending.deadline - now, isolate, packet });
  }

  #drop(pending: Pending, error: string, now: number, handler?: string): void {
    this.#settle(pending, now, { status: 'dropped', cause: 'stale', error, handler });
  }

  #settle(pending: Pending, now: number, how: Pick<Outcome, 'status'> & Partial<Outcome>): void {
    const { sequence, ids, acceptedAt, sentAt } = pending;
    for (const id of ids) this.#byId.delete(id);
    this.#open.delete(pending);
    this.#due.delete(pending);
    this.#pendingBytes -= pending.packet.body.length;
    this.counts[how.status === 'ok' ? 'completed' : how.status]++;
    if (ids.length > 0 && how.cause !== 'timeout') this.#progressAt = now;
    const times = { totalMs: now - acceptedAt, waitMs: (ids.length > 0 ? sentAt : now) - acceptedAt };
    const outcome = { sequence, attempts: ids.length, ...times, error: '', type: '', body: NO_BODY, spans: [], ...how };
    this.#effects.push({ type: 'settle', outcome });
  }
}

/**
 * Whether a packet at the head of a queue is not worth starting. In drop mode one past half its time gives way to a newer one;
 * otherwise an overloaded chain would work only on packets that are about to expire.
 */
export const isStale = (
  { delivery, timeoutMs }: Pick<ChainSpec, 'delivery' | 'timeoutMs'>,
  leftMs: number,
  hasNewer: boolean,
): boolean => leftMs <= 0 || (delivery === 'drop' && hasNewer && leftMs < timeoutMs / 2);
