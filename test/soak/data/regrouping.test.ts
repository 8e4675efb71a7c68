import { afterAll, beforeAll, type ExpectStatic, test } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { ApiClient } from '#client/api-client.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { ProcessStack } from '#test/fixtures/process-stack.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(3, 0, PATIENT_LEASES);
});
afterAll(() => cluster?.dispose());

const stackOf = (name: string): ProcessStack =>
  new ProcessStack(name, new ApiClient({ host: apiSocket(cluster.dataDir(1)) }));
const expectFound = async (expect: ExpectStatic, stack: ProcessStack, service: string, ...files: string[]) =>
  expect(await stack.found(service)).toEqual(files);

test.concurrent('a volume keeps its last writes and its history through a rename and a new sharer', async ({
  expect,
}) => {
  const stack = stackOf('site');
  await stack.up({ old: 'a' });
  const first = await stack.backUp('old');
  await stack.up({ web: 'a' }, { removeOrphans: true });
  await expectFound(expect, stack, 'web', 'a=old');
  // Without web, as `up TOOL` sends it.
  await stack.up({ tool: 'a' }, { others: ['web'] });
  await expectFound(expect, stack, 'tool', 'a=old web');
  await expectFound(expect, stack, 'web', 'a=old web');
  expect(await stack.backups('tool.volumes')).toContain(first);
  expect(await stack.up({ web: 'a' })).toMatchObject({ changed: false });
  const { steps } = await stack.up({ web: 'a', tool: 'a b' });
  expect(steps).toContainEqual(expect.objectContaining({ service: 'web', action: 'restart' }));
});

test.concurrent('volumes are combined in a named group, and separated after a down', async ({ expect }) => {
  const stack = stackOf('album');
  const services = { app: 'a', db: 'b' };
  await stack.up(services);
  const first = await stack.backUp('db');
  await stack.up(services, { settings: { group: 'all' } });
  await expectFound(expect, stack, 'app', 'a=app');
  await expectFound(expect, stack, 'db', 'b=db');
  await expect(stack.client.json('POST', '/v1/tasks/album-db/rollback', {})).rejects.toThrow('have changed tasks');
  // Only the volume of db goes back to before the group.
  await stack.client.json('POST', '/v1/volumes/album-db/restore', { backup: first, stop: true });
  await stack.up(services, { settings: { group: 'all' } });
  await expectFound(expect, stack, 'db', 'b=');
  await stack.down();
  await expect(stack.client.json('POST', '/v1/volumes/album-db/restore', { backup: first })).rejects.toThrow(
    'has moved to album-all.group',
  );
  await stack.up(services);
  await expectFound(expect, stack, 'app', 'a=app app app');
  await expectFound(expect, stack, 'db', 'b=db');
});

test.concurrent('two groups merge', async ({ expect }) => {
  const stack = stackOf('shop');
  await stack.up({ app: 'a', worker: 'a', db: 'b' });
  stack.stopSeconds = 0.1;
  await stack.up({ app: 'a', worker: 'a' });
  const early = await stack.backUp('app.volumes');
  await stack.up({ app: 'a', worker: 'a', db: 'b', dump: 'a b' });
  expect(await stack.found('dump')).toEqual([expect.stringMatching(/^a=((app|worker) ?){4}$/), 'b=db']);
  // Both would take the group back to before it had the volume of db.
  const rollback = stack.client.json('POST', '/v1/tasks/shop-app/rollback', { to: 1, withData: true });
  await expect(rollback).rejects.toThrow('would empty it');
  const backups = [{ set: 'shop-app.volumes.0', backup: early }];
  await expect(stack.client.json('POST', '/v1/stacks/shop/restore', { backups })).rejects.toThrow(
    'shop_b, which would be empty',
  );
});

test('a service that was removed as an orphan returns under another name with its last writes', async ({ expect }) => {
  const stack = stackOf('blog');
  stack.stopSeconds = 2;
  await stack.up({ app: 'a', old: 'b' });
  await stack.backUp('old');
  await stack.up({ app: 'a' }, { removeOrphans: true });
  await stack.up({ app: 'a', db: 'b' });
  await expectFound(expect, stack, 'db', 'b=old');
});

test('down waits for a lost machine only if that may have the last writes', async ({ expect }) => {
  const [stopped, running] = [stackOf('stopped'), stackOf('running')];
  const options = { settings: { onNodeLoss: 'wait' } };
  for (const stack of [stopped, running]) {
    stack.node = 'node3';
    await stack.up({ db: 'a' }, options);
    await stack.backUp('db');
  }
  await cluster.cli(1, ['stop', 'stopped-db']);
  await cluster.kill(3);
  await cluster.untilTask(1, 'running-db', ({ state }) => state === 'lost', 'lost');
  const down = ({ name }: ProcessStack) => cluster.cli(1, ['compose', '-p', name, 'down']);
  expect(await down(stopped)).toMatchObject({ code: 0, stderr: expect.not.stringContaining('warning') });
  expect(await down(running)).toMatchObject({
    code: 1,
    stderr: expect.stringContaining('node3 ran running-db.0 last'),
  });
  await cluster.restart(3);
  await cluster.fleet.untilAlive(3);
  expect(await down(running)).toMatchObject({ code: 0, stderr: expect.not.stringContaining('warning') });
});
