import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import type { RevisionView } from '../../../src/features/rollout/schemas.ts';
import { TestCluster, WAIT_MS } from '../../fixtures/cluster.ts';

// Updates of a task with data, and commands on its whole stack. Each test continues from the one before.

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(2);
}, 120_000);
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

  it('apply --wait fails when the update is rolled back', async () => {
    const ran = await apply({ ...db('3'), command: ['false'], restart: 'no' });
    expect(ran).toMatchObject({ code: 1, stderr: expect.stringContaining('update of db rolled back') });
    expect(await ok('history', 'db')).toMatch(/\n4 .* failed .*code 1\n5 .* rolled-back .*rollback to 3/);
  });

  it('what-if, drill, export and migrate take a stack; rebalance spreads it again', async () => {
    await cluster.call(1, 'POST', '/v1/tasks', { name: 'web', stack: 'shop', command: 'sleep 9999' });
    await cluster.call(1, 'POST', '/v1/tasks', { name: 'other', command: 'sleep 9999' });
    expect(await ok('scale', 'web=2')).toBe('web scaled to 2\n');
    await cluster.untilRunning(1, 'web');
    expect((await ok('what-if', '--stack', 'shop')).match(/^\w+\.\d/gm)?.sort()).toEqual(['db.0', 'web.0', 'web.1']);
    // Whether it passes depends on this user's right to create a network namespace.
    expect((await cluster.cli(1, ['drill', '--stack', 'shop'])).stdout).toContain('db.0');
    expect(await ok('backup', 'export', '--stack', 'shop', '--to', join(cluster.dir, 'export'))).toMatch(/^2 tasks/);
    await ok('migrate', '--stack', 'shop', '--to', 'node1');
    expect((await cluster.tasks(1)).filter(({ stack }) => stack).map(({ node }) => node)).toEqual(['node1', 'node1']);
    expect(await ok('cluster', 'rebalance')).toContain('web.0: node1 -> node2');
    expect(await cluster.call(1, 'GET', '/v1/cluster/rebalance')).toEqual({ items: [] });
  });
});
