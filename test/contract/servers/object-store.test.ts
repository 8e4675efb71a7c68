import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it, onTestFinished, vi } from 'vitest';
import { openRclone } from '#adapters/rclone/rclone-store.ts';
import { directoryStore } from '#features/data/export/repository/directory-store.ts';
import type { StoreConnection } from '#model/store-location.ts';
import { memoryStore } from '#test/fixtures/memory-store.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { type StorageServer, startSshd } from '#test/fixtures/storage-servers.ts';
import { NEVER, objectStoreContract } from '../object-store-contract.ts';

// S3, and faults that take time, are in test/soak/object-store.test.ts.

const dir = mkdtempSync(join(tmpdir(), 'taskorg-stores-'));
afterAll(() => rmSync(dir, { recursive: true, force: true }));
afterEach(() => vi.unstubAllEnvs());

/** For programs that stand in for rclone and connect nowhere. */
const UNUSED: StoreConnection = {
  location: { kind: 's3', bucket: 'unused', path: '', endpoint: 'http://127.0.0.1:1' },
  credentials: { accessKeyId: 'id', secretAccessKey: 'not-a-secret' },
};

function commandLine(pid: string): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, 'utf8');
  } catch {
    return '';
  }
}
const commandLinesWith = (text: string): string[] =>
  readdirSync('/proc')
    .map(commandLine)
    .filter((line) => line.includes(text));

describe('in memory', () => objectStoreContract(() => memoryStore()));

describe('a directory', () => objectStoreContract(() => directoryStore(mkdtempSync(join(dir, 'plain')))));

describe.skipIf(lacks('linux'))('a failing rclone', () => {
  it('gives up on an rclone that hangs, as it does on a dead network mount', async () => {
    const program = join(dir, 'hanging');
    writeFileSync(program, '#!/bin/sh\nexec sleep 600\n', { mode: 0o755 });
    const store = await openRclone(UNUSED, { program, idleMs: 20, retryForMs: 0 });
    onTestFinished(() => store.close());
    await expect(store.list('', NEVER)).rejects.toMatchObject({ code: 'unreachable' });
    await expect(store.read('one', NEVER)).rejects.toMatchObject({ code: 'unreachable' });
  });

  it.each([
    ['rclone v1.53.3-DEV', 'ignores SSH host keys'],
    ['something else', 'gives no version'],
  ])('refuses SFTP if the version is "%s"', async (version, message) => {
    const program = join(dir, 'old');
    writeFileSync(program, `#!/bin/sh\necho ${version}\n`, { mode: 0o755 });
    const hostKeys = ['ssh-ed25519 AAAA'];
    const location = { kind: 'sftp' as const, user: 'u', host: '127.0.0.1', port: 1, path: 'p', hostKeys };
    await expect(openRclone({ location, credentials: { password: 'unused' } }, { program })).rejects.toMatchObject({
      code: 'refused',
      message: expect.stringContaining(message),
    });
  });

  it('reports a failure before it retries', async () => {
    const program = join(dir, 'refused');
    writeFileSync(program, '#!/bin/sh\necho "dial tcp: connection refused" >&2; exit 1\n', { mode: 0o755 });
    const stop = new AbortController();
    const store = await openRclone(UNUSED, { program, onRetry: (error) => stop.abort(error) });
    onTestFinished(() => store.close());
    await expect(store.list('', stop.signal)).rejects.toMatchObject({ code: 'aborted' });
    expect(stop.signal.reason.message).toContain('the server does not answer');
  });
});

const SFTP_SERVER = '/usr/lib/openssh/sftp-server';

describe.skipIf(lacks('linux', 'program:rclone', 'file:/usr/sbin/sshd', `file:${SFTP_SERVER}`))(
  'a write over SFTP',
  () => {
    /** Returns the server's log of its requests, as it is once the write has returned. */
    async function requestsOfWrite(flags: string): Promise<string> {
      const log = join(mkdtempSync(join(dir, 'sftp')), 'log');
      const server = await startSshd({}, `${SFTP_SERVER} -e -l VERBOSE ${flags} 2>>${log}`);
      onTestFinished(server.stop);
      const store = await openRclone(server.connection('target'), { retryForMs: 0 });
      await store.write('packs/one', [Buffer.from('ab'), Buffer.from('c')], NEVER).finally(() => store.close());
      return readFileSync(log, 'utf8').replaceAll(server.dataDir, '');
    }

    it('is flushed, with the directories that lead to it', async () => {
      const requests = await requestsOfWrite('');
      for (const path of ['/target/packs/one', '/target/packs', '/target'])
        expect(requests).toContain(`fsync "${path}"`);
      expect(requests).not.toContain('bytes read 3');
    });

    it('is read back if the server does not flush', async () => {
      expect(await requestsOfWrite('-P fsync')).toMatch(/open "\/target\/packs\/one" flags READ /);
    });
  },
);

describe.skipIf(lacks('linux', 'program:rclone', 'file:/usr/sbin/sshd'))('rclone on SFTP', () => {
  let server: StorageServer;
  beforeAll(async () => {
    server = await startSshd();
    return server.stop;
  });
  objectStoreContract(() => openRclone(server.connection('with space/and:colon')));

  it("ignores the machine's rclone settings", async () => {
    vi.stubEnv('RCLONE_DRY_RUN', 'true');
    const store = await openRclone(server.connection('settings'));
    onTestFinished(() => store.close());
    await store.write('one', [Buffer.from('x')], NEVER);
    expect(existsSync(join(server.dataDir, 'settings/one'))).toBe(true);
  });

  it('ends when its parent is killed', async () => {
    const script = `
      const { openRclone } = await import(process.argv[1]);
      const store = await openRclone(JSON.parse(process.env.CONNECTION));
      await store.write('one', [], new AbortController().signal);
      console.log('written');`;
    const module = new URL('../../../src/adapters/rclone/rclone-store.ts', import.meta.url).href;
    const parent = spawn(process.execPath, ['--input-type=module', '-e', script, module], {
      env: { ...process.env, CONNECTION: JSON.stringify(server.connection('orphan')) },
    });
    await once(parent.stdout, 'data');
    expect(commandLinesWith(join(server.dataDir, 'orphan'))).toHaveLength(1);
    parent.kill('SIGKILL');
    await expect.poll(() => commandLinesWith(join(server.dataDir, 'orphan'))).toEqual([]);
  });

  it('leaves no object where the anchor has vanished', async () => {
    const store = await openRclone(server.connection('vanishing'));
    onTestFinished(() => store.close());
    await store.write('anchor', [], NEVER);
    await store.write('a/one', [Buffer.from('x')], NEVER, 'anchor');
    rmSync(join(server.dataDir, 'vanishing'), { recursive: true });
    await expect(store.write('a/two', [Buffer.from('x')], NEVER, 'anchor')).rejects.toThrow('has no anchor any more');
    expect(await store.list('', NEVER)).toEqual([]);
  });

  it('starts no process for a listing until another writer changes the target', async () => {
    const [program, started, root] = [join(dir, 'counting'), join(dir, 'started'), join(server.dataDir, 'listed')];
    writeFileSync(program, `#!/bin/sh\necho $1 >>${started}; exec rclone "$@"\n`, { mode: 0o755 });
    const store = await openRclone(server.connection('listed'), { program });
    onTestFinished(() => store.close());
    const listed = async () => (await store.list('a', NEVER)).map((one) => `${one.name} ${one.sizeBytes}`).sort();
    expect(await listed()).toEqual([]);
    // Too long for rclone to announce the length of the listing.
    const names = Array.from({ length: 30 }, (_, i) => `a/b/${String(i).padStart(200, '0')}`);
    await Promise.all([...names, 'a/gone', 'ab/other'].map((name) => store.write(name, [Buffer.from('x')], NEVER)));
    await store.remove('a/gone', NEVER);
    const own = names.map((name) => `${name} 1`);
    expect(await listed()).toEqual(own);
    expect(readFileSync(started, 'utf8').match(/lsjson/g)).toHaveLength(1);
    for (const content of ['added', 'made longer']) {
      writeFileSync(join(root, 'a/b/foreign'), content);
      expect(await listed()).toEqual([...own, `a/b/foreign ${content.length}`]);
    }
    rmSync(join(root, 'a/b'), { recursive: true });
    expect(await listed()).toEqual([]);
  });

  it('has no credentials in its command line', async () => {
    const store = await openRclone(server.connection('public'));
    onTestFinished(() => store.close());
    await store.remove('none', NEVER);
    const root = `target:${server.dataDir}/public/`;
    expect(commandLinesWith(root).map((line) => line.split('\0').slice(1, -1))).toEqual([
      ['serve', 'restic', '--stdio', '--cache-objects=false', '-vv', root],
    ]);
  });

  it('refuses a server whose host key has changed', async () => {
    const { location, credentials } = server.connection('other-key');
    const hostKeys = [`ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAI${'A'.repeat(43)}`];
    const store = await openRclone({ location: { ...location, hostKeys }, credentials } as StoreConnection);
    onTestFinished(() => store.close());
    const refusal = { code: 'refused', message: expect.stringContaining('host key is not the pinned one') };
    await expect(store.read('one', NEVER)).rejects.toMatchObject(refusal);
  });
});
