import { buffer } from 'node:stream/consumers';
import { Type } from 'typebox';
import type { ChunkId, DataSetId } from '#model/backups.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { Bytes, type Checked, Closed, checker, Null } from '#model/record-schemas.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { StreamServer } from '#ports/transport.ts';
import type { FeatureContext } from '#features/context.ts';
import { candidates, withReason } from '../core/machines.ts';
import { type Failure, OFFSITE_LIMITS, type Target, TargetName, targets } from '../model.ts';
import { CHUNKS_PER_QUESTION, failureOf, Question, StoredSnapshot, StoredStack } from '../runner/protocol.ts';
import { openAccess, readConnection } from './access.ts';
import { inRunner } from './runner-process.ts';

// Reads snapshots of a target for the file browser and for test stacks. A runner on a machine that can reach the target answers, and ends when idle.

const METHOD_READ = 'offsite.read';
const IDLE_MS = 120_000;
const MAX_ANSWER_BYTES = CHUNKS_PER_QUESTION * LIMITS.rpcFrameBytes;

const checkRequest = checker(Closed({ name: TargetName, question: Question }));
const checkSnapshots = checker(Type.Array(StoredSnapshot));
const checkStack = checker(Null(StoredStack));
const checkChunks = checker(Type.Array(Bytes));

export type OffsiteReader = ReturnType<typeof createReader>;

export function createReader({ driver, dataKeys, clusterId, allowList, transport }: FeatureContext) {
  const { peer } = driver;
  const runners = new Map<string, ReturnType<typeof startRunner>>();
  /** By target: the machine that answered last. */
  const lastNodes = new Map<string, NodeId>();

  function find(name: string): Target {
    const target = targets.get(peer.state(), name);
    if (target) return target;
    throw new TaskOrgError('not_found', `there is no off-site target ${name}`, { hint: 'task-org offsite ls' });
  }

  /** A run adds and removes snapshots and packs, so a runner that started before it is out of date. */
  const revisionOf = ({ addedAt, snapshot, results }: Target): string => `${addedAt} ${snapshot?.at} ${results[0]?.id}`;

  function startRunner(target: Target) {
    const { location, credentials, recoveryKey } = openAccess(dataKeys, target.name, target.sealed);
    const job = {
      connection: readConnection(location, credentials),
      settings: target.settings,
      recoveryKey,
      clusterId,
    };
    const stop = new AbortController();
    const { promise: started, resolve: onStart } = Promise.withResolvers<(question: Question) => Promise<unknown>>();
    void inRunner(
      { ...job, kind: 'read', allow: allowList.entries() },
      { signal: stop.signal, stallMs: IDLE_MS, onStart },
    ).finally(() => stop.abort());
    return { revision: revisionOf(target), stop, started };
  }

  async function answerHere(name: string, question: Question): Promise<unknown> {
    const target = find(name);
    let runner = runners.get(name);
    if (runner?.revision !== revisionOf(target)) runner?.stop.abort();
    if (runner === undefined || runner.stop.signal.aborted) runners.set(name, (runner = startRunner(target)));
    const { stop, started } = runner;
    return await (await started)(question).catch((error: unknown) => {
      stop.abort();
      throw error;
    });
  }

  async function ask<T>(
    name: string,
    question: Question,
    check: (value: unknown) => Checked<T>,
    signal: AbortSignal,
  ): Promise<T> {
    const { state, isAlive } = driver.clusterView();
    const { settings, results } = find(name);
    const first = [lastNodes.get(name) ?? results[0]?.node ?? peer.self, peer.self];
    let failure: Failure | undefined;
    for (const node of candidates(state, settings, first).filter(isAlive).slice(0, OFFSITE_LIMITS.machines))
      try {
        lastNodes.set(name, node);
        if (node === peer.self) return (await unlessAborted(answerHere(name, question), signal)) as T;
        const until = AbortSignal.any([signal, AbortSignal.timeout(IDLE_MS)]);
        const stream = await transport.openStream(node, METHOD_READ, encodeCbor({ name, question }), until);
        await stream.end();
        return readMessage(await buffer(stream.source), check, METHOD_READ, MAX_ANSWER_BYTES);
      } catch (error) {
        signal.throwIfAborted();
        lastNodes.delete(name);
        failure = withReason(state, failure, node, failureOf(error));
      }
    throw new TaskOrgError(
      'refused',
      `off-site target ${name} cannot be read: ${failure?.message ?? 'its machine is down'}`,
    );
  }

  const serve: StreamServer = async (_from, _method, payload, stream) => {
    try {
      const { name, question } = readMessage(payload, checkRequest, METHOD_READ, LIMITS.rpcFrameBytes);
      await stream.write(encodeCbor(await answerHere(name, question)));
      await stream.end();
    } catch (error) {
      stream.abort(toTaskOrgError(error));
    }
  };

  return {
    targets: (): string[] => [...targets.all(peer.state()).keys()].sort(),
    /** Newest first. */
    snapshots: (name: string, set: DataSetId, signal: AbortSignal) => ask(name, set, checkSnapshots, signal),
    /** From the newest snapshot up to `atMs` that has tasks of the stack. Null if there is none. */
    stack: (name: string, stack: string, atMs: number, signal: AbortSignal) =>
      ask(name, { stack, atMs }, checkStack, signal),
    /** The stored forms of up to CHUNKS_PER_QUESTION chunks, in their order. Empty ones mean damage at the target. */
    chunks: (name: string, ids: readonly ChunkId[], signal: AbortSignal) => ask(name, [...ids], checkChunks, signal),
    onStream: ((...args) => (args[1] === METHOD_READ ? serve(...args) : undefined)) satisfies StreamServer,
    stop: (): void => {
      for (const { stop } of runners.values()) stop.abort();
    },
  };
}
