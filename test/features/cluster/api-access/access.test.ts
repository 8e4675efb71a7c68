import { copyFileSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import type { RequestListener } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, expect, it, onTestFinished } from 'vitest';
import { ApiClient } from '#client/api-client.ts';
import { caCertificate, serverCertificate } from '#features/cluster/api-access/certificates.ts';
import { Credentials } from '#features/cluster/api-access/credentials.ts';
import { Listeners } from '#features/cluster/api-access/listeners.ts';
import { requiredRole } from '#features/cluster/api-access/guard.ts';
import { createAttemptLimit } from '#features/cluster/api-access/rate-limit.ts';
import { redact } from '#features/cluster/api-access/redact.ts';
import type { FeatureContext } from '#features/context.ts';
import type { PeerSettings } from '#model/config-schema.ts';
import { clusterId } from '#model/ids.ts';
import { SILENT_LOG } from '#ports/log.ts';

const root = mkdtempSync(join(tmpdir(), 'access-'));
afterAll(() => rmSync(root, { recursive: true }));
const clusterWithKey = (byte: number) => ({ clusterId: clusterId('test'), dataKeys: [new Uint8Array(32).fill(byte)] });
const answer: RequestListener = (_request, response) => response.end('true');

async function start(
  api: Partial<PeerSettings['api']> = {},
  handler = answer,
  dataDir = mkdtempSync(join(root, 'peer-')),
) {
  const settings = {
    listen: ['/ip4/127.0.0.1/tcp/0'],
    api: { enabled: true, port: 0, listen: [], hosts: [], certFile: '', keyFile: '', ...api },
  } as PeerSettings;
  const listeners = new Listeners({
    ...clusterWithKey(1),
    settings,
    dataDir,
    log: SILENT_LOG,
    onHostChanged: () => {},
  });
  onTestFinished(() => listeners.stop());
  await listeners.start(handler);
  return { listeners, dataDir, host: listeners.urls().at(-1) ?? '' };
}

it('keeps its port, takes another if that is in use, and reports a configured one that is', async () => {
  const first = await start();
  copyFileSync(join(first.dataDir, 'api.port'), join(root, 'api.port'));
  expect(await new ApiClient(await start({}, answer, root)).get('/')).toBe(true);
  expect((await start({ port: Number(new URL(first.host).port) })).listeners.problems.join()).toMatch(
    /EADDRINUSE.*api.port/,
  );
  await first.listeners.stop();
  expect((await start({}, answer, first.dataDir)).host).toBe(first.host);
});

it("serves the user's own certificate", async () => {
  const { cert, key } = await serverCertificate(clusterWithKey(2), ['127.0.0.1', 'own.example']);
  const api = { listen: ['127.0.0.1:0'], certFile: join(root, 'cert'), keyFile: join(root, 'key') };
  expect((await start(api)).listeners.problems.join()).toContain('api.certFile');
  writeFileSync(api.certFile, cert);
  writeFileSync(api.keyFile, key);
  const { host, listeners } = await start(api);
  expect(['own.example', 'other.example'].map((name) => listeners.isOwnHost(name))).toEqual([true, false]);
  expect(await new ApiClient({ host, ca: await caCertificate(clusterWithKey(2)) }).get('/')).toBe(true);
  await expect(new ApiClient({ host, ca: await caCertificate(clusterWithKey(1)) }).get('/')).rejects.toThrow(
    'certificate',
  );
});

it('fails over, but never repeats a change that may have arrived', async () => {
  const fallbacks = [(await start({}, (request, response) => request.pipe(response))).host];
  const { host } = await start({}, (request) => request.socket.destroy());
  await expect(new ApiClient({ host, fallbacks }).json('POST', '/', 1)).rejects.toMatchObject({ code: 'unreachable' });
  expect((await new ApiClient({ host, fallbacks }).stream('GET', '/')).statusCode).toBe(200);
  expect(await new ApiClient({ host: join(root, 'missing.sock'), fallbacks }).json('POST', '/', 7)).toBe(7);
});

it('expires tokens and links', () => {
  let now = 0;
  const tables = new Map([['api-token', new Map([['id', { expiresAt: 600_000 }]])]]);
  const credentials = new Credentials({
    clock: { wall: () => now },
    driver: { peer: { state: () => ({ tables }) } },
  } as unknown as FeatureContext);
  const { code } = credentials.createLink({ name: 'a', role: 'admin', expiresAt: null }, 'viewer');
  expect(credentials.active('id')).toBeDefined();
  now = 600_000;
  expect(credentials.active('id')).toBeUndefined();
  expect(() => credentials.redeemLink(code)).toThrow('expired');
});

it('limits attempts per address and minute', () => {
  let now = 0;
  const attempt = createAttemptLimit(() => now);
  for (let i = 0; i < 20; i++) attempt('a');
  expect(() => attempt('a')).toThrow('too many');
  attempt('b');
  now = 60_000;
  attempt('a');
});

it('keeps a route without a role for admins', () => {
  expect([undefined, {}, { audit: false }].map(requiredRole)).toEqual(['admin', 'admin', 'admin']);
});

it('hides every text that is not known to be harmless, at any depth', () => {
  const job = (text: string, labels: object) => ({
    name: 'job',
    error: '',
    backup: text,
    newField: { count: 1, detail: [text], constructor: text },
    spec: { tasks: [{ spec: { image: 'a', env: { name: text }, labels, healthCheck: { check: { path: text } } } }] },
  });
  expect(redact(job('a secret', { name: 'secret' }))).toEqual(job('(hidden)', {}));
});

it('hides the texts in which a peer has recorded the output of a check, and the paths of domains', () => {
  const message = 'db failed a health check on node1: secret';
  const answer = {
    slots: [{ error: message, cause: { kind: 'unhealthy' } }],
    decisions: [{ what: 'check-failed', reason: message }],
    events: [
      { type: 'slot.check-failed', subject: 'db', message },
      { type: 'peer.admitted', subject: 'node2', message: 'node2 joined' },
    ],
    domains: ['a.example/secret'],
    items: [{ domain: 'a.example/secret', path: '/secret' }],
  };
  expect(redact(answer)).toMatchObject({
    slots: [{ error: 'unhealthy' }],
    decisions: [{ reason: '(hidden)' }],
    events: [{ message: 'db: slot.check-failed' }, { message: 'node2 joined' }],
    domains: ['a.example'],
    items: [{ domain: 'a.example', path: '(hidden)' }],
  });
});
