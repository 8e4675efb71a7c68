import { afterAll, beforeAll, expect, it } from 'vitest';
import type { DeployView, StackDetail } from '#features/applications/compose/schemas.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(3);
});
afterAll(() => cluster.dispose());

it('applies a repeated deployment once, whichever peer gets it', async () => {
  const body = { tasks: [{ name: 'a', stack: 'twice', command: ['true'], replicas: 0 }], recreate: true };
  const put = (node: number, id: string) => cluster.call<DeployView>(node, 'PUT', `/v1/stacks/twice?id=${id}`, body);
  await put(1, 'first');
  expect(await put(1, 'second')).toMatchObject({ steps: [{ action: 'restart' }] });
  expect(await put(2, 'second')).toMatchObject({ repeated: true });
  expect(await cluster.call<StackDetail>(2, 'GET', '/v1/stacks/twice')).toMatchObject({
    revision: 2,
    tasks: [{ specVersion: 2 }],
  });
});

it('keeps what a one-off task writes to the volume of a service that is not deployed yet, on any machine', async () => {
  const app = {
    name: 'new-app',
    stack: 'new',
    service: 'app',
    volumes: ['new_data:/data'],
    command: ['sh', '-c', 'cat data/f; echo app >>data/f'],
  };
  const task = {
    ...app,
    name: 'once',
    backup: 'off',
    restart: 'no',
    autoRemove: true,
    command: ['sh', '-c', 'echo migrated >>data/f; exit 3'],
  };
  await cluster.call(1, 'POST', '/v1/stacks/new/runs', { id: 'once', task, holder: app });
  const status = () => cluster.call(1, 'GET', '/v1/stacks/new/runs/once?hold=new-app');
  await expect.poll(status, { timeout: 30_000 }).toMatchObject({ state: 'ended', exitCode: 3, isHeld: false });
  const { items } = await cluster.call<{ items: { message: string }[] }>(1, 'GET', '/v1/events');
  const [node] = items.flatMap(({ message }) => /^once goes to (\w+)/.exec(message)?.[1] ?? []);
  await cluster.call(1, 'PUT', '/v1/stacks/new', {
    tasks: [{ ...app, restart: 'no', constraints: [`node.name!=${node}`] }],
  });
  await cluster.untilTask(1, 'new-app', ({ state }) => state === 'finished', 'it has run');
  expect((await cluster.cli(1, ['logs', 'new-app'])).stdout).toBe('migrated\n');
  expect(node).toBeDefined();
});

it('up waits for a master', { timeout: 90_000 }, async () => {
  await Promise.all([1, 2].map((node) => cluster.kill(node)));
  const up = cluster.cli(3, ['compose', '-f', '-', 'up', '-d'], 'name: shop\nservices: {a: {image: a, scale: 0}}');
  // The command's first attempt has failed by the time that two later ones have.
  const probe = { tasks: [{ name: 'p', stack: 'probe', command: ['true'] }], dryRun: true };
  for (let i = 0; i < 2; i++)
    await expect(cluster.call(3, 'PUT', '/v1/stacks/probe', probe)).rejects.toThrow('no master');
  await cluster.restart(2);
  expect(await up).toMatchObject({
    code: 0,
    stdout: 'shop-a create\n',
    stderr: expect.stringContaining('trying again for up to 30 s'),
  });
});
