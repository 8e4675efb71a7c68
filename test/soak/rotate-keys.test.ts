import { randomBytes } from 'node:crypto';
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { describe, expect, it, onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { ExportView } from '#features/data/export/view.ts';
import { succeeds } from '#test/features/cluster/key-rotation/fixtures.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { RELEASES, type Release, releaseDist } from '#test/fixtures/releases.ts';
import { spawnSync } from 'node:child_process';

const form = (cluster: TestCluster, peers: number) =>
  cluster.fleet.form({ peers, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
const fileIn = (of: TestCluster, node: number, name: string) => join(of.dataDir(node), 'volumes/db.0/data', name);
const DB = sleeper('db', { volumes: ['data:/data'], backup: { every: '1h', copies: 1 } });

async function expectRestored(files: ReadonlyMap<string, Buffer>, ...source: string[]): Promise<void> {
  const fresh = await TestCluster.start(1);
  try {
    await succeeds(fresh, 1, 'cluster', 'restore', '--take-over', '--from', ...source);
    await fresh.untilRunning(1, 'db');
    for (const [name, bytes] of files) expect(readFileSync(fileIn(fresh, 1, name)).equals(bytes), name).toBe(true);
  } finally {
    await fresh.dispose();
  }
}

it('a rotation during which every peer is killed happens on all or on none', { timeout: 900_000 }, async () => {
  const cluster = new TestCluster();
  onTestFinished(() => cluster.dispose());
  const nodes = [1, 2, 3];
  const target = join(cluster.dir, 'target');
  mkdirSync(target);
  for (const node of nodes) cluster.extras.set(node, { args: ['--set', `allow=${target}`] });
  await form(cluster, 3);
  await cluster.fleet.submit({ ...DB, constraints: ['node.name==node1'] });
  let keyFile = join(cluster.dir, 'first.key');
  await succeeds(cluster, 1, 'offsite', 'add', 'nas', target, '--key-file', keyFile);
  const files = new Map<string, Buffer>();
  const counts: number[] = [];

  // From the moment when the key is saved, which is just before the request.
  for (const [round, delayMs] of [0, 0, 5, 15, 40, 100, 300, 2000].entries()) {
    await cluster.untilRunning(1, 'db');
    files.set(`${round}`, randomBytes(300_000));
    writeFileSync(fileIn(cluster, 1, `${round}`), files.get(`${round}`) as Buffer);
    await succeeds(cluster, 1, 'offsite', 'now');
    const next = join(cluster.dir, `${round}.key`);
    // Without a majority, the first one cannot happen.
    if (round === 0) for (const node of [1, 3]) process.kill(cluster.agentPid(node), 'SIGSTOP');
    const rotating = cluster.cli(2, ['cluster', 'rotate-keys', '--yes', '--key-file', next]);
    while (!existsSync(next)) await sleep(1);
    await sleep(delayMs);
    await Promise.all(nodes.map((node) => cluster.kill(node)));
    const { code } = await rotating;
    // The site is lost now.
    await expectRestored(files, target, '--key-file', next);

    await Promise.all(nodes.map((node) => cluster.launch(node)));
    cluster.fleet.setReachable(nodes, true);
    await cluster.fleet.untilAlive(3);
    await succeeds(cluster, 1, 'secret', 'create', `s${round}`, keyFile);
    const count = await until('all peers have the same keys', WAIT_MS, async () => {
      const views = await Promise.all(nodes.map((node) => cluster.call<ExportView>(node, 'GET', '/v1/export')));
      return new Set(views.map(({ dataKeys }) => dataKeys.join())).size === 1 && views[0]?.dataKeys.length;
    });
    const isRotated = count > (counts.at(-1) ?? 1);
    counts.push(count);
    if (code === 0) expect(isRotated).toBe(true);
    if (isRotated) keyFile = next;
    expect(await succeeds(cluster, 3, 'offsite', 'key', '--key-file', '-')).toBe(readFileSync(keyFile, 'utf8'));
  }
  expect([counts[0], (counts.at(-1) ?? 0) > 1]).toEqual([1, true]);
  await succeeds(cluster, 1, 'offsite', 'now');
  await succeeds(cluster, 1, 'offsite', 'verify', '--all');
  await expectRestored(files, target, '--key-file', keyFile);
});

describe.skipIf(lacks('release'))('after a rotation', { timeout: 300_000 }, () => {
  it.each(Object.keys(RELEASES) as Release[])('the backups and exports of %s still open', async (release) => {
    const cluster = new TestCluster();
    onTestFinished(() => cluster.dispose());
    const programs = releaseDist(release);
    // Release 0.1.0 refuses variables that it does not know.
    cluster.extras.set(1, { programs, env: { TASKORG_IMAGES_REGISTRY: undefined, TASKORG_TEST_SOAK: undefined } });
    await form(cluster, 1);
    const released = (...args: string[]): void => {
      const ran = spawnSync(process.execPath, [
        join(programs, 'task-org.js'),
        '--data-dir',
        cluster.dataDir(1),
        ...args,
      ]);
      expect(ran.status, String(ran.stderr)).toBe(0);
    };
    const run = (...args: string[]) => succeeds(cluster, 1, ...args);
    const [dir = '', oldKey = '', newKey = ''] = ['export', 'old.key', 'new.key'].map((name) =>
      join(cluster.dir, name),
    );
    const exportAll = ['backup', 'export', '--all', '--to', dir, '--key-file'];
    await cluster.fleet.submit(DB);
    await cluster.untilRunning(1, 'db');
    const first = new Map([['old', randomBytes(3_000_000)]]);
    writeFileSync(fileIn(cluster, 1, 'old'), first.get('old') as Buffer);
    released(...exportAll, oldKey);
    const hasSecrets = RELEASES[release] >= 8;
    if (hasSecrets) released('secret', 'create', 'kept', oldKey);
    const exportedAt = new Date().toISOString();

    cluster.extras.delete(1);
    await cluster.stop(1);
    await cluster.restart(1);
    await until('version 11', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 11);
    await run('cluster', 'rotate-keys', '--yes');
    await cluster.untilRunning(1, 'db');
    const all = new Map([...first, ['new', randomBytes(100_000)]]);
    writeFileSync(fileIn(cluster, 1, 'new'), all.get('new') as Buffer);
    expect((await cluster.cli(1, [...exportAll, oldKey])).stderr).toContain('before the rotation');
    await run(...exportAll, newKey);
    await run('backup', 'verify', 'db');
    await expectRestored(all, dir, '--key-file', newKey);
    for (const key of [oldKey, newKey]) await expectRestored(first, dir, '--key-file', key, '--at', exportedAt);
    if (!hasSecrets) return;
    const seen = join(cluster.dir, 'seen');
    const command = ['sh', '-c', `echo "$KEPT" > ${seen}.new && mv ${seen}.new ${seen}; sleep 1000`];
    await cluster.fleet.submit(sleeper('reader', { command, secrets: [{ source: 'kept', env: 'KEPT' }] }));
    await until('the secret is delivered', WAIT_MS, async () => existsSync(seen));
    expect(readFileSync(seen, 'utf8').trim()).toBe(readFileSync(oldKey, 'utf8').trim());
  });
});
