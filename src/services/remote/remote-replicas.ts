import { encode } from '@ipld/dag-cbor';
import { Type } from 'typebox';
import { Compile } from 'typebox/compile';
import { lastHolder } from '#core/state/apply-slots.ts';
import { placedReplica, provisionalReplicas } from '../placed-replica.ts';
import { replicaKey } from '#core/peer/facts-store.ts';
import type { Peer } from '#core/peer/peer.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { keepsContainers } from '#core/state/restarts.ts';
import type { RuntimeDriver } from '#driver/runtime-driver.ts';
import { decodeCbor } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { checker } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import type { ExecOptions, LogChunk, LogOptions, ReplicaStats, Runtime } from '#ports/runtime.ts';
import type { ByteStream, Transport } from '#ports/transport.ts';
import { decodeFrames, encodeError, encodeFrame, errorOfFrame, FRAME, type StreamFrame } from './stream-frames.ts';
import { taskAt } from '#model/task-update.ts';
import { USAGE } from '../api/schemas.ts';
import { tryAsk } from './ask-peer.ts';

// Logs, exec and stats of a replica, local or on another peer. On the wire the replica id is `copyId`, which released peers
// expect.

export const METHOD_LOGS = 'copy.logs';
export const METHOD_EXEC = 'copy.exec';
export const METHOD_STATS = 'copies.stats';
const STATS_TIMEOUT_MS = 3000;

const LogsRequest = Compile(
  Type.Object({
    copyId: Type.String({ maxLength: 256 }),
    runtime: Type.String(),
    options: Type.Object({
      follow: Type.Boolean(),
      tail: Type.Integer({ minimum: 0, maximum: LIMITS.logsTailLines }),
      timestamps: Type.Boolean(),
      lastRun: Type.Optional(Type.Boolean()),
    }),
  }),
);
const ExecRequest = Compile(
  Type.Object({
    copyId: Type.String({ maxLength: 256 }),
    runtime: Type.String(),
    options: Type.Object({
      // More words than fit into the HTTP header that carries them to the first peer.
      command: Type.Array(Type.String({ maxLength: 32_768 }), { minItems: 1, maxItems: 8192 }),
      env: Type.Record(Type.String(), Type.String()),
      tty: Type.Boolean(),
      interactive: Type.Boolean(),
      detach: Type.Optional(Type.Boolean()),
      user: Type.String({ maxLength: 64 }),
      workdir: Type.String({ maxLength: 4096 }),
      size: Type.Union([
        Type.Null(),
        Type.Object({
          columns: Type.Integer({ minimum: 1, maximum: 10_000 }),
          rows: Type.Integer({ minimum: 1, maximum: 10_000 }),
        }),
      ]),
    }),
  }),
);

const checkStats = checker(Type.Array(Type.Object({ copyId: Type.String({ maxLength: 256 }), ...USAGE })));
const encodeRequest = (replicaId: ReplicaId, runtime: string, options: LogOptions | ExecOptions): Uint8Array =>
  encode({ copyId: replicaId, runtime, options: { ...options } });
/** Undefined fits no request. */
const read = (payload: Uint8Array): unknown => {
  const decoded = decodeCbor(payload, LIMITS.rpcFrameBytes);
  return decoded.ok ? decoded.value : undefined;
};

export interface ReplicaStatsRow extends ReplicaStats {
  readonly copyId: ReplicaId;
}

export interface RemoteReplicas {
  /** Where the slot's replica is. Throws not_found when it has none now. `orStopped`: a container that is kept will do. */
  expectReplica(
    task: TaskRecord,
    slot: number,
    orStopped?: boolean,
  ): { readonly node: NodeId; readonly replicaId: ReplicaId };
  logs(task: TaskRecord, slot: number, options: LogOptions, signal: AbortSignal): AsyncIterable<LogChunk>;
  /** Frames from the caller in, frames to the caller out; ends with an exit or error frame. */
  exec(
    task: TaskRecord,
    slot: number,
    options: ExecOptions,
    input: AsyncIterable<StreamFrame>,
    signal: AbortSignal,
  ): AsyncIterable<Uint8Array>;
  stats(signal: AbortSignal): Promise<readonly { readonly node: NodeId; readonly rows: readonly ReplicaStatsRow[] }[]>;
  onRequest(method: string, payload: Uint8Array, signal: AbortSignal): Promise<Uint8Array> | undefined;
  onStream(method: string, payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> | undefined;
}

export function createRemoteReplicas(deps: {
  readonly peer: Peer;
  readonly transport: Transport;
  readonly runtimes: () => RuntimeDriver;
}): RemoteReplicas {
  const { peer, transport } = deps;

  function locate(
    task: TaskRecord,
    slotNumber: number,
    orStopped = false,
  ): { node: NodeId; replicaId: ReplicaId; kind: 'docker' | 'process' } {
    const slot = task.slots.find((s) => s.slot === slotNumber);
    if (!slot) throw new TaskOrgError('not_found', `task ${task.spec.name} has no slot ${slotNumber}`);
    const replicaOf = (node: NodeId, key: string) =>
      peer
        .facts()
        .get(node)
        ?.copies.find((c) => replicaKey(c) === key);
    const holder = orStopped && keepsContainers(task.spec) ? lastHolder(task, slot) : undefined;
    const placed =
      placedReplica(peer, task, slot, replicaOf, provisionalReplicas(peer)) ??
      (holder && { node: holder, named: slot.generation });
    if (!placed)
      throw slot.state.kind === 'pending'
        ? new TaskOrgError('not_found', `no replica of task ${task.spec.name} is on any machine now`, {
            hint: `task-org why ${task.spec.name} says why`,
          })
        : new TaskOrgError('not_found', `no replica of ${task.spec.name} is reported yet`, {
            retryable: true,
            hint: 'task-org ps shows when it runs',
          });
    return {
      node: placed.node,
      replicaId: formatReplicaId({
        taskId: task.id,
        slot: slotNumber,
        generation: placed.named,
        specVersion: taskAt(task, slotNumber).specVersion,
      }),
      kind: task.spec.runtime,
    };
  }

  const runtimeOf = (kind: string): Runtime => {
    const runtime = kind === 'docker' || kind === 'process' ? deps.runtimes().runtime(kind) : undefined;
    if (!runtime) throw new TaskOrgError('no_runtime', `this machine has no ${kind} runtime`);
    return runtime;
  };

  async function* logs(
    task: TaskRecord,
    slot: number,
    options: LogOptions,
    signal: AbortSignal,
  ): AsyncGenerator<LogChunk> {
    const { node, replicaId, kind } = locate(task, slot, true);
    if (node === peer.self) {
      yield* runtimeOf(kind).logs(replicaId, options, signal);
      return;
    }
    const stream = await transport.openStream(node, METHOD_LOGS, encodeRequest(replicaId, kind, options), signal);
    for await (const frame of decodeFrames(stream.source)) {
      if (frame.kind === FRAME.error) throw errorOfFrame(frame.body);
      yield { stream: frame.kind === FRAME.stderr ? 'stderr' : 'stdout', data: frame.body };
    }
  }

  async function* exec(
    task: TaskRecord,
    slot: number,
    options: ExecOptions,
    input: AsyncIterable<StreamFrame>,
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    const { node, replicaId, kind } = locate(task, slot);
    if (node === peer.self) {
      yield* runExec(runtimeOf(kind), replicaId, options, input, signal);
      return;
    }
    const stream = await transport.openStream(node, METHOD_EXEC, encodeRequest(replicaId, kind, options), signal);
    // Not waited for: a terminal's input goes on after the command has ended.
    void (async () => {
      for await (const frame of input) await stream.write(encodeFrame(frame.kind, frame.body));
      await stream.end();
    })().catch((error: unknown) => stream.abort(error instanceof Error ? error : new Error(String(error))));
    yield* stream.source;
  }

  async function localStats(signal: AbortSignal): Promise<readonly ReplicaStatsRow[]> {
    const running = peer.replicas().filter((c) => c.state === 'running');
    const rows = await Promise.all(
      running.map(async (c): Promise<ReplicaStatsRow | undefined> => {
        const task = peer.state().tasks.get(c.taskId);
        if (!task) return undefined;
        const replicaId = formatReplicaId({ ...c, specVersion: taskAt(task, c.slot).specVersion });
        const stats = await runtimeOf(task.spec.runtime)
          .stats(replicaId, signal)
          .catch(() => undefined);
        return stats && { copyId: replicaId, ...stats };
      }),
    );
    return rows.filter((r) => r !== undefined);
  }

  return {
    expectReplica: locate,
    logs,
    exec,
    stats: async (signal) => {
      const others = transport.connected().map(async (node) => {
        const rows = await tryAsk(transport, node, METHOD_STATS, checkStats, { timeoutMs: STATS_TIMEOUT_MS, signal });
        return { node, rows: (rows ?? []) as ReplicaStatsRow[] };
      });
      return Promise.all([localStats(signal).then((rows) => ({ node: peer.self, rows })), ...others]);
    },
    onRequest: (method, _payload, signal) =>
      method === METHOD_STATS ? localStats(signal).then((rows) => encode(rows)) : undefined,
    onStream: (method, payload, stream, signal) => {
      if (method === METHOD_LOGS) return serveLogs(payload, stream, signal);
      if (method === METHOD_EXEC) return serveExec(payload, stream, signal);
      return undefined;
    },
  };

  async function serveLogs(payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> {
    try {
      const request = read(payload);
      if (!LogsRequest.Check(request)) throw new TaskOrgError('invalid_input', 'malformed logs request');
      for await (const chunk of runtimeOf(request.runtime).logs(request.copyId, request.options, signal)) {
        await stream.write(encodeFrame(chunk.stream === 'stderr' ? FRAME.stderr : FRAME.stdout, chunk.data));
      }
    } catch (error) {
      if (!signal.aborted) await stream.write(encodeError(error));
    }
    await stream.end();
  }

  async function serveExec(payload: Uint8Array, stream: ByteStream, signal: AbortSignal): Promise<void> {
    const request = read(payload);
    if (!ExecRequest.Check(request)) throw new TaskOrgError('invalid_input', 'malformed exec request');
    try {
      const runtime = runtimeOf(request.runtime);
      for await (const bytes of runExec(runtime, request.copyId, request.options, decodeFrames(stream.source), signal))
        await stream.write(bytes);
    } catch (error) {
      await stream.write(encodeError(error));
    }
    await stream.end();
  }
}

async function* runExec(
  runtime: Runtime,
  replicaId: ReplicaId,
  options: ExecOptions,
  input: AsyncIterable<StreamFrame>,
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  if (options.detach) {
    // The command outlives the request, so the request's signal must not end it.
    const { output } = await runtime.exec(replicaId, options, new AbortController().signal);
    void (async () => {
      for await (const _ of output);
    })().catch(() => {});
    yield encodeFrame(FRAME.exit, JSON.stringify({ exitCode: 0 }));
    return;
  }
  const session = await runtime.exec(replicaId, options, signal);
  void (async () => {
    for await (const frame of input) {
      if (frame.kind === FRAME.stdin) await session.write(frame.body);
      else if (frame.kind === FRAME.endOfInput) session.closeInput();
      else if (frame.kind === FRAME.resize) {
        const size = JSON.parse(new TextDecoder().decode(frame.body)) as { columns: number; rows: number };
        await session.resize(size.columns, size.rows);
      }
    }
    session.closeInput();
  })().catch(() => session.closeInput());
  for await (const chunk of session.output)
    yield encodeFrame(chunk.stream === 'stderr' ? FRAME.stderr : FRAME.stdout, chunk.data);
  yield encodeFrame(FRAME.exit, JSON.stringify({ exitCode: await session.exitCode }));
}
