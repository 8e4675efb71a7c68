import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import type { Kind } from '#core/space/give-way.ts';
import { roomFor } from '#core/space/ledger.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { SpaceItem } from '#storage/blobs/space-keeper.ts';
import { layoutOf } from '#storage/chunks/layout.ts';
import { Quota, watchRefusals } from '#storage/chunks/quota.ts';
import { keeperOf } from '#test/fixtures/space.ts';

const SIGNAL = new AbortController().signal;
const MINUTE = 60_000;

/** A disk of 1000 bytes with no room for backups. Chunks come back with a collection, unless they are `isRecent`. */
function machine(ids: Record<string, Kind>, { garbage = 0, isRecent = false, dirs = [tmpdir()] } = {}) {
  const world = { free: 50, garbage, deferred: 0, now: 0, left: Object.keys(ids) };
  const collect = async (): Promise<void> => {
    world.free += world.garbage;
    world.garbage = 0;
  };
  const keeper = keeperOf(1000, () => world.free, {
    collector: { collect, noteRemoval: () => {}, pendingRelease: () => ({ bytes: world.deferred }) },
    clock: { mono: () => world.now as never },
    // Only the temporary directory is on that disk.
    statfs: async (path) => ({ bsize: 1, blocks: 1000, bavail: path === '/proc' ? 1 : world.free, files: 0, ffree: 0 }),
  });
  const itemOf = (id: string): SpaceItem => ({
    ...{ kind: ids[id] as Kind, id, bytes: 100, dirs },
    ...(ids[id] === 'trash' && { storeBytes: 100 }),
    release: async () => {
      world.left = world.left.filter((one) => one !== id);
      world[ids[id] !== 'trash' ? 'free' : isRecent ? 'deferred' : 'garbage'] += 100;
      return true;
    },
  });
  keeper.register({ kinds: ['standby', 'trash'], list: async () => world.left.map(itemOf) });
  return { world, keeper, backUp: (bytes: number) => keeper.makeRoom({ use: 'backup', bytes }, SIGNAL) };
}

const TRASH = { old: 'trash', new: 'trash' } as const;

test('garbage goes before the trash', async () => {
  const { world, backUp } = machine(TRASH, { garbage: 80 });
  expect([await backUp(80), world.left]).toEqual([true, ['old', 'new']]);
  expect([await backUp(81), world.left, world.free]).toEqual([true, ['new'], 230]);
});

test('callers at the same time do not delete more than one would', async () => {
  const { world, backUp } = machine(TRASH);
  expect(await Promise.all([backUp(90), backUp(90), backUp(90)])).toEqual([true, true, true]);
  expect(world.left).toEqual(['new']);
});

test('the next entry stays while the chunks of the last one wait for their collection', async () => {
  const { world, backUp } = machine(TRASH, { isRecent: true });
  for (; world.now < 22 * MINUTE; world.now += MINUTE) await backUp(90);
  expect([world.left, world.free]).toEqual([['new'], 50]);
  // A new backup has used them again.
  world.now = 24 * MINUTE;
  await backUp(90);
  expect(world.left).toEqual([]);
});

test('nothing gives way on another disk', async () => {
  const { world, backUp } = machine({ db: 'standby' }, { dirs: ['/proc'] });
  expect([await backUp(10), world.left]).toEqual([false, ['db']]);
});

test('a standby does not take back the space that it has freed for a write', async () => {
  const { world, keeper, backUp } = machine({ db: 'standby' });
  await backUp(80);
  expect(roomFor('standby', await keeper.ledger())).toBe(150 - 100 - 80);
  world.free -= 60;
  expect((await keeper.ledger()).promisedBytes).toBe(20);
  world.now += 360 * MINUTE;
  expect((await keeper.ledger()).promisedBytes).toBe(0);
});

test('a write is repeated for as long as something gives way', async () => {
  const { world, keeper } = machine({ ...TRASH, newest: 'trash' });
  const write = (bytes: number): Promise<void> =>
    keeper.retrying(
      async () => (world.free < bytes ? Promise.reject(new TaskOrgError('disk_full', 'it is full')) : undefined),
      async () => [{ use: 'backup', bytes: world.free - 49 }],
      SIGNAL,
    );
  await write(250);
  expect(world.left).toEqual(['newest']);
  await expect(write(900)).rejects.toThrow('it is full');
});

test('a refused chunk is announced to the agent, with the chunks that are in no shard yet', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'quota-'));
  const heard = Promise.withResolvers<number>();
  const watch = watchRefusals((refused) => refused.dir === dir && heard.resolve(refused.pendingBytes));
  onTestFinished(() => {
    watch.close();
    rmSync(dir, { recursive: true });
  });
  const quota = new Quota(layoutOf(dir), { quotaBytes: 4096, ballastBytes: 0 });
  expect(() => quota.claim(10, 4096)).toThrow('quota');
  expect(await heard.promise).toBe(4096);
});
