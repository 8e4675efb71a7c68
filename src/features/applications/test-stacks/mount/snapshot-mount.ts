import { fork } from 'node:child_process';
import { stat } from 'node:fs/promises';
import { resolve } from 'node:path';
import { usualPriority } from '#adapters/host/priority.ts';
import { packError, unpackError } from '#adapters/worker/messages.ts';
import type { ChunkId } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { Log } from '#ports/log.ts';
import type { AgentBlobs } from '#storage/blobs/open-blobs.ts';
import type { SnapshotSource } from '#storage/paths/snapshot-paths.ts';
import { FETCH_TIMEOUT_MS, type FromServer, type ToServer } from './messages.ts';
import { unmountBelow } from './overlay.ts';

export { mountOverlay, unmountBelow } from './overlay.ts';

const PROGRAM = new URL(import.meta.url.endsWith('.ts') ? './server-main.ts' : './snapshot-server.js', import.meta.url);
const STDERR_LENGTH = 2000;

export interface SnapshotMount {
  /** Resolves with the reason if the mount stops working by itself. */
  readonly failed: Promise<string>;
  /** The first read error, such as a missing chunk. */
  readError(): string | undefined;
  /** Files that are still open fail from then on. */
  unmount(): Promise<void>;
}

interface Dependencies {
  readonly blobs: Pick<AgentBlobs, 'chunkOptions'>;
  readonly log: Log;
}

/** Also ends in time if the source ignores its signal. */
function fetchInTime(
  source: SnapshotSource,
  ids: readonly ChunkId[],
  ended: AbortSignal,
): Promise<readonly Uint8Array[]> {
  const late = new AbortController();
  const { promise: timedOut, reject } = Promise.withResolvers<never>();
  const timer = setTimeout(() => {
    reject(new TaskOrgError('timeout', 'a part of the backup did not arrive in time', { retryable: true }));
    late.abort();
  }, FETCH_TIMEOUT_MS).unref();
  const fetching = source.fetch(ids, AbortSignal.any([ended, late.signal]));
  return Promise.race([fetching, timedOut]).finally(() => clearTimeout(timer));
}

/**
 * Mounts one part of a snapshot read-only at the existing directory `dir`, and resolves once it can be read. `signal` matters only
 * until then. The agent supplies the chunks, so it must not use synchronous calls on the mount.
 */
export async function mountSnapshot(
  { blobs, log }: Dependencies,
  source: SnapshotSource,
  part: string,
  dir: string,
  signal: AbortSignal,
): Promise<SnapshotMount> {
  signal.throwIfAborted();
  const server = fork(PROGRAM, {
    cwd: '/',
    // With these limits, V8 collects garbage long before the heap reaches them.
    execArgv: ['--max-semi-space-size=4', '--max-old-space-size=256'],
    serialization: 'advanced',
    stdio: ['ignore', 'ignore', 'pipe', 'ipc'],
  });
  const send = (message: ToServer): void => void server.send(message, () => {});
  const [mounted, failed] = [Promise.withResolvers<void>(), Promise.withResolvers<string>()];
  const ended = new AbortController();
  let readError: string | undefined;
  let stderr = '';
  server.stderr?.setEncoding('utf8').on('data', (text: string) => (stderr = (stderr + text).slice(-STDERR_LENGTH)));
  const exited = new Promise<string>((done) => {
    server.on('error', ({ message }) => done(`could not run: ${message}`));
    server.on('exit', (code, killedBy) => done(`ended with ${killedBy ?? `exit code ${code}`}`));
  }).then((how) => {
    if (ended.signal.aborted) return;
    ended.abort();
    const reason = `the process that serves the backup ${how}`;
    log.warn({ dir, reason, stderr }, 'a mounted backup has stopped working');
    mounted.reject(new TaskOrgError('internal', reason, { retryable: true }));
    failed.resolve(reason);
  });

  server.on('message', async (message: FromServer) => {
    if (message.type === 'mounted') mounted.resolve();
    else if (message.type === 'not-mounted') mounted.reject(unpackError(message.error));
    else if (message.type === 'read-error') {
      readError = message.message;
      log.warn({ dir, error: readError }, 'a part of a mounted backup cannot be read');
    } else
      try {
        send({ id: message.id, chunks: await fetchInTime(source, message.ids, ended.signal) });
      } catch (error) {
        send({ id: message.id, error: packError(toTaskOrgError(error)) });
      }
  });

  async function stop(): Promise<void> {
    ended.abort();
    server.kill('SIGKILL');
    await exited;
    await unmountBelow(dir);
  }
  let stopping: Promise<void> | undefined;
  // A second call must not remove a later mount at the same place.
  const unmount = (): Promise<void> => (stopping ??= stop());

  const onAbort = (): void => mounted.reject(signal.reason);
  signal.addEventListener('abort', onAbort);
  try {
    if (server.pid !== undefined) {
      usualPriority(server.pid);
      const dataKeys = (source.dataKeys ?? blobs.chunkOptions.dataKeys).map((key) => Uint8Array.from(key));
      send({ root: source.root, dataKeys, part, dir: resolve(dir) });
    }
    await mounted.promise;
    // From now on, the kernel knows the top directory without asking.
    await stat(dir);
  } catch (error) {
    await unmount();
    throw error;
  } finally {
    signal.removeEventListener('abort', onAbort);
  }
  return { failed: failed.promise, readError: () => readError, unmount };
}
