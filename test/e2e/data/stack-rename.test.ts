import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { ProcessStack } from '#test/fixtures/process-stack.ts';

// The oracle is what each program has written to its volumes while it stopped, and what it finds there when it starts.

let cluster: TestCluster;
const stackNamed = (name: string) => new ProcessStack(name, new ApiClient({ host: apiSocket(cluster.dataDir(1)) }));
const run = (line: string, node = 1) => cluster.cli(node, line.split(' '));
async function ok(line: string, node = 1): Promise<string> {
  const { code, stdout, stderr } = await run(line, node);
  expect(code, stderr).toBe(0);
  return stdout + stderr;
}
const refusal = (text: string) => ({ code: 1, stderr: expect.stringContaining(text) });

beforeAll(async () => {
  cluster = await TestCluster.start(3, 0, PATIENT);
  await until('records version 15', WAIT_MS, async () => (await cluster.cluster(1)).version.current >= 15);
});
afterAll(() => cluster.dispose());

describe.concurrent('a renamed stack', () => {
  test('has its last writes and its earlier backups, and its former name starts nothing', async () => {
    const shop = stackNamed('shop');
    await shop.up({ db: 'a b' });
    await shop.down();
    await shop.up({ db: 'a b' });
    expect(await shop.found('db')).toEqual(['a=db', 'b=db']);
    await ok('backup now --stack shop');
    await shop.up({ db: 'a' });
    expect(await shop.found('db')).toEqual(['a=db db']);
    await ok('compose -p shop rename store -y');

    const store = stackNamed('store');
    expect(await store.found('db')).toEqual(['a=db db db']);
    expect(await ok('volume ls -q store')).toBe('store_a\nstore_b\n');
    expect(await run('backup ls shop-db')).toMatchObject(refusal('no task'));
    expect((await store.up({ db: 'a' })).steps).toMatchObject([{ action: 'unchanged' }]);
    await expect(shop.up({ db: 'a' })).rejects.toThrow('is now called store');
    const file = join(cluster.dataDir(1), 'compose.yaml');
    writeFileSync(file, 'name: shop\nservices: {db: {image: a}}');
    expect(await run(`compose -f ${file} up -d --yes`)).toMatchObject(refusal('is now called store'));

    const rows = (await ok('backup ls store-db --format json')).trim().split('\n');
    const { id } = rows.map((row) => JSON.parse(row)).find(({ keptFor }) => keptFor === 'manual');
    for (const node of [1, 2, 3]) {
      const copy = join(cluster.dataDir(node), 'copied');
      await ok(`volume cp --backup ${id} store_b:/log ${copy}`, node);
      expect(readFileSync(copy, 'utf8')).toBe('db\n');
    }
    await ok(`restore store --backup ${id} -y`);
    expect(await store.found('db')).toEqual(['a=db', 'b=db']);

    await ok('compose -p shop down -v');
    await shop.up({ db: 'a' });
    expect(await shop.found('db')).toEqual(['a=']);
    expect(await run('compose -p store rename shop -y')).toMatchObject(refusal('has a stack shop'));
    expect(await store.found('db')).toEqual(['a=db', 'b=db']);
  });

  test('keeps its group, also when it is down, and can get its name back', async () => {
    const wiki = stackNamed('wiki');
    await wiki.up({ db: 'a', web: 'a' });
    await wiki.down();
    await ok('compose -p wiki rename notes -y');
    await stackNamed('notes').up({ db: 'a', web: 'a' });
    await ok('compose -p notes rename wiki -y');
    expect(
      (await wiki.found('web'))
        .join()
        .match(/db|web/g)
        ?.sort(),
    ).toEqual(['db', 'db', 'web', 'web']);
  });

  test('keeps its variables and secrets, and runs no service again that has ended or was stopped', async () => {
    const marks = join(cluster.dataDir(1), 'marks');
    const service = (name: string, script: string, more = {}) => ({
      name: `blog-${name}`,
      stack: 'blog',
      service: name,
      command: ['sh', '-c', `echo ${name} $WORD $KEY >>${marks}; ${script}`],
      ...more,
    });
    const tasks = [
      service('migrate', 'true', { restart: 'no' }),
      service('idle', 'exec sleep 600'),
      service('web', 'exec sleep 600', {
        env: { WORD: 'word' },
        secrets: [{ source: 'blog_key', env: 'KEY' }],
        dependsOn: [{ task: 'blog-migrate', condition: 'completed' }],
      }),
    ];
    await cluster.call(1, 'PUT', '/v1/stacks/blog', {
      tasks,
      values: [{ kind: 'secret', name: 'blog_key', data: btoa('key') }],
    });
    await cluster.untilRunning(1, 'blog-web');
    await cluster.untilRunning(1, 'blog-idle');
    await ok('stop blog-idle');
    await ok('compose -p blog rename diary -y');
    const lines = () => readFileSync(marks, 'utf8').trim().split('\n').sort();
    await until('web has started again', WAIT_MS, () => lines().length >= 4);
    expect(lines()).toEqual(['idle', 'migrate', 'web word key', 'web word key']);
    expect(await ok('secret ls -q')).toMatch(/^diary_key-\w+\n$/);
  });

  test('is refused, and runs on, if it has data without backups', async () => {
    await stackNamed('lab').up({ db: 'a' }, { settings: { backup: 'off' } });
    const before = await cluster.call<TaskView>(1, 'GET', '/v1/tasks/lab-db');
    expect(await run('compose -p lab rename shed -y')).toMatchObject(refusal('without backups'));
    expect(await cluster.call(1, 'GET', '/v1/tasks/lab-db')).toMatchObject({
      id: before.id,
      slots: [{ generation: before.slots[0]?.generation }],
    });
  });
});

test('a stack runs on under its name if the peer that renames it dies', async () => {
  const site = stackNamed('site');
  site.node = 'node1';
  site.stopSeconds = 2;
  await site.up({ db: 'a' });
  const renaming = run('compose -p site rename page -y', 3);
  const desired = async () => (await cluster.call<TaskView>(1, 'GET', '/v1/tasks/site-db')).desired;
  await until('it stops', WAIT_MS, async () => (await desired()) === 'stopped');
  await cluster.kill(3);
  expect((await renaming).code).not.toBe(0);
  await until('it has started again', WAIT_MS, async () => (await site.found('db')).join() === 'a=db');
  expect(await run('compose -p site rename page -y')).toMatchObject(refusal('node3 does not answer'));
  expect(await ok('compose ls -q')).not.toContain('page');
});
