import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest';
import { ApiClient } from '#client/api-client.ts';
import { waitForStack } from '#features/applications/compose/cli/wait.ts';
import type { RevisionView } from '#features/applications/rolling-updates/schemas.ts';
import { OWNER_COMMAND } from '#model/task-mounts.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

// Updates of a task with data, and commands on its whole stack. Each test continues from the one before.

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(2, 0, PATIENT_LEASES);
});
afterAll(() => cluster?.dispose());

async function ok(...args: string[]): Promise<string> {
  const ran = await cluster.cli(1, args);
  expect(ran.code, ran.stderr).toBe(0);
  return ran.stdout;
}
const db = (version: string) => ({
  name: 'db',
  stack: 'shop',
  command: [
    'sh',
    '-c',
    `trap 'echo stop-${version} >> data/log; exit' TERM; echo start-${version} >> data/log; sleep 9999 & wait`,
  ],
  volumes: ['data:/data'],
  backup: { every: '1h', keep: 1 },
  healthCheck: { command: ['grep', `start-${version}`, 'data/log'], interval: '200ms', retries: 100 },
  update: { monitor: '200ms' },
});
const apply = (document: object) => cluster.cli(1, ['apply', '--wait', '-f', '-'], JSON.stringify(document));

describe('updates', { timeout: 180_000 }, () => {
  it('rollback --with-data returns to the last write of the old version, and keeps newer data as a branch', async () => {
    await cluster.call(1, 'POST', '/v1/tasks', db('1'));
    await cluster.untilTask(1, 'db', ({ slots }) => slots[0]?.health === 'healthy', 'healthy');
    await expect(cluster.call(1, 'POST', '/v1/tasks/db/rollback', {})).rejects.toThrow('no earlier revision');
    expect(await apply(db('2'))).toMatchObject({ code: 0, stdout: 'db updated\n' });
    expect(await ok('rollback', 'db', '--with-data', '-y')).toBe('db rolled back to revision 1, with its data\n');
    await cluster.untilRunning(1, 'db');
    await expect
      .poll(() => ok('exec', 'db', 'cat', 'data/log'), { timeout: WAIT_MS })
      .toBe('start-1\nstop-1\nstart-1\n');
    expect((await cluster.task(1, 'db'))?.data?.branches).toBe(1);
    const { items } = await cluster.call<{ items: RevisionView[] }>(1, 'GET', '/v1/tasks/db/history');
    expect(items.map(({ backups }) => backups.length)).toEqual([1, 1, 0]);
  });

  it('apply fails with the update, and prints the way back', async () => {
    const document = JSON.stringify({ ...db('3'), command: ['false'], restart: 'no' });
    const stderr = expect.stringMatching(/update of db paused.*rollback db --to 3/);
    for (const stdout of ['db updated\n', 'db unchanged\n'])
      expect(await cluster.cli(1, ['apply', '-f', '-'], document)).toMatchObject({ code: 1, stdout, stderr });
    await ok('rollback', 'db', '--to', '3');
    expect(await ok('history', 'db')).toMatch(/\n4 .* failed .*code 1.*\n5 .* completed .*rollback to 3/);
  });

  it('what-if, export and migrate take a stack; rebalance spreads it again', async () => {
    await cluster.call(1, 'POST', '/v1/tasks', { name: 'web', stack: 'shop', command: 'sleep 9999' });
    await cluster.call(1, 'POST', '/v1/tasks', { name: 'other', command: 'sleep 9999' });
    expect(await ok('scale', 'web=2')).toBe('web scaled to 2\n');
    await cluster.untilRunning(1, 'web');
    expect((await ok('what-if', '--stack', 'shop')).match(/^\w+\.\d/gm)?.sort()).toEqual(['db.0', 'web.0', 'web.1']);
    // Whether it passes depends on this user's right to create a network namespace.
    expect((await cluster.cli(1, ['try', 'db', '--check'])).stdout).toContain('db.0');
    expect(await ok('backup', 'export', '--stack', 'shop', '--to', join(cluster.dir, 'export'))).toMatch(/^2 tasks/);
    await ok('migrate', '--stack', 'shop', '--to', 'node1');
    expect((await cluster.tasks(1)).filter(({ stack }) => stack).map(({ node }) => node)).toEqual(['node1', 'node1']);
    expect(await ok('cluster', 'rebalance')).toContain('web.0: node1 -> node2');
    expect(await cluster.call(1, 'GET', '/v1/cluster/rebalance')).toEqual({ items: [] });
  });
});

/** Each version logs its start and stop in its data. One with `work` does that instead of becoming healthy. */
const app = (name: string, version: number, fields: object, work = 'echo ready >> data/log; sleep 9999 & wait') => ({
  name,
  command: [
    'sh',
    '-c',
    `trap 'echo stop-${version} >> data/log; exit' TERM; echo start-${version} >> data/log; ${work}`,
  ],
  volumes: ['data:/data'],
  healthCheck: { command: 'tail -1 data/log | grep -q ready', interval: '200ms', retries: 10 },
  update: { monitor: '1m' },
  ...fields,
});
const POLLING = { timeout: WAIT_MS, interval: 500 };
const logOf = async (name: string) => (await cluster.cli(1, ['exec', name, 'cat', 'data/log'])).stdout;
const untilLog = (name: string, lines: string) =>
  vi.waitFor(async () => expect(await logOf(name)).toBe(`${lines.replaceAll(' ', '\n')}\n`), POLLING);
async function deploy(document: { name: string }): Promise<void> {
  await cluster.call(1, 'POST', '/v1/tasks', document);
  await cluster.untilTask(1, document.name, ({ slots }) => slots[0]?.health === 'healthy', 'healthy');
}
const QUICK = { update: { monitor: '200ms' } };

describe.concurrent('a failed upgrade', { timeout: 180_000 }, () => {
  async function takesDataBack(name: string, extra: object): Promise<void> {
    const fields = { ...QUICK, ...extra };
    const owner = name === 'member' ? 'holder' : name;
    if (owner !== name)
      await cluster.call(1, 'POST', '/v1/tasks', {
        name: owner,
        command: OWNER_COMMAND,
        volumes: ['data:/data'],
      });
    await deploy(app(name, 1, fields));
    const ran = await apply(app(name, 2, fields, 'echo converting >> data/log; sleep 9999 & wait'));
    expect(ran).toMatchObject({ code: 1, stderr: expect.stringMatching(/paused: .*--to 1 --with-data/) });
    await ok('rollback', name, '--to', '1', '--with-data', '-y');
    await untilLog(name, 'start-1 ready stop-1 start-1 ready');
    const isInBranch = async () => {
      const logs = [];
      for (const id of (await ok('volume', 'branches', '-q', owner)).split('\n').filter(Boolean))
        logs.push(await ok('volume', 'export', owner, '--backup', id));
      return logs.some((log) => log.includes('stop-1\nstart-2\nconverting\nstop-2\n'));
    };
    await vi.waitFor(async () => expect(await isInBranch()).toBe(true), POLLING);
  }
  it('that was never healthy goes back with its data on request, and keeps its writes', () =>
    takesDataBack('plain', {}));
  it.skipIf(lacks('soak'))('does so for the only writer of a group', () =>
    takesDataBack('member', { group: 'holder' }),
  );
  it.skipIf(lacks('soak', 'volumes'))('does so in a replicated volume', () =>
    takesDataBack('replicated', { replication: 'sync' }),
  );

  it('that was healthy is paused, and the printed command goes back with the data', async () => {
    await deploy(app('served', 1, QUICK));
    const work = 'echo ready >> data/log; until [ -e data/crash ]; do sleep 0.1; done; exit 1';
    const applying = apply(app('served', 2, { restart: 'no' }, work));
    await untilLog('served', 'start-1 ready stop-1 start-2 ready');
    await cluster.untilTask(1, 'served', ({ slots }) => slots[0]?.health === 'healthy', 'healthy');
    await cluster.cli(1, ['exec', 'served', 'touch', 'data/crash']);
    const command = 'rollback served --to 1 --with-data';
    for (const ran of [
      await applying,
      await cluster.cli(1, ['why', 'served']),
      await cluster.cli(1, ['history', 'served']),
    ])
      expect(ran.stdout + ran.stderr).toMatch(new RegExp(`task-org restart served.*task-org ${command}`));
    await ok(...command.split(' '), '-y');
    await untilLog('served', 'start-1 ready stop-1 start-1 ready');
  });

  it('is not assumed of a Compose service that is slow to convert its data', async () => {
    const fields = { stack: 'slow', service: 'slow', update: { monitor: '200ms', timeout: '1s' } };
    await deploy(app('slow', 1, fields));
    const work = 'until [ -e data/done ]; do sleep 0.1; done; echo ready >> data/log; sleep 9999 & wait';
    const applying = apply(app('slow', 2, fields, work));
    await cluster.untilTask(1, 'slow', ({ slots }) => slots[0]?.health === 'unhealthy', 'unhealthy');
    const dependsOn = [{ task: 'slow', condition: 'healthy' }];
    await cluster.call(1, 'POST', '/v1/tasks', { name: 'front', stack: 'slow', command: 'sleep 9999', dependsOn });
    const client = new ApiClient({ host: join(cluster.dataDir(1), 'api.sock') });
    const up = (name: string, healthy: boolean) =>
      waitForStack(client, 'slow', [name], { healthy, timeoutMs: WAIT_MS });
    await up('slow', false);
    await expect(up('slow', true)).rejects.toThrow('slow is unhealthy. It is left running');
    await expect(up('front', false)).rejects.toThrow('dependency failed to start: front waits for slow');
    await ok('exec', 'slow', 'touch', 'data/done');
    expect(await applying).toMatchObject({ code: 0 });
    await up('front', true);
    await untilLog('slow', 'start-1 ready stop-1 start-2 ready');
  });
});
