import { encode } from '@ipld/dag-cbor';
import { Type } from 'typebox';
import type { ChunkId } from '../../model/backups.ts';
import { decodeCbor } from '../../model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import type { MonoMs, NodeId } from '../../model/ids.ts';
import { checker } from '../../model/record-schemas.ts';
import type { Clock } from '../../ports/clock.ts';
import { type ArrivedChunk, DIRECT_OFFER_MS, type DirectChunks, type DirectOffer } from '../../ports/direct-chunks.ts';
import { type Log, SILENT_LOG } from '../../ports/log.ts';
import type { Transport } from '../../ports/transport.ts';

// Whether chunks of a peer can be fetched directly (`ports/direct-chunks.ts`): it is asked for an offer, which is used for a while. A
// firewall between the two, a forwarded port or an older version costs one try in a while, and nothing else.

const ASK_TIMEOUT_MS = 2_000;
/** A peer that could not be reached so is left alone for. */
const SHUT_MS = 60_000;

const OfferMessage = checker(
  Type.Object({
    port: Type.Integer({ minimum: 1, maximum: 65_535 }),
    identity: Type.String({ maxLength: 128 }),
    key: Type.Unsafe<Uint8Array>(Type.Any()),
  }),
);

export interface DirectChannel {
  /**
   * Fetches and stores chunks, and says which came, as they do. False: the others must be fetched another way; true: the peer lacks them.
   * Throws what storing them throws, and `aborted`.
   */
  fetch(
    ids: readonly ChunkId[],
    from: NodeId,
    leaseMs: number,
    onArrived: (chunks: readonly ArrivedChunk[]) => void,
    signal: AbortSignal,
  ): Promise<boolean>;
  /** Undefined: not its method. */
  onRequest(method: string, signal: AbortSignal): Promise<Uint8Array> | undefined;
}

/** For exchanges without one. */
export const NO_DIRECT_LINE: DirectChannel = { fetch: async () => false, onRequest: () => undefined };

interface Known {
  /** Undefined: it cannot be reached so. */
  readonly offer: Promise<DirectOffer | undefined>;
  readonly untilMs: MonoMs;
}

export function createDirectChannel(deps: {
  readonly transport: Pick<Transport, 'request' | 'hostOf'>;
  readonly chunks: DirectChunks;
  readonly clock: Pick<Clock, 'mono'>;
  /** By which offers are asked for. */
  readonly method: string;
  readonly log?: Log;
}): DirectChannel {
  const { transport, chunks, clock, method, log = SILENT_LOG } = deps;
  const known = new Map<NodeId, Known>();

  const remember = (peer: NodeId, offer: Known['offer'], ms: number): Known => {
    for (const [id, { untilMs }] of known) if (untilMs <= clock.mono()) known.delete(id);
    const one = { offer, untilMs: (clock.mono() + ms) as MonoMs };
    known.set(peer, one);
    return one;
  };

  function shut(peer: NodeId, error: unknown): undefined {
    log.info(
      { peer, method, error: String(error) },
      'no direct connection: chunks come over the agents, which takes longer',
    );
    remember(peer, Promise.resolve(undefined), SHUT_MS);
  }

  function offerOf(peer: NodeId): Known {
    const one = known.get(peer);
    if (one !== undefined && one.untilMs > clock.mono()) return one;
    const asked = transport.request(peer, method, new Uint8Array(0), { timeoutMs: ASK_TIMEOUT_MS }).then(readOffer);
    const offer = asked.catch((error: unknown) => shut(peer, error));
    return remember(peer, offer, DIRECT_OFFER_MS / 2);
  }

  return {
    fetch: async (ids, from, leaseMs, onArrived, signal) => {
      const host = transport.hostOf(from);
      if (host === undefined) return false;
      const one = offerOf(from);
      const offer = await one.offer;
      signal.throwIfAborted();
      if (offer === undefined) return false;
      try {
        for await (const some of chunks.fetchDirect({ host, offer, ids, leaseMs }, signal)) onArrived(some);
        return true;
      } catch (error) {
        signal.throwIfAborted();
        const { code } = toTaskOrgError(error);
        // Damaged there, maybe: over a stream it is verified, and set aside, by whoever gives it.
        if (code === 'invalid_input') return false;
        if (code !== 'unreachable') throw error;
        if (known.get(from) === one) shut(from, error);
        return false;
      }
    },
    onRequest: (asked, signal) =>
      asked === method ? chunks.offerDirect(signal).then((offer) => encode({ ...offer })) : undefined,
  };
}

function readOffer(payload: Uint8Array): DirectOffer {
  const decoded = decodeCbor(payload, payload.length);
  const checked = decoded.ok ? OfferMessage(decoded.value, payload.length) : decoded;
  if (!checked.ok || !(checked.value.key instanceof Uint8Array))
    throw new TaskOrgError('invalid_input', 'an offer of chunks that cannot be read');
  return checked.value;
}
