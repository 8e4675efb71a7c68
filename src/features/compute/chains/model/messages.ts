import { type Static, Type } from 'typebox';
import { Closed, NodeIdSchema, Str, Whole } from '#model/record-schemas.ts';
import { Spans } from '#features/monitoring/telemetry/model.ts';
import { CHAIN_LIMITS, ChainName, HandlerName, SessionName } from '../model.ts';

// What peers send each other for a packet. Each header is followed by a body, which may be empty.

export const MediaType = Type.String({ pattern: '^[ -~]{0,256}$' });
export const DEFAULT_MEDIA_TYPE = 'application/octet-stream';
export const MAX_ERROR_LENGTH = 400;
export const NO_BODY = new Uint8Array(0);

/** One stage per handler. The entry chooses it, so that all inputs of a join meet on one machine. */
const Route = Type.Array(Closed({ node: NodeIdSchema, task: Str(63) }), {
  maxItems: CHAIN_LIMITS.handlers,
});
export type Route = Static<typeof Route>;

const Work = Closed({
  kind: Type.Literal('work'),
  chain: ChainName,
  session: SessionName,
  entry: NodeIdSchema,
  /** Names the attempt at its entry. */
  id: Whole(),
  sequence: Whole(),
  route: Route,
  /** Positions in the route. The entry is -1 as a sender, and the route's length where it joins several results. */
  from: Whole(-1, CHAIN_LIMITS.handlers),
  to: Whole(0, CHAIN_LIMITS.handlers),
  /** Time left, rather than a deadline: clocks differ. */
  budgetMs: Type.Number(),
  /** It may have crashed a handler, so it shares a replica with no other packet. */
  isolate: Type.Boolean(),
  type: MediaType,
  spans: Spans,
});
export type Work = Static<typeof Work>;

const Result = Closed({ kind: Type.Literal('result'), id: Whole(), type: MediaType, spans: Spans });

const Failure = Closed({
  kind: Type.Literal('failure'),
  id: Whole(),
  /** `crashed`: the handler broke off with only this packet; `interrupted`: with others too. `rejected`: a 4xx answer. */
  cause: Type.Enum(['unavailable', 'stale', 'crashed', 'interrupted', 'rejected', 'error', 'too_large', 'timeout']),
  message: Str(MAX_ERROR_LENGTH),
  /** Where it failed. */
  handler: Type.Optional(HandlerName),
  spans: Spans,
});
export type Failure = Static<typeof Failure>;

/** The sender's stream to `node` broke, perhaps with packets in it. */
const LinkLost = Closed({ kind: Type.Literal('link-lost'), node: NodeIdSchema });

export const Message = Type.Union([Work, Result, Failure, LinkLost]);
export type Message = Static<typeof Message>;

/** From a client, in a stream. `size` replaces a body that is too large for a frame. */
export const PacketHeader = Closed({ type: Type.Optional(MediaType), size: Type.Optional(Whole()) });

export interface Packet {
  readonly body: Uint8Array;
  /** Its media type. Default: application/octet-stream. */
  readonly type?: string | undefined;
}

export interface PacketResult {
  /** Counts the session's packets on the machine where they enter. */
  readonly sequence: number;
  readonly status: 'ok' | 'failed' | 'dropped';
  /** Absent if it is ok. */
  readonly cause?: Failure['cause'];
  readonly error: string;
  readonly attempts: number;
  readonly totalMs: number;
  readonly type: string;
  readonly body: Uint8Array;
}
