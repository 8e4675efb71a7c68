import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { startLedger } from '#test/features/data/offsite/site.ts';
import { cli, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { S3_APPEND_ONLY_KEY, startS3 } from '#test/fixtures/storage-servers.ts';

// The offsite verb as a user types it, on one real peer. The tests build on each other.

describe('task-org offsite', { timeout: 180_000 }, () => {
  let cluster: TestCluster;
  const path = (name: string): string => join(cluster.dir, name);
  const offsite = (...args: string[]) => cluster.cli(1, ['offsite', ...args]);
  async function succeeds(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await offsite(...args);
    expect(code, stderr).toBe(0);
    return stdout.trim();
  }
  const fails = (code: number, text: string) => ({ code, stderr: expect.stringContaining(text) });
  const snapshots = async (...args: string[]) => (await succeeds('snapshots', '-q', ...args)).split('\n');

  beforeAll(async () => {
    cluster = new TestCluster();
    for (const name of ['disk', 'other']) mkdirSync(path(`targets/${name}`), { recursive: true });
    cluster.extras.set(1, { args: ['--set', `allow=${path('targets')}`] });
    await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    writeFileSync(join(await startLedger(cluster), 'page'), 'first entry');
  });
  afterAll(() => cluster.dispose());

  it('adds a target only if it works, and keeps the key that it wrote', async () => {
    const add = (target: string, ...more: string[]) =>
      offsite('add', 'disk', path(`targets/${target}`), '--key-file', path('key'), ...more);
    expect(await add('missing')).toMatchObject(fails(1, 'there is no directory'));
    expect(await add('disk', '--schedule', 'often')).toMatchObject(fails(2, 'schedule'));
    expect(await add('disk', '--keep', 'yearly=1')).toMatchObject(fails(2, 'keep'));
    expect(await add('disk', '--bwlimit', '1k')).toMatchObject(fails(2, 'bwlimit'));
    expect(existsSync(path('key'))).toBe(false);
    expect(await add('disk')).toMatchObject({ code: 0 });
    expect(statSync(path('key')).mode & 0o777).toBe(0o600);
    const key = readFileSync(path('key'), 'utf8');
    expect(await add('other')).toMatchObject(fails(1, 'exists'));
    expect(readFileSync(path('key'), 'utf8')).toBe(key);
    expect(await succeeds('key', '--key-file', '-')).toBe(key.trim());
  });

  it('changes settings, and changes them back', async () => {
    const changes = ['--schedule', '0 3 * * *', '--keep', '20', '--bwlimit', '8m', '--append-only', '--no-images'];
    expect(await succeeds('update', ...changes, '--node', 'node1')).toContain(
      '0 3 * * * (UTC); keep last=20; append-only; without images; at most 8 MiB/s; only on node1;',
    );
    expect(await succeeds('update', '--verify-every', 'off')).toContain('append-only; without images; at most');
    expect(await succeeds('update', '--bwlimit', 'off', '--no-append-only', '--images', '--no-node')).toContain(
      'keep last=20; no scheduled checks;',
    );
  });

  it('lists snapshots without a cluster, and removes one', async () => {
    await succeeds('now');
    const { id } = JSON.parse(await succeeds('now', '--format', 'json')) as { id: string };
    const [newest, older = '', ...rest] = await snapshots();
    expect(newest).toBe(id);
    const alone = await cli(['--data-dir', path('none'), 'offsite', 'snapshots', path('targets/disk'), '-q']);
    expect(alone.stdout.trim().split('\n')).toEqual([id, older, ...rest]);
    expect(await succeeds('snapshots', '--contents', '--at', older)).toMatch(/^task +ledger +\d+ +11B/m);
    expect(await offsite('forget', 'disk', older)).toMatchObject(fails(1, '--yes'));
    expect(await offsite('forget', 'disk', id, '--yes')).toMatchObject(fails(1, 'newest'));
    await succeeds('forget', 'disk', older, '--yes');
    expect(await snapshots()).toEqual([id, ...rest]);
  });

  it('exits with 1 when it finds damage', async () => {
    expect(await succeeds('verify', '--all')).toContain('no damage found');
    const packs = path('targets/disk/packs');
    for (const name of readdirSync(packs)) rmSync(join(packs, name), { recursive: true });
    expect(await offsite('verify')).toMatchObject({
      code: 1,
      stdout: expect.stringContaining('not every snapshot can be restored'),
    });
    await succeeds('rm', 'disk', '--yes');
    expect((await snapshots(path('targets/disk'))).length).toBeGreaterThan(0);
  });

  it.skipIf(lacks('program:script'))(
    'shows the key at a terminal, and adds nothing until its end is typed',
    async () => {
      async function addAtTerminal(answer: (key: string) => string): Promise<{ code: number; key: string }> {
        const program = join(dirname(peerProgram()), 'task-org.js');
        const env = { ...process.env, NODE: process.execPath, PROGRAM: program, DIR: cluster.dir };
        const line = '"$NODE" "$PROGRAM" --data-dir "$DIR/node1" offsite add other "$DIR/targets/other"';
        const child = spawn('script', ['-qefc', line, path('typescript')], { env });
        let screen = '';
        child.stdout.on('data', (chunk: Buffer) => {
          screen += chunk.toString();
        });
        const key = await until('it asks', WAIT_MS, () => /(torgkey1_\S+).*Type the last/s.exec(screen)?.[1]);
        child.stdin.write(answer(key));
        const [code] = (await once(child, 'exit')) as [number];
        return { code, key };
      }
      for (const typed of ['a\nb\nc\n', '\x03', '\x04']) expect((await addAtTerminal(() => typed)).code).toBe(1);
      expect(readdirSync(path('targets/other'))).toEqual([]);
      const { code, key } = await addAtTerminal((shown) => `wrong\n${shown.slice(-6)}\n`);
      expect(code).toBe(0);
      expect(await succeeds('key', 'other', '--key-file', '-')).toBe(key);
    },
  );

  it.skipIf(lacks('program:rclone', 'program:weed'))(
    'prunes an append-only bucket with other credentials',
    async () => {
      const s3 = await startS3();
      try {
        const [url = '', , , ...admin] = s3.args('home');
        writeFileSync(path('secret'), S3_APPEND_ONLY_KEY.secretAccessKey);
        const limited = ['--access-key-id', S3_APPEND_ONLY_KEY.accessKeyId, '--secret-key-file', path('secret')];
        const add = ['add', 's3', url, '--endpoint', s3.endpoint, ...limited, '--key-file', path('key'), '--keep', '1'];
        expect(await offsite(...add)).toMatchObject(fails(1, '--append-only'));
        await succeeds(...add, '--append-only');
        await succeeds('now', 's3');
        expect(await snapshots('s3')).toHaveLength(2);
        expect((await offsite('prune', 's3', ...limited)).code).toBe(1);
        await succeeds('prune', 's3', ...admin);
        expect(await snapshots('s3')).toHaveLength(1);
        expect(await offsite('update', 's3', '--yes', '--no-append-only')).toMatchObject({ code: 1 });
        await succeeds('update', 's3', '--yes', '--no-append-only', ...admin);
        await succeeds('now', 's3');
        expect(await snapshots('s3')).toHaveLength(1);
      } finally {
        await s3.stop();
      }
    },
  );
});
