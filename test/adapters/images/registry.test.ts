import { once } from 'node:events';
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { createServer, type RequestListener } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, describe, expect, it, onTestFinished } from 'vitest';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { versionOf } from '#adapters/docker/images/image-catalog.ts';
import { credentialsFor } from '#adapters/docker/images/registry-credentials.ts';
import { pullImage } from '#adapters/docker/images/registry.ts';
import { registryOf } from '#model/image-reference.ts';
import { withEnvironment } from '#test/fixtures/environment.ts';

const SIGNAL = new AbortController().signal;
const dir = mkdtempSync(join(tmpdir(), 'toregistry-'));
afterAll(() => rmSync(dir, { recursive: true }));

const configure = (config: unknown): void =>
  writeFileSync(join(dir, 'config.json'), typeof config === 'string' ? config : JSON.stringify(config));
const helper = (name: string, script: string): void =>
  writeFileSync(join(dir, `docker-credential-${name}`), `#!/bin/sh\n${script}\n`, { mode: 0o755 });
const lookUp = (image: string) => credentialsFor(registryOf(image), SIGNAL, { DOCKER_CONFIG: dir, PATH: dir });
const auths = {
  'https://index.docker.io/v1/': { auth: btoa('hub:one') },
  'https://r.test:5000/v2/': { auth: btoa('own:a:b') },
};

describe('credentials', () => {
  it('are those of the registry that the image names, and of no other', async () => {
    configure(`\uFEFF${JSON.stringify({ auths })}\r\n`);
    for (const image of ['app', 'team/app:1.2', 'docker.io/team/app'])
      expect(await lookUp(image)).toMatchObject({ username: 'hub', password: 'one' });
    expect(await lookUp('r.test:5000/app')).toEqual({ serveraddress: 'r.test:5000', username: 'own', password: 'a:b' });
    for (const image of ['r.test/app', 'localhost/app']) expect(await lookUp(image)).toBeUndefined();
  });

  it("come from the registry's helper before the default store", async () => {
    helper('token', `echo '{"Username":"<token>","Secret":"t"}'`);
    helper('store', `read -r server; printf '{"Username":"%s","Secret":"%s"}' "$1" "$server"`);
    helper('empty', 'echo credentials not found in native keychain; exit 1');
    configure({ auths, credsStore: 'store', credHelpers: { 'r.test:5000': 'token', 'r.test': 'empty' } });
    expect(await lookUp('r.test:5000/app')).toEqual({ serveraddress: 'r.test:5000', identitytoken: 't' });
    expect(await lookUp('app')).toMatchObject({ username: 'get', password: 'https://index.docker.io/v1/' });
    expect(await lookUp('r.test/app')).toBeUndefined();
  });

  it.each([
    ['{"auths": secret', /config.json is not valid JSON$/],
    [{ credsStore: 'absent' }, /docker-credential-absent is not on the peer's PATH$/],
    [{ credsStore: 'a/b' }, /not a program name$/],
    [{ credsStore: 'broken' }, /^docker-credential-broken failed \(3\)$/],
  ])('name the problem of %j without quoting secrets', async (config, message) => {
    helper('broken', 'echo secret; exit 3');
    configure(config);
    await expect(lookUp('app')).rejects.toThrow(message);
  });
});

describe('a pull', () => {
  async function pullFrom(engine: RequestListener): Promise<number[]> {
    const socket = join(dir, 'engine.sock');
    const server = createServer(engine).listen(socket);
    onTestFinished(() => server.close().closeAllConnections());
    await once(server, 'listening');
    const percents: number[] = [];
    await withEnvironment({ DOCKER_CONFIG: dir }, () =>
      pullImage(new EngineApi(socket), 'r.test:5000/app', SIGNAL, (percent) => percents.push(percent)),
    );
    return percents;
  }

  it('sends the login, asks for one tag and reports progress', async () => {
    configure({ auths });
    let sent = '';
    const percents = await pullFrom(({ url = '', headers }, response) => {
      sent = `${decodeURIComponent(url)} ${Buffer.from(String(headers['x-registry-auth']), 'base64url')}`;
      response.setHeader('connection', 'close');
      response.write('{"id":"a","status":"Downloading","progressDetail":{"current":1,"total":4}}\r\n');
      response.end('{"id":"a","status":"Download complete"}\r\n');
    });
    expect(sent).toMatch(/app:latest .*"password":"a:b"/);
    expect(percents).toEqual([25, 100]);
  });

  it('that is denied says how to log in', async () => {
    configure({});
    const pull = pullFrom((_, response) =>
      response.setHeader('connection', 'close').end('{"errorDetail":{"message":"unauthorized"}}\n'),
    );
    await expect(pull).rejects.toMatchObject({
      code: 'image_missing',
      hint: expect.stringContaining('docker login r.test:5000'),
    });
  });

  it.each([
    [200, '{"errorDetail":{"message":"toomanyrequests: You have reached your unauthenticated pull rate limit"}}\n'],
    [429, '{"message":"slow down"}'],
  ])('that is rate-limited says so, in an answer with the status %i', async (status, body) => {
    configure({});
    const pull = pullFrom((_, response) => response.writeHead(status, { connection: 'close' }).end(body));
    await expect(pull).rejects.toMatchObject({
      message: expect.stringContaining('the rate limit of r.test:5000 is reached'),
      hint: expect.stringMatching(/docker login r.test:5000.* or wait/),
    });
  });

  it('fails when the engine dies midway', async () => {
    const pull = pullFrom((_, response) => response.write('{}\n', () => response.destroy()));
    await expect(pull).rejects.toThrow('cannot pull');
  });
});

it('an image has one fingerprint however an engine presents it, and another when it changes', () => {
  const of = (Id: string, Config: object, Layers = ['a']) =>
    versionOf('app', { Id, Architecture: 'amd64', RootFS: { Layers }, Config }).fingerprint;
  const config = { Cmd: ['x'], Labels: { a: '1', b: '2' } };
  expect(of('2', { Hostname: 'h', User: '', Env: [], Volumes: null, Labels: { b: '2', a: '1' }, Cmd: ['x'] })).toBe(
    of('1', config),
  );
  expect(of('1', { ...config, Cmd: ['y'] })).not.toBe(of('1', config));
  expect(of('1', config, ['b'])).not.toBe(of('1', config));
});
