import { describe, expect, it } from 'vitest';
import { dataOwnersOf, isStackData, movedVolumes, stacks } from '#features/applications/compose/model.ts';
import { removeStack } from '#features/applications/compose/core/removal.ts';
import type { MountContext } from '#features/data/project-volumes/context.ts';
import { storeSnapshot } from '#features/data/project-volumes/core.ts';
import { arrangeVolumes, locateVolumes } from '#features/data/project-volumes/stored-volumes.ts';
import { dataSetOf } from '#model/backups.ts';
import type { CommandMeta } from '#model/commands.ts';
import { assign, rootOf, START, taken } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import { never } from '#test/fixtures/trees.ts';

// The stacks `shop` and `shop-db` can both have a task that is called `shop-db-main`.

const META = { by: 'n1', at: START } as CommandMeta;
const TASK = 'shop-db-main';
const BIND = 'shop-db-files-0123abcd';

async function cluster(version = 14) {
  const api = await recordsApi(version);
  const parts = new Map<string, string[]>();
  const deploy = (stack: string, name: string, more: object = { volumes: [`${stack}_data:/data`] }) =>
    api.call('PUT', `/stacks/${stack}`, { tasks: [{ name, stack, service: 'main', image: 'app:1', ...more }] });
  const down = (name: string) => expect(api.run(removeStack.create(META, { name, data: false })).ok).toBe(true);
  const store = (...volumes: string[]): void => {
    parts.set(
      rootOf(1),
      volumes.map((volume) => `volume/${volume}`),
    );
    const backup = { ...taken(1, 1, 1), holders: [META.by] };
    expect(api.run(storeSnapshot.create(META, { set: dataSetOf(TASK, 0), backup })).ok).toBe(true);
  };
  const blobs = { trees: { parts: async (root: string) => parts.get(root) } };
  const ctx = { peer: api.ctx.driver.peer, blobs, dataOwnersOf, isStackData, movedVolumes } as unknown as MountContext;
  const locate = async (stack: string, volume: string) => (await locateVolumes(ctx, stack, [volume])).get(volume);
  /** Deploys and removes `TASK` in this stack, which leaves these volumes. */
  const leave = async (stack: string, ...volumes: string[]): Promise<void> => {
    expect(await deploy(stack, TASK)).not.toHaveProperty('error');
    down(stack);
    store(...volumes);
  };
  return { ...api, mounts: ctx, deploy, down, store, locate, leave };
}

describe('the data of a removed stack', () => {
  it.each([
    ['shop-db', 'shop'],
    ['shop', 'shop-db'],
  ])('goes back to %s, and not to %s', async (owner, other) => {
    const { leave, locate, mounts, deploy } = await cluster();
    await leave(owner, BIND, 'uploads');
    expect([await locate(owner, BIND), await locate(other, BIND)]).toEqual([TASK, undefined]);
    const wanted = [{ task: `${other}-web`, volume: 'uploads', backedUp: true }];
    expect(await arrangeVolumes(mounts, other, wanted, never)).toEqual(['uploads']);
    expect((await deploy(other, TASK)).error?.message).toContain(`${TASK} has data of the stack ${owner}`);
    expect(await deploy(owner, TASK)).not.toHaveProperty('error');
  });
});

it.each([
  // Volumes in the data, deployed stacks, and the stacks that may take it.
  [['shop_data'], ['shop-db'], ['shop']],
  [['shop-files-0123abcd'], ['shop', 'shop-db'], ['shop']],
  [[BIND, 'shop-db_data'], ['shop'], ['shop-db']],
  [[BIND], ['shop', 'shop-db'], ['shop-db']],
  [['uploads'], ['shop-db'], ['shop-db']],
  [['uploads'], [], ['shop', 'shop-db']],
])('data that no stack has recorded, with %j beside %j, is for %j', async (volumes, deployed, owners) => {
  const { deploy, store, locate } = await cluster();
  for (const stack of deployed) await deploy(stack, `${stack}-web`);
  store(...volumes);
  for (const stack of ['shop', 'shop-db'])
    expect(await locate(stack, volumes[0] ?? ''), stack).toBe(owners.includes(stack) ? TASK : undefined);
});

it("does not apply one stack's moved volumes to the other", async () => {
  const { deploy, leave, state } = await cluster();
  await deploy('shop', 'shop-web');
  Object.assign(stacks.get(state, 'shop') ?? {}, { volumeHolders: { shop_data: 'shop-web' } });
  await leave('shop-db', BIND);
  expect([movedVolumes(state, 'shop-old'), movedVolumes(state, TASK)]).toEqual([[['shop_data', 'shop-web']], []]);
});

it('lists the host paths of a removed task only for its stack', async () => {
  const { call, run, task, down } = await cluster();
  const document = { name: TASK, stack: 'shop-db', image: 'app:1', binds: [{ source: '/srv/db', target: '/db' }] };
  expect(await call('POST', '/tasks', document)).not.toHaveProperty('error');
  expect(run(assign(task(TASK).id, 0, (task(TASK).slots[0]?.generation.g ?? 0) + 1, 'n1'))).toMatchObject({ ok: true });
  down('shop-db');
  expect((await call('GET', '/stacks/shop-db/host-paths')).items).toMatchObject([{ path: '/srv/db' }]);
  expect((await call('GET', '/stacks/shop/host-paths')).items).toEqual([]);
});
