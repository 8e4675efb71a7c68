import { spawn } from 'node:child_process';
import { text } from 'node:stream/consumers';
import { pipeline } from 'node:stream/promises';
import { setTimeout as delay } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { readMessage } from '#model/cbor.ts';
import { TaskOrgError } from '#model/errors.ts';
import { checker } from '#model/record-schemas.ts';
import type { ByteStream } from '#ports/transport.ts';
import type { FeatureContext } from '#features/context.ts';
import { ServeRequest } from '../model.ts';
import { openSource } from './source.ts';

// Serves a live folder from the machine that runs its task.

const PROGRAM = new URL(
  import.meta.url.endsWith('.ts') ? '../fuse/server-main.ts' : './folder-server.js',
  import.meta.url,
);
const WATCH_MS = 100;
const checkRequest = checker(ServeRequest);

export async function serveFolder(
  ctx: FeatureContext,
  withDataRoot: (replica: DesiredReplica) => DesiredReplica,
  payload: Uint8Array,
  stream: ByteStream,
  signal: AbortSignal,
): Promise<void> {
  const request = readMessage(payload, checkRequest, 'a request for a live folder');
  const { task: name, path } = request;
  const { config, hasEnded, isHeld } = await openSource(ctx, withDataRoot, request, signal);
  const notRunning = new TaskOrgError('not_found', `${name} is not running`);
  /** Holds requests and replies back while the replica is paused for a backup, or fenced. */
  async function* whileActive(source: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
    for await (const chunk of source) {
      while (!hasEnded() && isHeld()) await delay(WATCH_MS / 10);
      if (hasEnded()) throw notRunning;
      yield chunk;
    }
  }
  const child = spawn(process.execPath, ['--max-semi-space-size=2', fileURLToPath(PROGRAM), JSON.stringify(config)], {
    cwd: '/',
  });
  const end = (): void => void child.kill('SIGKILL');
  const watch = setInterval(() => hasEnded() && end(), WATCH_MS);
  try {
    const problem = text(child.on('error', end).stderr);
    pipeline(whileActive(stream.source), child.stdin).then(end, end);
    for await (const chunk of whileActive(child.stdout)) await stream.write(chunk);
    if (hasEnded()) throw notRunning;
    throw new TaskOrgError(
      'runtime_failed',
      `cannot open ${name}:${path} as a directory (${(await problem) || 'its server ended'})`,
    );
  } finally {
    clearInterval(watch);
    end();
  }
}
