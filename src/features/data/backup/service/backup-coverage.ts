import { encode } from '@ipld/dag-cbor';
import { type Static, Type } from 'typebox';
import type { Coverage, Observation } from '#core/backup/missing-writes.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import type { DataSetId } from '#model/backups.ts';
import { readMessage } from '#model/cbor.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import {
  type Checked,
  ChunkIdSchema,
  checker,
  DataSetIdSchema,
  GenerationSchema,
  NodeIdSchema,
  Null,
  Whole,
} from '#model/record-schemas.ts';
import type { Transport } from '#ports/transport.ts';
import { isThere } from '#services/api/task-data.ts';
import type { BackupContext } from './context.ts';

// Tracks until when each backup was up to date. The holders keep this in memory for the report after a failover
// (core/backup/missing-writes.ts).

export const METHOD_COVERED = 'data.covered';
export const METHOD_COVERAGE = 'data.coverage';
const TIMEOUT_MS = 2000;
const MESSAGE_BYTES = 4096;

const Aged = Type.Object({
  root: ChunkIdSchema,
  generation: GenerationSchema,
  isFinal: Type.Boolean(),
  agoMs: Whole(),
});
const Answer = Type.Object({ coverage: Null(Aged), heardAgoMs: Null(Whole()) });
const checkNotice = checker(Type.Object({ set: DataSetIdSchema, coverage: Aged }));
const checkQuestion = checker(Type.Object({ set: DataSetIdSchema, node: NodeIdSchema }));
const checkAnswer = checker(Answer);

const decode = <T>(bytes: Uint8Array, check: (value: unknown) => Checked<T>): T =>
  readMessage(bytes, check, 'the coverage of a backup', MESSAGE_BYTES);

export interface BackupCoverage {
  /** Tells the holders that all writes before `at` are in a backup. A lost notice only makes a report less exact. */
  announce(set: DataSetId, coverage: Coverage, at: MonoMs, holders: readonly NodeId[]): void;
  /** Asks the holders and the master for the coverage and when they last heard from `node`. Omits failures. */
  collect(set: DataSetId, node: NodeId, holders: readonly NodeId[]): Promise<Observation[]>;
  onRequest(method: string, payload: Uint8Array, from: NodeId): Promise<Uint8Array> | undefined;
}

export function createBackupCoverage(
  { peer, clock }: Pick<BackupContext, 'peer' | 'clock'>,
  transport: Pick<Transport, 'request'>,
): BackupCoverage {
  const latest = new Map<DataSetId, Coverage & { readonly at: number }>();
  const ago = (at: number): number => Math.max(0, Math.round(clock.mono() - at));

  async function onNotice(payload: Uint8Array, from: NodeId): Promise<Uint8Array> {
    const { set, coverage } = decode(payload, checkNotice);
    const { agoMs, root, generation, isFinal } = coverage;
    const owner = ownerOf(peer.state(), set);
    // A replica that was replaced says nothing about its successor's writes.
    if (owner !== undefined && lastHolder(owner.task, owner.slot) === from)
      latest.set(set, { root, generation, isFinal, at: clock.mono() - agoMs });
    if (latest.size > LIMITS.dataSets)
      for (const id of latest.keys()) if (!peer.state().dataSets.has(id)) latest.delete(id);
    return encode({});
  }

  async function onQuestion(payload: Uint8Array): Promise<Uint8Array> {
    const { set, node } = decode(payload, checkQuestion);
    const found = latest.get(set);
    const heardAt = peer.members().get(node)?.lastHeardAt;
    const answer: Static<typeof Answer> = {
      coverage: found
        ? { root: found.root, generation: found.generation, isFinal: found.isFinal, agoMs: ago(found.at) }
        : null,
      heardAgoMs: heardAt === undefined ? null : ago(heardAt),
    };
    return encode(answer);
  }

  function onRequest(method: string, payload: Uint8Array, from: NodeId): Promise<Uint8Array> | undefined {
    if (method === METHOD_COVERED) return onNotice(payload, from);
    return method === METHOD_COVERAGE ? onQuestion(payload) : undefined;
  }

  const request = async (to: NodeId, method: string, payload: Uint8Array): Promise<Uint8Array> =>
    await ((to === peer.self && onRequest(method, payload, to)) ||
      transport.request(to, method, payload, { timeoutMs: TIMEOUT_MS }));

  return {
    onRequest,
    announce: (set, coverage, at, holders) => {
      const payload = encode({ set, coverage: { ...coverage, agoMs: ago(at) } });
      for (const to of holders.filter(isThere(peer))) request(to, METHOD_COVERED, payload).catch(() => {});
    },
    collect: async (set, node, holders) => {
      const master = peer.leader();
      const askedAt = clock.mono();
      const ask = async (to: NodeId): Promise<Observation> => {
        const { coverage, heardAgoMs } = decode(await request(to, METHOD_COVERAGE, encode({ set, node })), checkAnswer);
        // Both conversions err towards a longer window, by up to the request's round trip.
        return {
          coverage: coverage === null ? undefined : { ...coverage, at: askedAt - coverage.agoMs },
          heardAt: heardAgoMs === null ? undefined : clock.mono() - heardAgoMs,
          isMaster: to === master,
        };
      };
      const asked = [...new Set([peer.self, master ?? peer.self, ...holders])].filter(isThere(peer));
      const answers = await Promise.allSettled(asked.map(ask));
      return answers.flatMap((answer) => (answer.status === 'fulfilled' ? [answer.value] : []));
    },
  };
}
