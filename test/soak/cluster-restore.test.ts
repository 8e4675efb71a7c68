import { randomBytes } from 'node:crypto';
import { existsSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { openRclone } from '#adapters/rclone/rclone-store.ts';
import { formatRecoveryKey, newRecoveryKey } from '#features/data/export/recovery-key.ts';
import { directoryStore } from '#features/data/export/repository/directory-store.ts';
import type { ObjectStore } from '#ports/object-store.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { type S3Server, startS3 } from '#test/fixtures/storage-servers.ts';
import { never } from '#test/fixtures/trees.ts';

// A cluster of two is lost, and restored from S3 on one machine. Each step goes on from the one before.

describe.skipIf(lacks('program:rclone', 'program:weed'))('cluster restore from S3', { timeout: 300_000 }, () => {
  const home = mkdtempSync(join(tmpdir(), 'task-org-restore-'));
  const [log, keyFile] = [join(home, 'log'), join(home, 'key')];
  const rows = randomBytes(6_000_000);
  const kept = { volumes: ['data:/data'], backup: { every: '1h', copies: 1 } };
  /** Logs its name and what it finds in its volume. */
  const logging = (name: string, more: object = {}) =>
    sleeper(name, { command: ['sh', '-c', `echo ${name} $(ls data) $WORD >>${log}; exec sleep 100000`], ...more });
  const service = (name: string, more: object) => logging(`shop-${name}`, { stack: 'shop', service: name, ...more });
  const shop = [
    service('app', {
      dependsOn: [{ task: 'shop-db', condition: 'healthy', required: false }],
      secrets: [{ source: 'word', env: 'WORD' }],
    }),
    service('db', { ...kept, healthCheck: { command: ['grep', 'shop-db', log], startInterval: '100ms' } }),
  ];
  const logged = (): string[] => (existsSync(log) ? readFileSync(log, 'utf8').trim().split('\n') : []);
  let s3: S3Server;
  let bucket: ObjectStore;
  let cluster: TestCluster;

  async function ok(...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await cluster.cli(1, args);
    expect(code, stderr).toBe(0);
    return stdout + stderr;
  }
  async function volumeOf(name: string, slot = 0): Promise<string> {
    const node = Number((await cluster.untilRunning(1, name)).slots[slot]?.node?.slice('node'.length));
    return join(cluster.dataDir(node), 'volumes', `${name}.${slot}`, 'data');
  }
  const restore = (key = keyFile) => [
    ...['cluster', 'restore', '--from', ...s3.args('home'), '--key-file', key, '--staging-dir', home],
  ];
  async function records() {
    const { at: _, ...exported } = await cluster.call<{ at: number }>(1, 'GET', '/v1/export');
    return { exported, volumes: (await cluster.call<{ items: unknown[] }>(1, 'GET', '/v1/volumes')).items };
  }
  async function expectRefused(args: readonly string[], message: RegExp | string): Promise<void> {
    const before = await records();
    const { code, stderr } = await cluster.cli(1, args);
    expect(stderr).toMatch(message);
    expect(code).toBeGreaterThan(0);
    expect(await records()).toEqual(before);
  }

  beforeAll(async () => {
    [s3, cluster] = await Promise.all([startS3(), TestCluster.start(2)]);
    await cluster.call(1, 'PUT', '/v1/settings/user.colour', { value: 'green' });
    await cluster.call(1, 'POST', '/v1/secrets', { name: 'word', data: btoa('sesame') });
    await cluster.call(1, 'PUT', '/v1/stacks/shop', { tasks: shop });
    await cluster.fleet.submit(logging('agent', { ...kept, mode: 'global' }));
    await cluster.fleet.submit(sleeper('pinned', { constraints: ['node.name==node2'] }));
    await cluster.fleet.submit(sleeper('cache', { volumes: ['data:/data'], backup: 'off' }));
    writeFileSync(join(await volumeOf('shop-db'), 'rows'), rows);
    await cluster.untilTask(1, 'agent', ({ slots }) => slots.length === 2, 'on both machines');
    for (const slot of [0, 1]) writeFileSync(join(await volumeOf('agent', slot), 'state'), 'kept');
    await ok('backup', 'export', '--all', '--to', join(home, 'export'), '--key-file', keyFile);
    await cluster.dispose();
    rmSync(log);
    bucket = await openRclone(s3.connection('home'));
    const local = directoryStore(join(home, 'export'));
    for (const { name } of await local.list('', never))
      await bucket.write(name, [await local.read(name, never)], never);
    cluster = await TestCluster.start(1);
  }, 300_000);
  afterAll(async () => {
    await bucket?.close();
    await Promise.all([s3?.stop(), cluster?.dispose()]);
    rmSync(home, { recursive: true, force: true });
  });

  test('a wrong key, a damaged object and a missing one change nothing', async () => {
    writeFileSync(join(home, 'other'), formatRecoveryKey(newRecoveryKey()));
    await expectRefused(restore(join(home, 'other')), 'this is not the recovery key of s3://');
    const name = (await bucket.list('packs', never)).toSorted((a, b) => b.sizeBytes - a.sizeBytes)[0]?.name as string;
    const pack = await bucket.read(name, never);
    await bucket.write(name, [Buffer.from(pack).fill(0, 3_000_000, 3_000_016)], never);
    await expectRefused(restore(), new RegExp(`nothing was changed: ${name} in .* needed for shop-db\\.0`));
    await bucket.remove(name, never);
    await expectRefused(restore(), new RegExp(`nothing was changed: ${name} in .* missing; needed for shop-db\\.0`));
    await bucket.write(name, [pack], never);
  });

  test('a peer without room changes nothing', async () => {
    cluster.extras.set(1, { env: { TASKORG_DATA_QUOTA: '4MiB' } });
    await cluster.stop(1);
    await cluster.restart(1);
    await expectRefused(restore(), /nothing was changed: the restore needs .* on this peer/);
    cluster.extras.clear();
    await cluster.stop(1);
    await cluster.restart(1);
  });

  test('one stack comes back in order, with its data and secret, and can be deployed again', async () => {
    expect(await ok(...restore(), '--stack', 'shop')).toMatch(/snapshot \S+Z of cluster \S+, from s3:/);
    await expect.poll(logged, { timeout: WAIT_MS }).toEqual(['shop-db rows', 'shop-app sesame']);
    expect(readFileSync(join(await volumeOf('shop-db'), 'rows')).equals(rows)).toBe(true);
    expect((await cluster.tasks(1)).map(({ name }) => name).sort()).toEqual(['shop-app', 'shop-db']);
    expect(await ok('compose', '-p', 'shop', 'ps')).toMatch(/shop-app[\s\S]*shop-db/);
    expect(await cluster.call(1, 'PUT', '/v1/stacks/shop', { tasks: shop })).toMatchObject({ changed: false });
  });

  test('the rest follows, and the command says what waits, what is missing and how to go on', async () => {
    const objects = await bucket.list('', never);
    const { code, stdout, stderr } = await cluster.cli(1, restore());
    const said = stdout + stderr;
    expect(code, said).toBe(1);
    expect(said).toContain('shop-db: restored before');
    expect(said).toContain('pinned does not run yet: node1: does not match node.name==node2');
    expect(said).toMatch(/incomplete in this snapshot: .*cache/);
    expect(said).toMatch(/task-org offsite add original s3:\S+ --adopt/);
    // A global task must not start before it has its data.
    await expect.poll(() => logged().slice(2), { timeout: WAIT_MS }).toEqual(['agent state']);
    expect(await cluster.task(1, 'agent')).toMatchObject({ mode: 'global' });
    expect(await bucket.list('', never)).toEqual(objects);
  });
});
