import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import type { StackRemoval } from '#features/applications/compose/service/lifecycle-schemas.ts';
import type { TrashView } from '#features/data/trash/schemas.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { ProcessStack } from '#test/fixtures/process-stack.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';

// The oracle is what each program finds in its volumes when it starts. The services also write while they stop.

let cluster: TestCluster;
const stackNamed = (name: string) => new ProcessStack(name, new ApiClient({ host: apiSocket(cluster.dataDir(2)) }));
const run = (line: string) => cluster.cli(1, line.split(' '));
async function ok(line: string): Promise<string> {
  const { code, stdout, stderr } = await run(line);
  expect(code, stderr).toBe(0);
  return stdout + stderr;
}
/** Runs the command that a deleting or restoring command has printed. */
const follow = (output: string) => ok(`${/task-org (restore \S+ --trash \d+)$/m.exec(output)?.[1]} --yes`);

beforeAll(async () => {
  cluster = await TestCluster.start(2, 0, PATIENT);
  await until('records version 15', WAIT_MS, async () => (await cluster.cluster(2)).version.current >= 15);
});
afterAll(() => cluster.dispose());

describe.concurrent('the trash', () => {
  test('has what backup rm and volume rm have removed', async () => {
    const blog = stackNamed('blog');
    await blog.up({ db: 'a' });
    const manual = await blog.backUp('db');
    await ok('compose -p blog down');
    await ok(`backup rm blog-db ${manual} --yes`);
    expect(await blog.backups('db')).not.toContain(manual);
    await ok('restore blog-db --trash --yes');
    expect(await blog.backups('db')).toContain(manual);

    const removed = await ok('volume rm blog-db --yes');
    expect((await run('backup ls blog-db')).code).toBe(1);
    await follow(removed);
    await blog.up({ db: 'a' });
    expect(await blog.found('db')).toEqual(['a=db']);
  });

  test('has a removed secret', async () => {
    await cluster.cli(1, ['secret', 'create', 'key'], 'value');
    await ok('secret rm key');
    expect(await ok('secret ls -q')).toBe('');
    await ok('restore key --trash --yes');
    // Only the same value can be created again.
    expect(await cluster.cli(1, ['secret', 'create', 'key'], 'other')).toMatchObject({ code: 1 });
    expect(await cluster.cli(1, ['secret', 'create', 'key'], 'value')).toMatchObject({ code: 0 });
  });

  test('has a stack after down -v, and swaps it with the next one of that name', async () => {
    const shop = stackNamed('shop');
    await shop.up({ db: 'a' });
    const manual = await shop.backUp('db');
    const deleted = await ok('compose -p shop down -v');
    expect((await run('backup ls shop-db')).code).toBe(1);
    expect(await ok('restore shop --at now --dry-run')).toContain('from the trash');

    await shop.up({ web: 'a' });
    expect(await shop.found('web')).toEqual(['a=']);
    expect(await run('restore shop --trash')).toMatchObject({ code: 1, stderr: expect.stringContaining('add --yes') });
    const restored = await follow(deleted);
    expect(await shop.found('db')).toEqual(['a=db']);
    expect(await shop.backups('db')).toContain(manual);

    expect(await run('restore shop --trash -y')).toMatchObject({ code: 1, stderr: expect.stringContaining('already') });
    await follow(restored);
    expect(await shop.found('web')).toEqual(['a=web']);
    expect((await run('df --empty-trash shop')).code).toBe(1);
    expect(await ok('restore --trash --format json')).toContain('"name":"shop"');
    await ok('df --empty-trash shop --yes');
    expect(await run('restore shop --trash -y')).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('has no shop'),
    });
  });

  test('gets only the volumes that are named, also of one service', async () => {
    const lab = stackNamed('lab');
    const down = (volumes: string[], tasks: string[]) =>
      cluster.call<StackRemoval>(2, 'POST', '/v1/stacks/lab/down', { volumes, tasks });
    await lab.up({ app: 'a b' });
    expect(await down(['lab_scratch'], ['lab-web'])).toEqual({ tasks: ['lab-app'], kept: ['lab_a', 'lab_b'] });
    await lab.up({ app: 'a b' });
    expect(await lab.found('app')).toEqual(['a=app', 'b=app']);

    expect(await down(['lab_a'], ['lab-app'])).toMatchObject({ kept: ['lab_b'], trash: [{ name: 'lab' }] });
    await lab.up({ app: 'a b' });
    expect(await lab.found('app')).toEqual(['a=', 'b=app app']);
    await ok('restore lab --trash -y');
    expect(await lab.found('app')).toEqual(['a=app app', 'b=app app']);
  });

  test("gets one service's volume while the others run on, unless they use it", async () => {
    const site = stackNamed('site');
    const down = (services: string[], volumes: string[]) =>
      cluster.call<StackRemoval>(2, 'POST', '/v1/stacks/site/down', { services, volumes, tasks: [] });
    await site.up({ db: 'a', web: 'b' });
    expect(await down(['web'], ['site_a', 'site_b'])).toMatchObject({
      tasks: ['site-web'],
      trash: [{ name: 'site-web' }],
    });
    await site.up({ db: 'a', web: 'b' });
    expect([await site.found('db'), await site.found('web')]).toEqual([['a='], ['b=']]);
    await ok('restore site-web --trash -y');
    await site.up({ db: 'a', web: 'b' });
    expect([await site.found('db'), await site.found('web')]).toEqual([['a='], ['b=web']]);
  });

  test("does not leave a renamed service's outdated copy to the next up", async () => {
    const wiki = stackNamed('wiki');
    await wiki.up({ old: 'a' });
    await wiki.up({ web: 'a' }, { removeOrphans: true });
    expect(await wiki.found('web')).toEqual(['a=old']);
    const deleted = await ok('rm -fv wiki-web');
    const { warnings } = await wiki.up({ web: 'a' });
    expect(warnings.join()).toContain(/task-org restore .*/.exec(deleted)?.[0]);
    expect(await wiki.found('web')).toEqual(['a=']);
    await ok('restore wiki --trash -y');
    expect(await wiki.found('web')).toEqual(['a=old web']);
  });

  test.skipIf(lacks('volumes'))('keeps a replicated volume that has no backup, until it is emptied', async () => {
    const policy = { replication: { copies: 2, size: '64MiB' }, backup: { history: 'offsite' } };
    const db = await new Counter(cluster, 'db').run(policy);
    const { primary } = await db.inSync();
    const copies = () => [1, 2].flatMap((node) => db.copiesOn(node));
    const before = copies();
    writeFileSync(join(db.dataOn(primary), 'unflushed'), 'saved');
    const deleted = await ok('rm -fv db');
    await until('it is unmounted', WAIT_MS, () => !db.isMounted());
    await follow(deleted);
    await db.counts();
    expect(readFileSync(join(db.dataOn((await db.inSync()).primary), 'unflushed'), 'utf8')).toBe('saved');
    expect(copies()).toEqual(before);

    await ok('rm -fv db');
    await ok('df --empty-trash db -y');
    await until('its copies are deleted', WAIT_MS, () => copies().length === 0);
  });
});

test('the writes of a machine that was off reach the trash, and not the next task of that name', async () => {
  const on = (node: string) => ({
    volumes: ['data:/data'],
    backup: { every: '1h' },
    constraints: [`node.name==${node}`],
  });
  const file = (node: number) => join(cluster.dataDir(node), 'volumes/app.0/data/last');
  const backupsInTrash = async () =>
    (await cluster.call<{ items: TrashView[] }>(1, 'GET', '/v1/trash')).items.find(({ name }) => name === 'app')
      ?.backups;
  await cluster.fleet.submit(sleeper('app', on('node2')));
  await cluster.untilRunning(1, 'app');
  await ok('backup now app');
  writeFileSync(file(2), 'saved');
  await cluster.kill(2);
  await until('node2 is dead', WAIT_MS, async () => (await cluster.node(1, 2))?.status === 'dead');
  await ok('cluster recover --force --dead node2');
  const deleted = await ok('rm -fv app');
  expect(deleted).toContain('until it can back them up');
  expect(await ok('restore app --trash --dry-run')).toContain('may be in no backup');
  const before = await backupsInTrash();
  await cluster.call(1, 'POST', '/v1/tasks', sleeper('app', on('node1')));
  await cluster.untilRunning(1, 'app');

  await cluster.restart(2);
  await until('its writes are in the trash', WAIT_MS, async () => (await backupsInTrash()) !== before);
  expect(existsSync(file(1))).toBe(false);
  expect(await follow(deleted)).not.toContain('may be in no backup');
  expect(readFileSync(file(2), 'utf8')).toBe('saved');
  expect(await ok('volume branches -q app')).toBe('');
});
