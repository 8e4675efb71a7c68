import { encode } from '@ipld/dag-cbor';
import type { Peer } from '#core/peer/peer.ts';
import type { PeerEffect, PeerEvent } from '#core/peer/types.ts';
import { dumpState } from '#core/state/snapshot.ts';
import { decodeCbor } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import { type LogIndex, logIndex, type NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { type CommittedEntries, decodeGossip, encodeGossip } from '#model/message-schemas.ts';
import type { Clock } from '#ports/clock.ts';
import type { Log } from '#ports/log.ts';
import type { Store } from '#ports/store.ts';
import type { ByteStream, Transport } from '#ports/transport.ts';
import type { Persistence } from './persistence.ts';
import { decodeSnapshot, encodeSnapshot } from './snapshot-stream.ts';

// Both sides of catching up: a lagging peer fetches a range of committed log entries from any neighbour or, if the
// range was compacted, a snapshot of the whole state from the leader. A snapshot is checked before it is installed.

export const METHOD_ENTRIES = 'log.entries';
export const METHOD_SNAPSHOT = 'state.snapshot';
const FETCH_TIMEOUT_MS = 2000;
const SNAPSHOT_TIMEOUT_MS = 120_000;
/** A peer gets one snapshot at a time, at most this often: each holds the whole state in memory until it is read. */
const SNAPSHOT_EVERY_MS = 1000;

export interface CatchUp {
  fetchEntries(from: LogIndex, to: LogIndex, peers: readonly NodeId[]): void;
  fetchSnapshot(effect: Extract<PeerEffect, { type: 'fetch-snapshot' }>): void;
  serveEntries(payload: Uint8Array): Promise<Uint8Array>;
  serveSnapshot(from: NodeId, stream: ByteStream): Promise<void>;
}

export function createCatchUp(deps: {
  readonly clock: Clock;
  readonly peer: Peer;
  readonly transport: Transport;
  readonly store: Store;
  readonly persistence: Persistence;
  readonly log: Log;
  readonly post: (event: PeerEvent) => void;
}): CatchUp {
  const { peer, transport, store, persistence, log, post } = deps;
  let fetchingEntries = false;
  let fetchingSnapshot = false;
  /** When each peer may have the next snapshot; infinite while it is being served one. */
  const snapshotAt = new Map<NodeId, number>();

  const rangeFrom = async (from: LogIndex, to: LogIndex, neighbours: readonly NodeId[]): Promise<void> => {
    for (const neighbour of neighbours) {
      try {
        const bytes = await transport.request(neighbour, METHOD_ENTRIES, encode({ from, to }), {
          timeoutMs: FETCH_TIMEOUT_MS,
        });
        const decoded = decodeGossip('log', bytes);
        if (!decoded.ok) continue;
        const entries = decoded.value.message as CommittedEntries;
        if (entries.entries.length === 0) continue;
        post({ type: 'range-reply', entries });
        return;
      } catch (error) {
        log.debug({ neighbour, error: String(error) }, 'range request failed');
      }
    }
  };

  const snapshotFrom = async (effect: Extract<PeerEffect, { type: 'fetch-snapshot' }>): Promise<void> => {
    const signal = AbortSignal.timeout(SNAPSHOT_TIMEOUT_MS);
    const stream = await transport.openStream(effect.from, METHOD_SNAPSHOT, encode({ index: effect.index }), signal);
    const { index, term, membership, epoch, pairs } = await decodeSnapshot(stream.source, peer.state().catalog);
    if (index < effect.index)
      throw new TaskOrgError('refused', 'the snapshot offered is older than the one announced', { retryable: true });
    if ((epoch ?? '') !== (peer.epochField().epoch ?? ''))
      throw new TaskOrgError('refused', 'the snapshot offered is of another epoch of the cluster', { retryable: true });
    await persistence.exclusive(() => store.installSnapshot({ index, term, membership, pairs: asyncOf(pairs) }));
    log.info({ from: effect.from, index, pairs: pairs.length }, 'snapshot installed');
    post({ type: 'snapshot-installed', index, term, membership, pairs });
  };

  return {
    fetchEntries: (from, to, neighbours) => {
      if (fetchingEntries) return;
      fetchingEntries = true;
      void rangeFrom(from, to, neighbours).finally(() => {
        fetchingEntries = false;
      });
    },
    fetchSnapshot: (effect) => {
      if (fetchingSnapshot) return;
      fetchingSnapshot = true;
      snapshotFrom(effect)
        .catch((error: unknown) =>
          log.warn({ from: effect.from, error: String(error) }, 'snapshot not fetched; will be offered again'),
        )
        .finally(() => {
          fetchingSnapshot = false;
        });
    },
    serveEntries: async (payload) => {
      const decoded = decodeCbor(payload, LIMITS.rpcFrameBytes);
      const { from, to } = (decoded.ok ? (decoded.value ?? {}) : {}) as { from: number; to: number };
      if (!Number.isSafeInteger(from) || !Number.isSafeInteger(to) || from < 1 || to < from)
        throw new TaskOrgError('invalid_input', 'a range needs 1 <= from <= to');
      const commit = peer.consensus().commit;
      const end = Math.min(to, from + LIMITS.appendEntries, commit + 1);
      const all = end > from ? peer.logEntries(logIndex(from), logIndex(end)) : [];
      let bytes = 0;
      const entries = all.filter(
        (e) => (bytes += 64 + (e.payload.kind === 'command' ? e.payload.bytes.length : 0)) <= LIMITS.appendBytes,
      );
      const prevTerm = peer.termAt(logIndex(from - 1));
      const range = prevTerm === undefined ? { prevTerm: 0, entries: [] } : { prevTerm, entries };
      const message = { prevIndex: logIndex(from - 1), ...range, commit, ...peer.epochField() };
      return encodeGossip({ topic: 'log', message });
    },
    serveSnapshot: async (to, stream) => {
      const now = deps.clock.mono();
      for (const [id, at] of snapshotAt) if (at <= now) snapshotAt.delete(id);
      if (snapshotAt.has(to)) throw new TaskOrgError('busy', 'a snapshot was asked for just now', { retryable: true });
      snapshotAt.set(to, Number.POSITIVE_INFINITY);
      try {
        await sendSnapshot(stream);
      } finally {
        snapshotAt.set(to, now + SNAPSHOT_EVERY_MS);
      }
    },
  };

  async function sendSnapshot(stream: ByteStream): Promise<void> {
    const view = peer.consensus();
    const state = peer.state();
    // Dumped synchronously, so that it is the state at one index; the peer keeps running while it is streamed.
    const pairs = [...dumpState(state)];
    const index = state.applied;
    const term = peer.termAt(index) ?? view.term;
    // The voters at this index, not the newest: an uncommitted change may still be undone.
    const membership = peer.membershipAt(index);
    for (const part of encodeSnapshot({ ...peer.epochField(), index, term, membership }, pairs))
      await stream.write(part);
    await stream.end();
  }
}

async function* asyncOf<T>(items: readonly T[]): AsyncGenerator<T> {
  yield* items;
}
