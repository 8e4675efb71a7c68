import { once } from 'node:events';
import { open } from 'node:fs/promises';
import { type IncomingMessage, request } from 'node:http';
import { text } from 'node:stream/consumers';
import { TaskOrgError } from '../../../model/errors.ts';

const TIMEOUT_MS = 30_000;

export interface KeyPair {
  readonly certificate: string;
  readonly key: string;
}

async function post(socketPath: string, path: string, type: string, body: string): Promise<string> {
  const headers = { host: '127.0.0.1', 'content-type': type };
  const call = request({
    socketPath,
    path,
    method: 'POST',
    headers,
    agent: false,
    signal: AbortSignal.timeout(TIMEOUT_MS),
  });
  const [response] = (await once(call.end(body), 'response')) as [IncomingMessage];
  const answer = await text(response);
  if (response.statusCode === 200) return answer;
  throw new TaskOrgError('refused', (JSON.parse(answer) as { error: string }).error);
}

/** Throws refused if Caddy keeps its old configuration. The keys are added to the adapted form, so they reach no file. */
export async function loadConfiguration(
  directory: string,
  caddyfile: string,
  pairs: readonly KeyPair[],
): Promise<void> {
  const handle = await open(directory);
  try {
    // The full path may be too long for a socket.
    const socketPath = `/proc/self/fd/${handle.fd}/admin.sock`;
    const adapted = await post(socketPath, '/adapt', 'text/caddyfile', caddyfile);
    const { result } = JSON.parse(adapted) as { result: { apps: { tls?: object } } };
    result.apps.tls = { ...result.apps.tls, certificates: { load_pem: pairs }, disable_storage_clean: true };
    await post(socketPath, '/load', 'application/json', JSON.stringify(result));
  } finally {
    await handle.close();
  }
}
