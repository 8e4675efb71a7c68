import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { giveUpCopy, whyNoRoom } from '#features/data/replication/service/room.ts';
import { dataSetOf } from '#model/backups.ts';
import { init, POLICY, story, submit } from '#test/core/state/fixtures.ts';
import { keeperOf } from '#test/fixtures/space.ts';

const MIB = 1024 ** 2;
const set = dataSetOf('db', 0);

/** This machine is b. Machines are letters, and the first of `inSync` is the primary. */
function bed(inSync: string, { dead = '', minCopies = 1, damage = undefined as object | undefined } = {}) {
  const dataDir = mkdtempSync(join(tmpdir(), 'room-'));
  onTestFinished(() => rmSync(dataDir, { recursive: true }));
  const replication = { copies: 2, minCopies };
  const { state } = story(init, submit('db', { backup: POLICY, onPartition: 'stop', replication }));
  const volume = { id: 'v', revision: 1, primary: inSync[0], inSync: [...inSync], active: { chosen: '' }, damage };
  replicatedVolumes.put({ state, puts: new Map() } as never, set, volume as never);
  const steps: string[] = [];
  // A disk of 100 MiB with 7 MiB free, of which a copy may take 2.
  const disk = { freeBytes: 7 * MIB };
  const space = keeperOf(100 * MIB, () => disk.freeBytes);
  const ctx = {
    dataDir,
    space,
    closing: new AbortController().signal,
    declined: new Set(),
    link: { call: async (name: string) => void steps.push(name) },
    mounter: { recordOf: () => volume, commit: async () => void steps.push('withdraw') },
    driver: {
      peer: { self: 'b', state: () => state },
      readCurrent: async () => ({ ok: true }),
      clusterView: () => ({ state, isAlive: (node: string) => !dead.includes(node) }),
    },
  } as never;
  return {
    ctx,
    disk,
    space,
    dataDir,
    steps,
    offer: (mib: number) => whyNoRoom(ctx, { set, id: 'v', sizeBytes: mib * MIB }),
  };
}

test('a machine declines a copy unless the part that it lacks fits, and a member never does', async () => {
  const { dataDir, offer } = bed('a');
  expect(await offer(2)).toBeUndefined();
  expect(await offer(3)).toBe('a copy needs 3 MiB more, and its disk has room for 2 MiB');
  mkdirSync(join(dataDir, 'replicated/v'), { recursive: true });
  writeFileSync(join(dataDir, 'replicated/v/image'), Buffer.alloc(MIB, 1));
  expect(await offer(3)).toBeUndefined();
  expect(await bed('ab').offer(50)).toBeUndefined();
});

test('the trash gives way to a copy only if the copy then fits', async () => {
  const { disk, space, offer } = bed('a');
  const release = async (): Promise<boolean> => (disk.freeBytes += 20 * MIB) > 0;
  space.register({ kinds: ['trash'], list: async () => [{ kind: 'trash', id: 'old', bytes: 20 * MIB, release }] });
  expect(await offer(23)).toBe('a copy needs 23 MiB more, and its disk has room for 2 MiB');
  expect(await offer(22)).toBeUndefined();
});

test('a copy that is given up is deleted only after it has left the members, and is declined meanwhile', async () => {
  const { ctx, steps, offer } = bed('ab');
  const eject = new AbortController();
  await giveUpCopy(ctx, set, eject.signal);
  expect(steps).toEqual(['seize', 'withdraw', 'remove']);
  expect(await offer(0)).toContain('given up');
  eject.abort();
  expect(await offer(0)).toBeUndefined();
});

test.each<[string, ...Parameters<typeof bed>]>([
  ['it is the primary', 'ba', {}],
  ['the primary is not alive', 'ab', { dead: 'a' }],
  ['writes would wait without it', 'ab', { minCopies: 2 }],
  ['a copy is damaged', 'ab', { damage: { reason: 'a bad block' } }],
])('a copy is not given up if %s', async (_, inSync, more) => {
  const { ctx, steps } = bed(inSync, more);
  await expect(giveUpCopy(ctx, set, new AbortController().signal)).rejects.toThrow('cannot do without');
  expect(steps).toEqual([]);
});
