import { encode } from '@ipld/dag-cbor';
import { Type } from 'typebox';
import type { ChunkId } from '#model/backups.ts';
import { decodeCbor } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import type { Clock } from '#ports/clock.ts';
import { type ArrivedChunk, DIRECT_OFFER_MS, type DirectChunks, type DirectOffer } from '#ports/direct-chunks.ts';
import type { Route, TakeConnection, TcpAddress } from '#ports/fast-route.ts';
import { type Log, SILENT_LOG } from '#ports/log.ts';
import type { Transport } from '#ports/transport.ts';
import type { FastConnections } from '#services/fast/fast-connections.ts';
import { handOver, routeFor } from '#services/fast/hand-over.ts';

// Fetches chunks over a direct connection (`ports/direct-chunks.ts`) where one is possible. The peer is asked for an offer, which is
// cached. After a connection has failed, the peer's chunks use streams for `RETRY_MS`.

const ASK_TIMEOUT_MS = 2_000;
const TAKE_MS = 30_000;
const RETRY_MS = 60_000;

const OfferMessage = checker(
  Type.Object({
    port: Type.Integer({ minimum: 1, maximum: 65_535 }),
    identity: Type.String({ maxLength: 128 }),
    key: Type.Unsafe<Uint8Array>(Type.Any()),
  }),
);

export interface DirectChannel {
  /**
   * Fetches and stores chunks, and reports them as they arrive. True means that the peer lacks the rest; false, that the rest must be
   * fetched another way. Throws the store's errors, and `aborted`.
   */
  fetch(
    ids: readonly ChunkId[],
    from: NodeId,
    leaseMs: number,
    onArrived: (chunks: readonly ArrivedChunk[]) => void,
    signal: AbortSignal,
  ): Promise<boolean>;
  /** Returns undefined for other methods. */
  onRequest(method: string, signal: AbortSignal): Promise<Uint8Array> | undefined;
}

interface CachedOffer {
  /** Undefined if the peer cannot be reached directly. */
  readonly offer: Promise<DirectOffer | undefined>;
  readonly untilMs: MonoMs;
  /** Set once its port is known to be reachable. */
  address?: TcpAddress;
}

export function createDirectChannel(deps: {
  readonly transport: Pick<Transport, 'request' | 'hostOf'>;
  readonly fast: Pick<FastConnections, 'connect' | 'expect'>;
  readonly chunks: DirectChunks;
  readonly clock: Pick<Clock, 'mono'>;
  /** The RPC method that asks for an offer. */
  readonly method: string;
  readonly log?: Log;
}): DirectChannel {
  const { transport, fast, chunks, clock, method, log = SILENT_LOG } = deps;
  const offers = new Map<NodeId, CachedOffer>();
  const take: TakeConnection = (handover) => chunks.takeConnection(handover, AbortSignal.timeout(TAKE_MS));

  const remember = (peer: NodeId, offer: CachedOffer['offer'], ms: number): CachedOffer => {
    for (const [id, { untilMs }] of offers) if (untilMs <= clock.mono()) offers.delete(id);
    const cached = { offer, untilMs: (clock.mono() + ms) as MonoMs };
    offers.set(peer, cached);
    return cached;
  };

  function markUnreachable(peer: NodeId, error: unknown): undefined {
    log.info(
      { peer, method, error: String(error) },
      'no direct connection: chunks come over the agents, which takes longer',
    );
    remember(peer, Promise.resolve(undefined), RETRY_MS);
  }

  function offerOf(peer: NodeId): CachedOffer {
    const cached = offers.get(peer);
    if (cached !== undefined && cached.untilMs > clock.mono()) return cached;
    const offer = askForOffer(transport, peer, method).catch((error: unknown) => markUnreachable(peer, error));
    return remember(peer, offer, DIRECT_OFFER_MS / 2);
  }

  /** Throws unreachable. */
  async function findRoute(peer: NodeId): Promise<Route | undefined> {
    try {
      const connection = await fast.connect(peer);
      return connection && (await routeFor(connection, take));
    } catch (cause) {
      throw new TaskOrgError('unreachable', toTaskOrgError(cause).message, { cause });
    }
  }

  async function makeOffer(signal: AbortSignal): Promise<Uint8Array> {
    const { identity, key } = await chunks.offerDirect(signal);
    const expiry = AbortSignal.timeout(DIRECT_OFFER_MS);
    const { port } = await fast.expect(identity, (socket) => handOver(socket, take).catch(() => {}), expiry);
    return encode({ port, identity, key });
  }

  return {
    fetch: async (ids, from, leaseMs, onArrived, signal) => {
      if (transport.hostOf(from) === undefined) return false;
      const cached = offerOf(from);
      const offer = await cached.offer;
      signal.throwIfAborted();
      if (offer === undefined) return false;
      const fetchOver = async (route: Route | undefined): Promise<boolean> => {
        for await (const some of chunks.fetchDirect({ route, offer, ids, leaseMs }, signal)) onArrived(some);
        return true;
      };
      try {
        return await fetchOver(cached.address).catch(async (error: unknown) => {
          if (toTaskOrgError(error).code !== 'not_found') throw error;
          const route = await findRoute(from);
          if (route !== undefined && 'port' in route) cached.address = route;
          return route !== undefined && (await fetchOver(route));
        });
      } catch (error) {
        signal.throwIfAborted();
        const { code } = toTaskOrgError(error);
        // The chunk may be damaged on the peer. Over a stream the sender verifies it and sets it aside.
        if (code === 'invalid_input') return false;
        if (code !== 'unreachable') throw error;
        if (offers.get(from) === cached) markUnreachable(from, error);
        return false;
      }
    },
    onRequest: (asked, signal) => (asked === method ? makeOffer(signal) : undefined),
  };
}

export async function askForOffer(
  transport: Pick<Transport, 'request'>,
  peer: NodeId,
  method: string,
): Promise<DirectOffer> {
  const payload = await transport.request(peer, method, new Uint8Array(0), { timeoutMs: ASK_TIMEOUT_MS });
  const decoded = decodeCbor(payload, payload.length);
  const checked = decoded.ok ? OfferMessage(decoded.value, payload.length) : decoded;
  if (!checked.ok || !(checked.value.key instanceof Uint8Array))
    throw new TaskOrgError('invalid_input', 'an offer of chunks that cannot be read');
  return checked.value;
}
