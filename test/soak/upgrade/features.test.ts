import { execFile } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import type { EndpointView } from '#features/cluster/api-access/model.ts';
import { TaskOrgClient } from '#entry/index.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_RELEASE, PREVIOUS_VERSION, releaseDist } from '#test/fixtures/releases.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

// A cluster of the previous release that uses every feature is upgraded one peer at a time; each test continues from the one before.
//   config/tooling/build-release.sh DIR && EARLIER_RELEASES=DIR npm run soak -- upgrade/features

const NODES = [1, 2, 3];
const HANDLER = [process.execPath, new URL('../../fixtures/chain-handler.mjs', import.meta.url).pathname];
const SECRET = 'swordfish';
const programs = releaseDist(PREVIOUS_RELEASE);
const env = { TASKORG_API_LISTEN: '127.0.0.1:0' };
const eventually = <T>(check: () => Promise<T>) => vi.waitFor(check, { timeout: WAIT_MS, interval: 100 });

describe.skipIf(lacks('release'))('an upgrade from the previous release', { timeout: 180_000 }, () => {
  let cluster: TestCluster;
  let port: number;
  let token: string;
  let releasedBackup: string;
  let rounds = 0;

  beforeAll(async () => {
    [cluster, port] = [new TestCluster(PATIENT_LEASES), await freePort()];
    for (const node of NODES) cluster.extras.set(node, { programs, env });
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  });
  afterAll(async () => await cluster?.dispose());

  const client = (node: number) => new TaskOrgClient({ dataDir: cluster.dataDir(node) });
  const releasedCli = async (node: number, ...args: string[]) => {
    const command = [join(programs, 'task-org.js'), '--data-dir', cluster.dataDir(node), ...args];
    return (await promisify(execFile)(process.execPath, command)).stdout;
  };
  const exportArgs = () => [join(cluster.dir, 'export'), '--key-file', join(cluster.dir, 'key')];
  const holder = async (of: TestCluster) => Number((await of.untilRunning(1, 'db')).slots[0]?.node?.slice(4));
  const rowsFile = async (of: TestCluster) => join(of.dataDir(await holder(of)), 'volumes/db.0/data/rows');
  const versionAt = async (node: number) => (await cluster.cluster(node)).version.current;

  /** A master hands over when it stops, so that peer is a follower afterwards. */
  async function restart(node: number): Promise<void> {
    await cluster.stop(node);
    await cluster.restart(node);
    await cluster.fleet.untilAlive(3);
  }

  async function upgrade(node: number): Promise<void> {
    cluster.extras.set(node, { env });
    await restart(node);
  }

  /** A stack whose service prints its secret and its encrypted environment. */
  function deployStack(node: number, word: string) {
    const command = ['sh', '-c', 'echo "$WORD $PASSWORD"; exec sleep 100000'];
    const web = sleeper('shop_web', {
      stack: 'shop',
      service: 'web',
      command,
      env: { WORD: word },
      secrets: [{ source: 'password', env: 'PASSWORD' }],
      constraints: [`node.name==node${(node % 3) + 1}`],
      update: { monitor: '0s', drain: '0s' },
    });
    return client(node).json('PUT', '/v1/stacks/shop', { tasks: [web] });
  }

  async function logsOf(of: TaskOrgClient, task: string): Promise<string> {
    const parts = [];
    for await (const { data } of of.logs(task)) parts.push(data);
    return Buffer.concat(parts).toString();
  }

  async function expectChainAndStrategy(of: TaskOrgClient): Promise<void> {
    await eventually(async () => {
      const { body } = await of.chains.send('tags', { body: Buffer.from('x'), type: 'text/plain' });
      expect(Buffer.from(body).toString()).toBe('x>1>2>3');
    });
    await eventually(async () => {
      const init = { method: 'POST', body: 'x', headers: { connection: 'close' } };
      expect(await (await fetch(`http://127.0.0.1:${port}`, init)).text()).toBe('x>main');
    });
  }

  /** Uses each feature through that peer. The stack and the job run on the next peer, which may be of the other release. */
  async function useEverything(node: number): Promise<void> {
    const api = client(node);
    const name = `round-${++rounds}`;
    const succeeded = async () => (await api.jobs.list({ prefix: 'tick', state: 'succeeded', limit: 1000 })).items;
    const fired = new Set((await succeeded()).map((job) => job.name));

    await deployStack(node, name);
    await api.jobs.submit({ name, command: ['true'], cpus: 0.1, node: `node${(node % 3) + 1}` });
    await eventually(async () => expect(await logsOf(api, 'shop_web')).toContain(`${name} ${SECRET}`));
    expect(await api.jobs.get(name, { waitMs: WAIT_MS })).toMatchObject({ state: 'succeeded' });
    expect(await api.jobs.get('first')).toMatchObject({ state: 'succeeded' });
    await eventually(async () => expect((await succeeded()).filter((job) => !fired.has(job.name))).not.toEqual([]));
    await expectChainAndStrategy(api);

    const { items } = await api.get<{ items: EndpointView[] }>('/v1/endpoints');
    const hosts = items
      .filter((one) => one.node === `node${node}` && one.url.startsWith('http:'))
      .map(({ url }) => url);
    expect(await new TaskOrgClient({ hosts, token }).whoami()).toMatchObject({ name: 'reader', role: 'viewer' });
  }

  const ok = async (node: number, ...args: string[]) =>
    expect(await cluster.cli(node, args), args.join(' ')).toMatchObject({ code: 0 });
  const fileOn = (node: number) => join(cluster.dataDir(node), `volumes/on-${node}.0/data/file`);

  /** Moves `db` between the first two peers. */
  async function moveData(): Promise<void> {
    await ok(1, 'migrate', 'db');
    expect(readFileSync(await rowsFile(cluster), 'utf8')).toBe('written by the release');
  }

  /** A peer halts at an entry that it cannot read, but only counts such a message. */
  async function expectNoPeerComplained(): Promise<void> {
    for (const node of NODES) {
      expect(cluster.peer(node).child.exitCode).toBeNull();
      expect(cluster.peer(node).text).not.toMatch(/upgrade this peer|command not proposed/);
      const metrics = await text(await client(node).stream('GET', '/metrics'));
      expect(metrics).toContain('taskorg_rejected_input');
      expect(metrics.match(/^taskorg_rejected_input.*/gm)).toBeNull();
    }
  }

  test('the release holds a stack, secret, job, schedule, chain, strategy and API token, and exports them', async () => {
    const api = client(1);
    await eventually(async () => expect(await versionAt(1)).toBe(PREVIOUS_VERSION));
    writeFileSync(join(cluster.dir, 'password'), SECRET);
    await releasedCli(1, 'secret', 'create', 'password', join(cluster.dir, 'password'));
    ({ token } = await api.tokens.create({ name: 'reader', role: 'viewer' }));
    await api.jobs.submit({ name: 'first', command: ['true'], cpus: 0.1 });
    await api.jobs.submit({ name: 'tick', command: ['true'], cpus: 0.1, schedule: '*/2 * * * * *', overlap: 'skip' });
    const handler = (TAG: string) => ({ command: HANDLER, env: { TAG }, node: `node${TAG}` });
    await api.chains.apply({
      name: 'tags',
      handlers: { a: handler('1'), b: { ...handler('2'), after: 'a' }, c: { ...handler('3'), after: 'b' } },
    });
    await releasedCli(1, 'chain', 'start', 'tags');
    const tasks = [{ name: 'api', command: HANDLER, env: { TAG: 'main' } }];
    await api.architectures.add({ name: 'tagger', endpoint: { port: 80 }, tasks });
    await api.strategies.define({ name: 'web', port, main: 'tagger' });
    await releasedCli(1, 'strategy', 'start', 'web', '--serve');
    const withData = { volumes: ['data:/data'], backup: { every: '1h', copies: 2 } };
    await cluster.fleet.submit(sleeper('db', { ...withData, constraints: ['node.name!=node3'] }));
    for (const node of [1, 3])
      await cluster.fleet.submit(sleeper(`on-${node}`, { ...withData, constraints: [`node.name==node${node}`] }));
    writeFileSync(await rowsFile(cluster), 'written by the release');
    await releasedCli(1, 'backup', 'now', 'db');
    releasedBackup = (await api.volumes.backups({ task: 'db' })).find((one) => one.newest)?.id ?? '';
    await useEverything(1);
    const exported = await releasedCli(1, 'backup', 'export', '--all', '--format', 'json', '--to', ...exportArgs());
    expect(JSON.parse(exported)).toMatchObject({ problems: [] });
  });

  test('all of it works with one peer upgraded, under a master of the release', async () => {
    await upgrade(1);
    await eventually(async () => expect((await cluster.cluster(1)).masterName).toMatch(/node[23]/));
    for (const node of [1, 3]) await useEverything(node);
    // There and back, so that each release restores what the other backed up.
    await moveData();
    await moveData();
    expect(await versionAt(1)).toBe(PREVIOUS_VERSION);
    await expectNoPeerComplained();
  });

  test('a second peer is upgraded', async () => {
    await upgrade(2);
    expect(await versionAt(2)).toBe(PREVIOUS_VERSION);
  });

  test('all of it works with one peer left, under an upgraded master', async () => {
    await restart(3);
    await eventually(async () => expect((await cluster.cluster(3)).masterName).toMatch(/node[12]/));
    await useEverything(2);
    expect((await cluster.cluster(2)).version).toMatchObject({ current: PREVIOUS_VERSION, waitingFor: ['node3'] });
    await expectNoPeerComplained();
  });

  test('a peer can be downgraded and upgraded again, and keeps writes that no backup holds', async () => {
    writeFileSync(fileOn(1), 'only on this disk');
    for (const extras of [{ programs, env }, { env }]) {
      cluster.extras.set(1, extras);
      await restart(1);
      await cluster.untilRunning(1, 'on-1');
      expect(readFileSync(fileOn(1), 'utf8')).toBe('only on this disk');
      await client(1).json('POST', '/v1/tasks/on-1/backup');
      await expectNoPeerComplained();
    }
    expect((await client(1).volumes.backups({ task: 'on-1' })).filter(({ kind }) => kind === 'branch')).toEqual([]);
  });

  test('the version rises with the last peer, and all of it still works', async () => {
    await upgrade(3);
    for (const node of NODES) await eventually(async () => expect(await versionAt(node)).toBe(RECORDS_VERSION));
    await useEverything(3);
    await expectNoPeerComplained();
  });

  test('a backup that the release took restores', async () => {
    writeFileSync(await rowsFile(cluster), 'overwritten');
    expect(await cluster.cli(1, ['restore', 'db', '--backup', releasedBackup, '--yes'])).toMatchObject({ code: 0 });
    await eventually(async () => expect(readFileSync(await rowsFile(cluster), 'utf8')).toBe('written by the release'));
  });

  test('the release does not open an upgraded store', async () => {
    for (const node of NODES) await cluster.kill(node);
    cluster.extras.set(3, { programs, env });
    await (await cluster.launch(3)).says(/upgrade this peer/);
    await cluster.kill(3);
  });

  test('the export of the release restores into a new cluster', async () => {
    const fresh = await TestCluster.start(3, 0, PATIENT_LEASES);
    try {
      expect(await fresh.cli(1, ['cluster', 'restore', '--take-over', '--from', ...exportArgs()])).toMatchObject({
        code: 0,
      });
      const api = new TaskOrgClient({ dataDir: fresh.dataDir(1) });
      expect(readFileSync(await rowsFile(fresh), 'utf8')).toBe('written by the release');
      await eventually(async () => expect(await logsOf(api, 'shop_web')).toContain(`round-1 ${SECRET}`));
      await expectChainAndStrategy(api);
    } finally {
      await fresh.dispose();
    }
  });
});
