import { afterAll, beforeAll, type ExpectStatic, test } from 'vitest';
import { apiSocket } from '../../../src/chaos/scenario/peer-command.ts';
import { ApiClient } from '../../../src/client/api-client.ts';
import { TestCluster } from '../../fixtures/cluster.ts';
import { ProcessStack } from '../../fixtures/process-stack.ts';

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(3);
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
  await stack.up({ tool: 'a' });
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
  await expect(stack.client.json('POST', '/v1/stacks/shop/restore', { backups })).rejects.toThrow('moved there');
});
