import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { expect, it, onTestFinished } from 'vitest';
import { ApiClient, resolveTarget } from '#client/api-client.ts';
import { isRetiredRelease, PREVIOUS_RELEASE } from '#model/cluster-version.ts';
import { VERSION } from '#model/version.ts';
import { VERSION_HEADER } from '#model/wire.ts';
import { createApi } from '#services/api/server.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { fetchIdentity } from '#features/applications/compose/cli/identity.ts';
import { TaskOrgError } from '#model/errors.ts';

/** A peer that names this version, or refuses to. */
async function peerOf(version: string | undefined) {
  const requests: string[] = [];
  const server = createServer((request, response) => {
    requests.push(`${request.method} ${request.url}`);
    if (request.url !== '/v1/version') response.end('{"ok":true}');
    else response.writeHead(version ? 200 : 403).end(JSON.stringify({ version }));
  });
  onTestFinished(() => void server.close());
  await once(server.listen(0, '127.0.0.1'), 'listening');
  const client = new ApiClient(resolveTarget({ host: `http://127.0.0.1:${(server.address() as AddressInfo).port}` }));
  return { client, requests };
}

it('compares versions by their numbers', () => {
  const versions = ['0.1.0', '0.7.12', PREVIOUS_RELEASE.version, VERSION, '0.10.0', '1.0.0'];
  expect(versions.filter(isRetiredRelease)).toEqual(['0.1.0', '0.7.12']);
});

it('a client refuses an older peer with the steps, and sends it no change', async () => {
  const { client, requests } = await peerOf('0.6.0');
  const steps = /the peer \(0\.6\.0\) is older .* stop task-org-peer on every machine/;
  await expect(client.json('DELETE', '/v1/tasks/db')).rejects.toThrow(steps);
  expect(requests).toEqual(['GET /v1/version']);
  await expect(client.get('/v1/tasks')).rejects.toThrow(steps);
  expect(await client.get('/v1/version')).toEqual({ version: '0.6.0' });
});

it.each([PREVIOUS_RELEASE.version, undefined])(
  'a client asks once, and goes on if the version is %s',
  async (version) => {
    const { client, requests } = await peerOf(version);
    expect(await client.json('POST', '/v1/tasks', {})).toEqual({ ok: true });
    expect(await client.get('/v1/tasks')).toEqual({ ok: true });
    expect(requests).toEqual(['GET /v1/version', 'POST /v1/tasks', 'GET /v1/tasks']);
  },
);

it('up goes on without the lookups that a peer of the previous release lacks', async () => {
  const client = { get: () => Promise.reject(new TaskOrgError('not_found', 'no route')) } as never;
  expect(await fetchIdentity(client, 'shop')).toBeUndefined();
});

it('a peer refuses a client that names an older release, and no other program', async () => {
  const app = await createApi((await recordsApi()).ctx, []);
  onTestFinished(() => app.close());
  expect((await app.inject('/v1/unknown')).headers[VERSION_HEADER]).toBe('0');
  const ask = (agent: string) => app.inject({ url: '/v1/openapi.json', headers: { 'user-agent': agent } });
  expect((await ask('task-org/0.7.0')).json().error).toMatchObject({
    code: 'wrong_version',
    hint: expect.stringMatching(/^install/),
  });
  for (const agent of [`task-org/${PREVIOUS_RELEASE.version}`, 'curl/0.1.0'])
    expect((await ask(agent)).statusCode).toBe(200);
});
