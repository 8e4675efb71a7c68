import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import * as fs from 'node:fs';
import { createServer as createHttpServer } from 'node:http';
import { type AddressInfo, createServer, type Server, type Socket } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest';
import { openCredentials } from '#features/applications/git/credentials.ts';
import { describeError } from '#features/applications/git/errors.ts';
import { git } from '#features/applications/git/git-program.ts';
import { Checkout } from '#features/applications/git/runner/checkout.ts';
import type { RepositoryChange } from '#features/applications/git/schemas.ts';
import { Clone } from '#features/applications/git/service/clone.ts';
import { withChange } from '#features/applications/git/service/settings.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { GIT_NEEDS, GIT_TOKEN, GitServer, serve } from '#test/fixtures/git-server.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Servers that are silent, refuse a poll, or have another hash function.

const KEYS = [new Uint8Array(32)];
const API = { dataKeys: KEYS, clock: { wall: () => 0 } } as never;

let base = '';
const newDirectory = () => fs.mkdtempSync(join(base, 'd'));
beforeAll(() => {
  base = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'git-servers-')));
  vi.stubEnv('no_proxy', '127.0.0.1,localhost');
  return () => {
    vi.unstubAllEnvs();
    fs.rmSync(base, { recursive: true, force: true });
  };
});

async function cloneOf(change: RepositoryChange, directory = newDirectory(), signal = new AbortController().signal) {
  const repository = await withChange(API, 'home', undefined, change);
  return new Clone(directory, repository, openCredentials(KEYS, repository), signal);
}

async function hostOf(server: Server): Promise<string> {
  await once(server.listen(0, '127.0.0.1'), 'listening');
  onTestFinished(() => void server.close());
  return `127.0.0.1:${(server.address() as AddressInfo).port}`;
}

async function overHttps(server: GitServer) {
  const { url, command, ca } = server.https('127.0.0.1', await freePort());
  onTestFinished(await serve(command));
  return { url, ca, token: GIT_TOKEN };
}

async function overSsh(server: GitServer) {
  const { url, command } = server.ssh('127.0.0.1', await freePort());
  onTestFinished(await serve(command));
  execFileSync('ssh-keygen', ['-q', '-t', 'rsa', '-b', '2048', '-N', '', '-f', server.file('rsa')]);
  server.authorize(fs.readFileSync(server.file('rsa.pub'), 'utf8'));
  return { url, sshKey: fs.readFileSync(server.file('rsa'), 'utf8').trim() };
}

describe.skipIf(lacks(...GIT_NEEDS, 'program:setsid'))('a silent server', () => {
  /** It has a connection once git's helper runs, and that closes when the helper ends. */
  async function silent() {
    const server = createServer((socket) => socket.on('error', () => {}).resume());
    const connected = once(server, 'connection').then(([socket]) => socket as Socket);
    const closed = connected.then((socket) => new Promise((resolve) => socket.on('close', resolve)));
    return { host: await hostOf(server), connected, closed };
  }

  test.each(['http', 'https', 'ssh'])('is left by a poll over %s that is called off', async (protocol) => {
    const { host, connected, closed } = await silent();
    const stopping = new AbortController();
    const poll = (await cloneOf({ url: `${protocol}://${host}/a.git` }, newDirectory(), stopping.signal)).poll();
    const socket = await connected;
    stopping.abort();
    await expect(poll).rejects.toThrow('aborted');
    await closed;
    expect(socket.destroyed).toBe(true);
  });

  test('is left by a poll that times out', async () => {
    const { host, connected, closed } = await silent();
    const env = { GIT_ALLOW_PROTOCOL: 'http' };
    const poll = git(['ls-remote', `http://${host}/a.git`], { env, isRemote: true, timeoutMs: 3000 });
    await expect(poll).rejects.toThrow('git ls-remote: it timed out');
    await closed;
    expect((await connected).destroyed).toBe(true);
  });
});

describe.skipIf(lacks(...GIT_NEEDS))('the advice after a failed poll', () => {
  const adviceOf = (change: RepositoryChange): Promise<string> =>
    cloneOf(change)
      .then((clone) => clone.poll())
      .then(() => 'it succeeded', describeError);
  const flagsOf = async (change: RepositoryChange) => (await adviceOf(change)).match(/--[a-z-]+/g) ?? [];
  const answering = async (status: number) =>
    `http://${await hostOf(createHttpServer((_, response) => response.writeHead(status, { connection: 'close' }).end('<html>\n')))}`;

  test('over HTTPS names the flag that corrects the cause', async () => {
    const { url, ca, token } = await overHttps(new GitServer(newDirectory()));
    const otherCa = new GitServer(newDirectory()).https('127.0.0.1', 1).ca;
    expect(await flagsOf({ url, token })).toEqual(['--ca-file']);
    expect(await flagsOf({ url, token, ca: otherCa })).toEqual(['--ca-file']);
    expect(await flagsOf({ url: url.replace('127.0.0.1', 'localhost'), token, ca })).toEqual(['--url']);
    expect(await flagsOf({ url, ca })).toEqual(['--token-file', '--username']);
    expect(await flagsOf({ url: url.replace('home', 'certificates'), token, ca })).toEqual(['--url']);
  });

  test('over SSH tells a refused key from a missing repository', async () => {
    const { url, sshKey } = await overSsh(new GitServer(newDirectory()));
    expect(await flagsOf({ url })).toEqual(['--ssh-key-file']);
    expect(await flagsOf({ url: `${url}-other`, sshKey })).toEqual(['--url']);
  });

  test('blames no token for a server that is down, broken or without TLS', async () => {
    const [closed, broken] = [`127.0.0.1:${await freePort()}`, await answering(502)];
    for (const protocol of ['https', 'ssh'])
      expect(await adviceOf({ url: `${protocol}://${closed}/a.git` })).toContain('check that the server is up');
    expect(await adviceOf({ url: `${broken}/a.git` })).toMatch(/502; check the URL and the server's log$/);
    expect(await adviceOf({ url: `${broken.replace('http', 'https')}/a.git` })).toContain('speaks HTTPS');
  });

  test.each([
    [404, 'me/home', 'tree/main/stacks'],
    [401, 'me/home', 'blob/main/compose.yaml'],
    [401, 'group/team/home', '-/tree/main/stacks'],
    [200, 'me/home', 'src/branch/main/stacks'],
  ])('gives the clone URL for a page that answers %i at %s/%s', async (status, repository, page) => {
    const url = `${await answering(status)}/${repository}`;
    const advice = await adviceOf({ url: `${url}/${page}` });
    expect(advice).toContain(`--url ${url}.git --path PATTERN`);
    expect(advice).not.toContain('token');
  });

  test('asks for the clone URL in place of an address with a query', async () => {
    expect(await adviceOf({ url: 'https://git.example/me/home/-/tree/main?ref_type=heads' })).toContain('clone URL');
  });
});

describe.skipIf(lacks(...GIT_NEEDS))("a clone has the server's hash function", () => {
  test.each([
    ['sha1', overHttps],
    ['sha256', overSsh],
  ] as const)("if git's default is %s, and after the server has changed its own", async (fallback, over) => {
    const [bin, directory] = [newDirectory(), newDirectory()];
    const script = `#!/bin/sh\nPATH='${process.env.PATH}' GIT_DEFAULT_HASH=\${GIT_DEFAULT_HASH:-${fallback}} exec git "$@"\n`;
    fs.writeFileSync(join(bin, 'git'), script, { mode: 0o755 });
    const path = process.env.PATH;
    vi.stubEnv('PATH', `${bin}:${path}`);
    onTestFinished(() => void vi.stubEnv('PATH', path));
    for (const hash of ['sha1', 'sha256', 'sha1'] as const) {
      const server = new GitServer(newDirectory(), hash);
      const commit = server.push('First', { text: hash });
      const clone = await cloneOf(await over(server), directory);
      await clone.fetch(await clone.poll());
      expect((await clone.head())?.id).toBe(commit);
      const root = join(newDirectory(), 'home');
      await Checkout.create({ socket: '', gitDir: clone.gitDir, commit, root, sopsKey: undefined });
      expect(fs.readFileSync(join(root, 'text'), 'utf8')).toBe(hash);
    }
  });
});

test.skipIf(lacks(...GIT_NEEDS))(
  'a refresh gets the next commit without a poll, and keeps the clone if the server is down',
  async () => {
    const server = new GitServer(newDirectory());
    const { url, command, ca } = server.https('127.0.0.1', await freePort());
    const stop = await serve(command);
    onTestFinished(stop);
    const clone = await cloneOf({ url, ca, token: GIT_TOKEN });
    server.push('First', { text: '1' });
    expect(await clone.refresh()).toBeUndefined();
    await clone.fetch(await clone.poll());
    const id = server.push('Second', { text: '2' });
    expect(await clone.refresh()).toEqual({ id, commit: { id, subject: 'Second' } });
    await stop();
    expect([await clone.refresh(), (await clone.head())?.id]).toEqual([undefined, id]);
  },
);

test.skipIf(lacks(...GIT_NEEDS))('a refresh with a refused token fails, so that no poll logs in again', async () => {
  const server = new GitServer(newDirectory());
  const clone = await cloneOf(await overHttps(server));
  const id = server.push('First', { text: '1' });
  await clone.fetch(await clone.poll());
  fs.writeFileSync(server.file('token'), 'another');
  await expect(clone.refresh()).rejects.toMatchObject({ hint: expect.stringContaining('--token-file') });
  expect((await clone.head())?.id).toBe(id);
});
