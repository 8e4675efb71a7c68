import { request } from 'node:http';
import { connect } from 'node:net';
import type { ReplicaId, DesiredReplica, ReconcileEvent } from '../core/reconcile/types.ts';
import type { HealthChecker } from './runtime-driver.ts';
import { toTaskOrgError } from '../model/errors.ts';
import { unlessAborted } from '../model/unless-aborted.ts';
import type { Runtime } from '../ports/runtime.ts';
import { pausesOf } from './pause-watch.ts';

/** Longest output of a check that is kept, characters. */
const OUTPUT_LIMIT = 512;
const LOOPBACK = '127.0.0.1';

/** Runs one check unless a backup has paused the replica. Always answers within `timeoutMs`, and never throws. */
export async function healthEvent(
  check: HealthChecker,
  runtime: Runtime,
  { replica, replicaId }: { readonly replica: DesiredReplica; readonly replicaId: ReplicaId },
  timeoutMs: number,
  closing: AbortSignal,
): Promise<ReconcileEvent> {
  const pauses = pausesOf(runtime);
  if (pauses.isPaused(replicaId)) return { type: 'health', replicaId, ok: false, output: '', pause: 'skipped' };
  const timeout = AbortSignal.timeout(timeoutMs);
  const signal = AbortSignal.any([closing, timeout]);
  const { result, interrupted } = await pauses.during(replicaId, () =>
    unlessAborted(check(replica, runtime, replicaId, signal), signal).catch((error: unknown) => ({
      ok: false,
      output: timeout.aborted ? `no answer in ${timeoutMs} ms` : toTaskOrgError(error).message,
    })),
  );
  return { type: 'health', replicaId, ...result, ...(interrupted ? { pause: 'interrupted' } : {}) };
}

/** Runs a task's health check once: a command inside the replica, an HTTP GET (2xx or 3xx), or a TCP connect. */
export const runHealthCheck: HealthChecker = async (replica, runtime, replicaId, signal) => {
  const check = replica.spec.healthCheck?.check;
  if (!check) return { ok: true, output: '' };
  if (check.type === 'command') {
    const session = await runtime.exec(
      replicaId,
      { command: check.command, env: {}, tty: false, interactive: false, user: '', workdir: '', size: null },
      signal,
    );
    let output = '';
    for await (const chunk of session.output)
      if (output.length < OUTPUT_LIMIT) output += new TextDecoder().decode(chunk.data);
    const exitCode = await session.exitCode;
    return {
      ok: exitCode === 0,
      output:
        exitCode === 0
          ? ''
          : [`exit code ${exitCode}`, output.slice(0, OUTPUT_LIMIT).trim()].filter(Boolean).join(': '),
    };
  }
  const { host, port } = (await runtime.endpoint?.(replicaId, check.port, signal)) ?? {
    host: LOOPBACK,
    port: hostPort(
      replica,
      check.port,
      (await runtime.list(signal)).find((c) => c.replicaId === replicaId)?.ports ?? [],
    ),
  };
  return await checkPort(port, check.type === 'tcp' ? undefined : check.path, signal, host);
};

/** `path` undefined: a TCP connect. */
export const checkPort = (
  port: number,
  path: string | undefined,
  signal: AbortSignal,
  host = LOOPBACK,
): Promise<{ ok: boolean; output: string }> =>
  path === undefined ? tcpCheck(host, port, signal) : httpCheck(host, port, path, signal);

const hostPort = (
  replica: DesiredReplica,
  container: number,
  bound: readonly { container: number; host: number }[],
): number =>
  bound.find((p) => p.container === container)?.host ??
  replica.spec.ports.find((p) => p.container === container)?.host ??
  container;

function tcpCheck(host: string, port: number, signal: AbortSignal): Promise<{ ok: boolean; output: string }> {
  return new Promise((resolve) => {
    const socket = connect({ host, port });
    const done = (ok: boolean, output: string): void => {
      socket.destroy();
      resolve({ ok, output });
    };
    signal.addEventListener('abort', () => done(false, `no connection to port ${port} in time`), { once: true });
    socket.once('connect', () => done(true, ''));
    socket.once('error', (error) => done(false, error.message));
  });
}

function httpCheck(
  host: string,
  port: number,
  path: string,
  signal: AbortSignal,
): Promise<{ ok: boolean; output: string }> {
  return new Promise((resolve) => {
    // Servers with a list of allowed hosts do not know the container's address.
    const headers = { host: `${LOOPBACK}:${port}` };
    const req = request({ host, port, path, headers, signal, agent: false }, (response) => {
      response.resume();
      const status = response.statusCode ?? 0;
      resolve({ ok: status >= 200 && status < 400, output: status >= 200 && status < 400 ? '' : `HTTP ${status}` });
    });
    req.on('error', (error) => resolve({ ok: false, output: error.message }));
    req.end();
  });
}
