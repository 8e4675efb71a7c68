import { once } from 'node:events';
import { get, type IncomingMessage } from 'node:http';
import type { ReplicaId } from '../../../core/reconcile/types.ts';
import type { ReplicaFact } from '../../../model/facts.ts';
import { unlessAborted } from '../../../model/unless-aborted.ts';
import type { LogChunk, Runtime } from '../../../ports/runtime.ts';
import { STRATEGY_LIMITS } from '../model/limits.ts';
import type { Check } from '../model/records.ts';

// Asks a replica of this machine. Errors never quote an answer: viewers see them, and an answer may be private.

export interface LocalReplica {
  readonly runtime: Runtime;
  readonly id: ReplicaId;
  readonly fact: ReplicaFact;
}

const LOOPBACK = '127.0.0.1';
const OUTPUT_LINES = 100;

/** Keeps the end of a longer answer, so that a slow or large page can still be timed. */
async function readTail(chunks: AsyncIterable<Uint8Array>): Promise<string> {
  let tail = Buffer.alloc(0);
  for await (const chunk of chunks) tail = Buffer.concat([tail, chunk]).subarray(-STRATEGY_LIMITS.probeAnswerBytes);
  return tail.toString();
}

async function* stdoutOf(chunks: AsyncIterable<LogChunk>): AsyncGenerator<Uint8Array> {
  for await (const { stream, data } of chunks) if (stream === 'stdout') yield data;
}

async function runCommand({ runtime, id }: LocalReplica, command: readonly string[], signal: AbortSignal) {
  const options = { command, env: {}, tty: false, interactive: false, user: '', workdir: '', size: null };
  const session = await runtime.exec(id, options, signal);
  const output = await readTail(stdoutOf(session.output));
  const exitCode = await session.exitCode;
  if (exitCode !== 0) throw new Error(`exit code ${exitCode}`);
  return output;
}

async function fetchText(target: { host: string; port: number }, path: string, signal: AbortSignal): Promise<string> {
  // Servers with a list of allowed hosts do not know the container's address.
  const request = get({ ...target, path, headers: { host: `${LOOPBACK}:${target.port}` }, signal, agent: false });
  const [response] = (await once(
    request.on('error', () => {}),
    'response',
  )) as [IncomingMessage];
  const text = await readTail(response);
  if ((response.statusCode ?? 0) >= 400) throw new Error(`HTTP ${response.statusCode}`);
  return text;
}

/** The replica's answer, and how long it took. Throws if it fails or takes longer than `timeoutMs`. */
export async function ask(
  replica: LocalReplica,
  check: Check | 'stdout',
  timeoutMs: number,
  closing: AbortSignal,
): Promise<{ answer: string; tookMs: number }> {
  const timeout = AbortSignal.timeout(timeoutMs);
  const signal = AbortSignal.any([closing, timeout]);
  const { runtime, id, fact } = replica;
  let startedAt = performance.now();
  const run = async (): Promise<string> => {
    if (check === 'stdout')
      return readTail(stdoutOf(runtime.logs(id, { follow: false, tail: OUTPUT_LINES, timestamps: false }, signal)));
    if ('command' in check) return runCommand(replica, check.command, signal);
    const port = fact.ports.find(({ container }) => container === check.port)?.host;
    const target = (await runtime.endpoint?.(id, check.port, signal)) ?? (port && { host: LOOPBACK, port });
    if (!target) throw new Error(`the replica has no port ${check.port}`);
    startedAt = performance.now();
    return fetchText(target, check.path, signal);
  };
  try {
    return { answer: await unlessAborted(run(), signal), tookMs: performance.now() - startedAt };
  } catch (error) {
    throw timeout.aborted ? new Error(`no answer in ${timeoutMs} ms`) : error;
  }
}
