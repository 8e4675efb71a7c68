import { execFile } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { RECORDS_VERSION } from '#model/wire.ts';
import { until } from '#chaos/scenario/until.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_RELEASE, PREVIOUS_VERSION, releaseDist } from '#test/fixtures/releases.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

// A cluster of the previous release is upgraded one peer at a time; each test continues from the one before.
//   config/tooling/build-release.sh DIR previous && EARLIER_RELEASES=DIR npm run test:e2e -- upgrade

const released = releaseDist(PREVIOUS_RELEASE);

describe.skipIf(lacks('release'))('an upgrade from the previous release', () => {
  let cluster: TestCluster;
  let releasedBackup: string;
  beforeAll(async () => {
    cluster = new TestCluster(PATIENT_LEASES);
    for (const node of [1, 2, 3, 4]) cluster.extras.set(node, { programs: released });
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  });
  afterAll(async () => await cluster?.dispose());

  const releasedCli = async (node: number, ...args: string[]) =>
    (
      await promisify(execFile)(process.execPath, [
        join(released, 'task-org.js'),
        '--data-dir',
        cluster.dataDir(node),
        ...args,
      ])
    ).stdout;
  const exportArgs = () => [join(cluster.dir, 'export'), '--key-file', join(cluster.dir, 'key')];
  const rowsFile = async (of: TestCluster, task = 'db') => {
    const holder = Number((await of.untilRunning(1, task)).slots[0]?.node?.slice(4));
    return join(of.dataDir(holder), `volumes/${task}.0/data/rows`);
  };
  const upgrade = async (node: number) => {
    await cluster.stop(node);
    cluster.extras.delete(node);
    await cluster.restart(node);
  };
  const storesChoice = async (name: string) => {
    await cluster.fleet.submit(sleeper(name, { replication: 'none' }));
    return 'noReplication' in (await cluster.call<{ spec: object }>(1, 'GET', `/v1/tasks/${name}`)).spec;
  };
  const withData = { volumes: ['data:/data'], backup: { every: '1s', copies: 2 } };

  test('the release runs a task with data and exports it', async () => {
    await cluster.fleet.submit(sleeper('db', withData));
    writeFileSync(await rowsFile(cluster), 'written before the upgrade');
    // A task of its own, so that no later backup displaces this one.
    await cluster.fleet.submit(sleeper('archive', { ...withData, backup: { every: '1h', copies: 2 } }));
    writeFileSync(await rowsFile(cluster, 'archive'), 'backed up by the release');
    await releasedCli(1, 'backup', 'now', 'archive');
    const { items } = await cluster.call<{ items: BackupView[] }>(1, 'GET', '/v1/backups?task=archive');
    releasedBackup = items.find((one) => one.newest)?.id ?? 'none';
    const exported = await releasedCli(1, 'backup', 'export', '--all', '--format', 'json', '--to', ...exportArgs());
    expect(JSON.parse(exported)).toMatchObject({ tasks: 2, problems: [] });
  });

  test('peers of both releases run and back up what is submitted to either', async () => {
    await upgrade(1);
    await cluster.fleet.untilAlive(3);
    for (const [at, on] of [
      [1, 2],
      [2, 1],
    ] as const) {
      await cluster.client(at).submit(sleeper(`on-${on}`, { ...withData, constraints: [`node.name==node${on}`] }));
      for (const node of [1, 2, 3]) await cluster.untilRunning(node, `on-${on}`);
      expect(await cluster.cli(at, ['backup', 'now', `on-${on}`])).toMatchObject({ code: 0 });
    }
    for (const args of [['ps'], ['node', 'ls'], ['cluster', 'status'], ['backup', 'ls', 'db'], ['why', 'db']])
      expect(await cluster.cli(2, args), args.join(' ')).toMatchObject({ code: 0 });
  });

  test('an offline peer of the release holds new fields back, and catches up when it returns', async () => {
    await upgrade(2);
    await cluster.fleet.untilAlive(3);
    await cluster.kill(3);
    expect(await storesChoice('meanwhile')).toBe(false);
    await cluster.untilRunning(1, 'meanwhile');
    expect((await cluster.cluster(1)).version).toMatchObject({
      current: PREVIOUS_VERSION,
      waitingFor: expect.arrayContaining(['node3']),
    });
    await cluster.restart(3);
    await cluster.untilRunning(3, 'meanwhile');
    for (const node of [1, 2]) expect(cluster.peer(node).text).not.toContain('command not proposed');
  });

  test('the version rises with the last peer, and tasks and data are intact', async () => {
    await upgrade(3);
    for (const node of [1, 2, 3])
      await until(
        'the version rises',
        WAIT_MS,
        async () => (await cluster.cluster(node)).version.current === RECORDS_VERSION,
      );
    expect(await storesChoice('afterwards')).toBe(true);
    for (const name of ['on-1', 'on-2', 'meanwhile']) await cluster.untilRunning(3, name);
    expect(readFileSync(await rowsFile(cluster), 'utf8')).toBe('written before the upgrade');
  });

  test('a backup that the release took restores', async () => {
    writeFileSync(await rowsFile(cluster, 'archive'), 'overwritten');
    expect(await cluster.cli(1, ['restore', 'archive', '--backup', releasedBackup, '--yes'])).toMatchObject({
      code: 0,
    });
    expect(readFileSync(await rowsFile(cluster, 'archive'), 'utf8')).toBe('backed up by the release');
  });

  test('the released client drives the upgraded peers', async () => {
    await releasedCli(
      1,
      'run',
      '--runtime',
      'process',
      '--name',
      'hello',
      '--wait',
      '--',
      'sh',
      '-c',
      'echo hi; exec sleep 1000',
    );
    await cluster.untilRunning(2, 'hello');
    await expect.poll(() => releasedCli(2, 'logs', 'hello')).toContain('hi');
    expect(await releasedCli(2, 'ps')).toMatch(/hello.*running/);
    expect(await releasedCli(2, 'why', 'db')).toContain('assigned');
    expect(await releasedCli(2, 'node', 'ls')).toMatch(/node3.*alive/);
    expect(await releasedCli(2, 'cluster', 'status')).toContain('3 of 3 alive');
    await releasedCli(1, 'backup', 'now', 'db');
    await releasedCli(1, 'migrate', 'db');
    expect(readFileSync(await rowsFile(cluster), 'utf8')).toBe('written before the upgrade');
    await releasedCli(1, 'rm', '-f', 'hello');
    expect(await cluster.task(1, 'hello')).toBeUndefined();
  });

  test('the release can neither join nor open an upgraded store', async () => {
    const joiner = await cluster.launch(4, (await releasedCli(1, 'token')).trim());
    expect((await joiner.ended).stderr).toContain('upgrade this peer');
    expect((await cluster.cluster(1)).peers).toHaveLength(3);
    await cluster.kill(3);
    cluster.extras.set(3, { programs: released });
    await (await cluster.launch(3)).says(/upgrade this peer/);
    for (const node of [1, 2, 3]) await cluster.kill(node);
  });

  test('the export of the release restores into a new cluster', async () => {
    const fresh = await TestCluster.start(1);
    try {
      expect(await fresh.cli(1, ['cluster', 'restore', '--from', ...exportArgs()])).toMatchObject({ code: 0 });
      expect(readFileSync(await rowsFile(fresh), 'utf8')).toBe('written before the upgrade');
    } finally {
      await fresh.dispose();
    }
  });
});
