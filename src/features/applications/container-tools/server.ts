import type { Peer } from '#core/peer/peer.ts';
import { pausesOf } from '#driver/pause-watch.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import { taskId } from '#model/ids.ts';
import { checker } from '#model/record-schemas.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { ContainerAccess } from '#ports/container-access.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { ByteStream } from '#ports/transport.ts';
import { AccessRequest, MAX_PROCESSES } from './schemas.ts';
import { withSpooled } from './spool.ts';

// Serves requests for the containers of this machine. README.md has the rules for writes.

const MAX_TRANSFERS = 16;
/** A reader that takes nothing for this long is cut off, because the engine keeps the container locked for it. */
const STALL_MS = 60_000;
const WATCH_MS = 100;
/** The engine does not answer about a container that was frozen during an exec, such as a health check, until it is thawed. */
const FENCED_ANSWER_MS = 5000;
const MAX_FIELD_CHARACTERS = 4096;

const checkRequest = checker(AccessRequest);

/** Runs `work` while no backup or restore of the data set does. A restore or a final backup aborts it. */
type BetweenBackups = (
  set: DataSetId,
  signal: AbortSignal,
  work: (signal: AbortSignal) => Promise<void>,
) => Promise<void>;

export interface ServerDependencies {
  readonly peer: Pick<Peer, 'state' | 'replicas'>;
  readonly runtime: (kind: 'docker') => Runtime | undefined;
  readonly dataDir: string;
  readonly betweenBackups: BetweenBackups;
  readonly flush: (set: DataSetId, signal: AbortSignal) => Promise<void>;
}

interface Session {
  readonly request: AccessRequest;
  readonly container: ContainerAccess;
  readonly stream: ByteStream;
  /** Also aborted when the replica stops. */
  readonly signal: AbortSignal;
  /** For work during which the engine locks the container, which makes its health checks time out. */
  readonly whileLocked: (work: () => Promise<void>) => Promise<void>;
  /** Reports that the engine has begun to answer. From then on, a fence does not abort `signal`. */
  readonly onAnswer: () => void;
}

export function createAccessServer(
  deps: ServerDependencies,
): (payload: Uint8Array, stream: ByteStream, signal: AbortSignal) => Promise<void> {
  let transfers = 0;
  async function act(session: Session): Promise<object | undefined> {
    const { request, container, signal } = session;
    if (request.action === 'stat') return await container.stat(request.path, signal);
    if (request.action === 'processes') return await listProcesses(session);
    if (transfers >= MAX_TRANSFERS)
      throw new TaskOrgError('busy', `the replica's machine is running ${MAX_TRANSFERS} file transfers already`, {
        retryable: true,
      });
    transfers++;
    try {
      return request.action === 'read' ? void (await sendFiles(session)) : await receiveFiles(deps, session);
    } finally {
      transfers--;
    }
  }

  return async (payload, stream, outer) => {
    const request = readMessage(payload, checkRequest, 'a request for a container');
    const { replicaId } = request;
    const running = () =>
      deps.peer
        .replicas()
        .find((one) => one.taskId === request.taskId && one.slot === request.slot && one.state === 'running');
    const runtime = deps.runtime('docker');
    if (runtime?.access === undefined || running() === undefined)
      throw new TaskOrgError('not_found', 'the replica is not running', { hint: 'task-org ps -a shows its state' });
    const stopped = new AbortController();
    const watch = setInterval(() => running() ?? stopped.abort(), WATCH_MS);
    const unanswered = new AbortController();
    const fenceWatch = setInterval(() => {
      // A write has its own checks for a fence.
      if (request.action !== 'write' && running()?.cause?.kind === 'frozen') unanswered.abort();
    }, FENCED_ANSWER_MS);
    const onAnswer = (): void => clearInterval(fenceWatch);
    const signal = AbortSignal.any([outer, stopped.signal, unanswered.signal]);
    try {
      const container = await runtime.access(replicaId, signal);
      const whileLocked: Session['whileLocked'] = (work) => pausesOf(runtime).whileBlocked(replicaId, work);
      const answer = await act({ request, container, stream, signal, whileLocked, onAnswer });
      if (answer !== undefined) await stream.write(encodeCbor(answer));
      await stream.end();
    } catch (cause) {
      if (unanswered.signal.aborted)
        throw new TaskOrgError(
          'refused',
          'the replica has lost its lease, and the engine does not answer about its frozen container; nothing was written or read',
          { cause, hint: 'run the command again once task-org ps no longer shows it as frozen' },
        );
      if (!stopped.signal.aborted) throw cause;
      throw new TaskOrgError('refused', 'the replica stopped meanwhile, so the result may be incomplete', {
        cause,
        hint: 'run the command again once it runs',
      });
    } finally {
      clearInterval(watch);
      clearInterval(fenceWatch);
    }
  };
}

async function listProcesses({ container, signal }: Session): Promise<object> {
  const { titles, processes } = await container.processes(signal);
  if (processes.length > MAX_PROCESSES)
    throw new TaskOrgError('too_large', `the container has more than ${MAX_PROCESSES} processes`);
  return { titles, processes: processes.map((row) => row.map((field) => field.slice(0, MAX_FIELD_CHARACTERS))) };
}

async function sendFiles({ request, container, stream, signal, whileLocked, onAnswer }: Session): Promise<void> {
  const stalled = new AbortController();
  const timer = setTimeout(() => stalled.abort(), STALL_MS);
  const either = AbortSignal.any([signal, stalled.signal]);
  try {
    await whileLocked(async () => {
      for await (const piece of container.read(request.path, either)) {
        onAnswer();
        await unlessAborted(stream.write(piece), either);
        timer.refresh();
      }
    });
  } catch (cause) {
    if (!stalled.signal.aborted) throw cause;
    throw new TaskOrgError('timeout', `the transfer made no progress for ${STALL_MS / 1000} s`, { cause });
  } finally {
    clearTimeout(timer);
  }
}

async function receiveFiles(deps: ServerDependencies, session: Session): Promise<object> {
  const { peer, dataDir, betweenBackups, flush } = deps;
  const { request, container, stream, whileLocked } = session;
  const spec = peer.state().tasks.get(taskId(request.taskId))?.spec;
  if (spec === undefined) throw new TaskOrgError('not_found', 'the task was removed');
  // No backup has the replica paused while this runs, so a frozen replica is a fenced one.
  const requireUnfenced = (outcome: string): void => {
    if (container.isHalted())
      throw new TaskOrgError('refused', `the replica has lost its lease or ended; ${outcome}`, {
        hint: `task-org why ${spec.name}`,
      });
  };
  async function* whileUnfenced(pieces: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    for await (const piece of pieces) {
      requireUnfenced('the transfer is incomplete');
      yield piece;
    }
  }
  const own = dataSetOf(spec.name, request.slot);
  const group = spec.group === undefined ? undefined : dataSetOf(spec.group, 0);
  const sizeBytes = await withSpooled(stream.source, dataDir, async (pieces) => {
    const write = async (signal: AbortSignal): Promise<void> => {
      requireUnfenced('nothing was written');
      await whileLocked(() => container.write(request.path, whileUnfenced(pieces), request.asUser, signal));
      await flush(own, signal);
      if (group !== undefined) await flush(group, signal);
      requireUnfenced('its successor may not have the files');
    };
    await betweenBackups(own, session.signal, (signal) =>
      group === undefined ? write(signal) : betweenBackups(group, signal, write),
    );
  });
  return { sizeBytes };
}
