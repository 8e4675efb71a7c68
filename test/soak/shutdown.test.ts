import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { obstructBackups } from '#test/campaign/commands/files.ts';
import { cli, TestCluster } from '#test/fixtures/cluster.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_RELEASE, releaseDist } from '#test/fixtures/releases.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';

// Shutdowns under clients that write, each followed by a power cut. No periodic backup falls into the test.

const HOSTS = [1, 2, 3];
const WAIT_MS = 120_000;
const BULK_BYTES = 300e6;
const PORTS = { replicated: 8081, 'backed-up': 8082 } as const;
type Name = keyof typeof PORTS;
const NAMES = Object.keys(PORTS) as Name[];
const fixture = (name: string): string => join(import.meta.dirname, '../fixtures', name);

describe.skipIf(lacks('soak', 'lab', 'volumes'))('a shutdown', { timeout: 400_000 }, () => {
  const prefix = 'toshut';
  const lab = createHostLab({ hosts: 4, dir: join(tmpdir(), prefix), prefix, subnet: '10.153.0.0/24', docker: false });
  const CLIENT = 4;
  const fleet = fleetOnHosts(lab);
  const logs = new Map<Name, string>();
  const urlOf = (host: number, name: Name): string => `http://${lab.address(host)}:${PORTS[name]}`;
  const api = () => fleet.client(HOSTS.find((host) => lab.isUp(host)) ?? 1);
  const acknowledged = (name: Name): string[][] =>
    readFileSync(logs.get(name) ?? '', 'utf8')
      .split('\n')
      .slice(0, -1)
      .map((line) => line.split(' '))
      .filter(([kind]) => kind === 'ok');
  const inClient = (script: string): Promise<string> =>
    lab.run(CLIENT, [process.execPath, '--input-type=module', '-e', script], { timeoutMs: WAIT_MS });
  const backups = async (name: Name) => (await api().backups(name)).items.toSorted((a, b) => b.at - a.at);

  /** The host that acknowledges the next write. */
  async function hostOf(name: Name): Promise<number> {
    const before = acknowledged(name).length;
    const [, , url] = await until(`${name} takes a write`, WAIT_MS, () => acknowledged(name)[before + 1]);
    return HOSTS.find((host) => urlOf(host, name) === url) ?? 0;
  }

  async function expectAllWrites(name: Name): Promise<void> {
    const host = await hostOf(name);
    const written = acknowledged(name).map(([, upload]) => `content of ${upload}`);
    const found = new Set(
      (await inClient(`console.log(await (await fetch('${urlOf(host, name)}')).text())`)).split('\n'),
    );
    expect(written.filter((line) => !found.has(line))).toEqual([]);
  }

  /** Gives the task data that no backup has. Returns its host. */
  async function writeBulk(name: Name): Promise<number> {
    const host = await hostOf(name);
    await inClient(`await fetch('${urlOf(host, name)}/bulk?bytes=${BULK_BYTES}', { method: 'PUT' })`);
    return host;
  }

  async function shutDown(host: number): Promise<void> {
    const program = [process.execPath, peerProgram(), '--data-dir', join(lab.homeInside, 'task-org')];
    await lab.run(host, [...program, '--shutdown'], { timeoutMs: 300_000 });
    await lab.kill(host);
  }

  async function boot(...hosts: number[]): Promise<void> {
    for (const host of hosts) await lab.start(host);
    await Promise.all(hosts.map((host) => fleet.restart(host)));
    await settle();
  }

  async function settle(): Promise<void> {
    await fleet.untilAlive(3);
    await until('the volume is in sync', WAIT_MS, async () => {
      const { items } = await api().tasks();
      return items.some(({ slots }) => slots[0]?.replication?.state === 'in-sync');
    });
    for (const name of NAMES) await until('a backup', WAIT_MS, async () => (await backups(name)).length > 0);
  }

  beforeAll(async () => {
    await lab.up();
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: '' });
    for (const name of NAMES) {
      await fleet.submit({
        name,
        runtime: 'process',
        command: [process.execPath, fixture('append-server.mjs')],
        env: { PORT: `${PORTS[name]}` },
        volumes: ['data:/data'],
        backup: { every: '1h' },
        replication: name === 'replicated' ? 'sync' : 'none',
      });
      const urls = HOSTS.map((host) => urlOf(host, name));
      logs.set(
        name,
        (await lab.spawn(CLIENT, name, [process.execPath, fixture('writing-client.mjs'), ...urls])).logFile,
      );
    }
    await settle();
  }, 240_000);
  afterAll(async () => {
    fleet.close();
    await lab.down();
  }, 60_000);

  it('hands a replicated task over without a backup, which follows on the next machine', async () => {
    const host = await writeBulk('replicated');
    await shutDown(host);
    for (const name of NAMES) await expectAllWrites(name);
    const large = await until('the backup follows', WAIT_MS, async () =>
      (await backups('replicated')).findLast(({ sizeBytes }) => sizeBytes >= BULK_BYTES),
    );
    expect(large.source).not.toBe(`node${host}`);
    await boot(host);
  });

  it('copies the data of a backed-up task while that takes writes', async () => {
    const host = await writeBulk('backed-up');
    await shutDown(host);
    for (const name of NAMES) await expectAllWrites(name);
    const final = (await backups('backed-up')).find(({ source }) => source === `node${host}`);
    expect(final?.sizeBytes).toBeGreaterThan(BULK_BYTES);
    expect(final?.newBytes).toBeLessThan(BULK_BYTES / 10);
    await boot(host);
  });

  it('of all machines leaves every write in a backup', async () => {
    for (const name of NAMES) await writeBulk(name);
    await Promise.all(HOSTS.map(shutDown));
    const written = NAMES.map((name) => acknowledged(name).map(([, upload]) => `content of ${upload}`));
    const offAt = Date.now();
    await boot(...HOSTS);
    for (const [i, name] of NAMES.entries()) {
      await expectAllWrites(name);
      const final = (await backups(name)).find(({ at }) => at < offAt);
      const file = join(lab.paths(CLIENT).home, `${name}.lines`);
      const copy = ['volume', 'cp', '--backup', final?.id ?? '', `${name}:/data/lines`, file];
      expect(await cli(['--data-dir', peerDataDir(lab, 1), ...copy])).toMatchObject({ code: 0 });
      const saved = new Set(readFileSync(file, 'utf8').split('\n'));
      expect(written[i]?.filter((line) => !saved.has(line))).toEqual([]);
    }
  });

  it('of one machine after another ends also on the last, whose writes wait for a majority', async () => {
    const first = await hostOf('replicated');
    await shutDown(first);
    const last = await hostOf('replicated');
    await until('the volume is in sync', WAIT_MS, async () => {
      const { items } = await api().tasks();
      return items.some(({ slots }) => slots[0]?.replication?.state === 'in-sync');
    });
    for (const host of HOSTS.filter((one) => one !== first && one !== last)) await shutDown(host);
    await shutDown(last);
    await boot(...HOSTS);
    for (const name of NAMES) await expectAllWrites(name);
  });
});

it.skipIf(lacks('soak', 'linux'))(
  'a task with replication: none leaves a machine that shuts down only with its last backup',
  { timeout: 300_000 },
  async () => {
    const cluster = new TestCluster();
    onTestFinished(() => cluster.dispose());
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    const backup = { every: '1h', powerCutWait: '0s' };
    const task = await new Counter(cluster, 'files').run({ replication: 'none', backup });
    const machine = async (): Promise<number> =>
      Number((await cluster.untilRunning(task.via, 'files')).slots[0]?.node?.at(-1));

    async function shutDown(node: number): Promise<void> {
      task.via = (node % 3) + 1;
      cluster.fleet.setReachable([node], false);
      expect(await cluster.attempt(cluster.dataDir(node), ['--shutdown'])).toMatchObject({ code: 0 });
    }

    /** Returns the command that continues from the backup. */
    async function shutDownWithoutBackup(node: number): Promise<string> {
      await task.cli('backup', 'now', 'files');
      const removeObstruction = obstructBackups(join(cluster.dataDir(node), 'volumes/files.0/data'));
      await task.counts();
      await shutDown(node).finally(removeObstruction);
      const wayOn = /shut down without a last backup.*task-org (restore files --backup \w+)/;
      return await until('it waits', WAIT_MS, async () => wayOn.exec(await task.cli('inspect', 'files'))?.[1]);
    }

    const first = await machine();
    await shutDownWithoutBackup(first);
    await cluster.restart(first);
    await task.counts();
    await cluster.fleet.untilAlive(3);

    // Nothing is handed over, so the others rely on the report of the last backup.
    const second = await machine();
    const others = HOSTS.filter((node) => node !== second);
    await Promise.all([...others, second].map(shutDown));
    await Promise.all(others.map((node) => cluster.restart(node)));
    await task.counts();
    await cluster.restart(second);
    await cluster.fleet.untilAlive(3);

    const command = await shutDownWithoutBackup(await machine());
    await task.cli(...command.split(' '), '--yes');
    await cluster.untilRunning(task.via, 'files');
  },
);

it.skipIf(lacks('soak', 'release', 'volumes'))(
  'a shutdown hands tasks over to machines and a master of the previous release',
  { timeout: 300_000 },
  async () => {
    const cluster = new TestCluster();
    onTestFinished(() => cluster.dispose());
    cluster.extras.set(1, { programs: releaseDist(PREVIOUS_RELEASE), args: ['--set', 'priority=10'] });
    cluster.extras.set(3, { programs: releaseDist(PREVIOUS_RELEASE), args: [] });
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    const replicated = await new Counter(cluster, 'db').run();
    const backedUp = await new Counter(cluster, 'files').run({ replication: 'none', backup: { every: '1h' } });
    await replicated.inSync();
    for (const task of [replicated, backedUp])
      if ((await cluster.task(1, task.name))?.slots[0]?.node !== 'node2')
        await task.cli('migrate', task.name, '--to', 'node2');
    await replicated.inSync();
    expect(await cluster.fleet.master()).toBe(1);
    const handOvers = async () => (await replicated.cli('events')).split('is free again').length;
    const before = await handOvers();
    expect(await cluster.attempt(cluster.dataDir(2), ['--shutdown'])).toMatchObject({ code: 0 });
    for (const task of [replicated, backedUp]) await task.counts();
    expect(await handOvers()).toBe(before + 2);
  },
);
