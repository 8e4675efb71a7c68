import { expect, it } from 'vitest';
import { createDiskChecks } from '#features/data/disk-space/checks.ts';
import { shortageOf } from '#core/space/ledger.ts';
import type { DiskSpace } from '#model/disk-space.ts';
import { monoMs } from '#model/ids.ts';
import { SILENT_LOG } from '#ports/log.ts';
import type { DiskRefusal } from '#ports/store.ts';

const MIB = 2 ** 20;
const disk = (sizeMiB: number, freeMiB: number, files = 60_000, ffree = files): DiskSpace => ({
  bsize: 4096,
  blocks: sizeMiB * 256,
  bavail: freeMiB * 256,
  files,
  ffree,
});

it.each([
  ['a small disk with 4 MiB', disk(900, 4), false, 'space'],
  ['a small disk with 40 MiB', disk(900, 40), false, undefined],
  ['the same after it was full', disk(900, 40), true, 'space'],
  ['a small disk that was cleaned', disk(900, 110), true, undefined],
  ['4 TB with 200 MiB', disk(4e6, 200), false, 'space'],
  ['4 TB with 0.1 % free', disk(4e6, 4000), true, undefined],
  ['few inodes', disk(900, 500, 60_000, 10), false, 'inodes'],
  ['inodes on demand', disk(900, 500, 0, 0), false, undefined],
])('%s', (_name, space, wasFull, shortage) => {
  expect(shortageOf(space, wasFull)).toBe(shortage);
});

function machine() {
  const state = {
    disks: { '/data': disk(900, 500), '/engine': disk(900, 500) } as Record<string, DiskSpace>,
    readOnly: '',
    stall: undefined as DiskRefusal | undefined,
    reserveBytes: 0,
    storeLog: '3.log',
    preallocated: [] as string[],
  };
  const { checks } = createDiskChecks({
    dataDir: '/data',
    engineDirs: () => ['/engine', '/elsewhere'],
    storeStall: () => state.stall,
    statfs: async (dir) => state.disks[dir] ?? Promise.reject(new Error('ENOENT')),
    isReadOnly: async (dir) => dir === state.readOnly,
    storeLog: async () => state.storeLog,
    preallocateStoreLog: async (file) => void state.preallocated.push(file),
    takeReserve: async (sizeBytes) => {
      state.reserveBytes = sizeBytes;
    },
    releaseReserve: async () => {
      state.reserveBytes = 0;
      return true;
    },
    clock: { mono: () => monoMs(0) },
    log: SILENT_LOG,
  });
  const run = async (kind: string) => {
    const result = await checks.find((check) => check.kind === kind)?.run(new AbortController().signal);
    return typeof result === 'object' ? result.cause : result;
  };
  return { state, run };
}

it("the engine's disk is full until it has clearly more space; one low reading does not raise the bar", async () => {
  const { state, run } = machine();
  const results = [];
  for (const freeMiB of [4, 40, 4, 4, 40, 200]) {
    state.disks['/engine'] = disk(900, freeMiB);
    results.push(await run('disk-full'));
  }
  const full = 'its disk is full (/engine)';
  expect(results).toEqual([full, 'healthy', full, full, full, 'healthy']);
});

it('the reserve is released for the store only, and taken again when there is space to spare', async () => {
  const { state, run } = machine();
  const reserveAfter = async (freeMiB: number, stall?: DiskRefusal): Promise<number> => {
    state.disks['/data'] = disk(900, freeMiB);
    state.stall = stall;
    await run('disk-full');
    return state.reserveBytes / MIB;
  };
  expect(await reserveAfter(500)).toBe(32);
  expect(await reserveAfter(0)).toBe(32);
  expect(await reserveAfter(0, 'full')).toBe(0);
  expect(await reserveAfter(40)).toBe(0);
  expect(await reserveAfter(500)).toBe(32);
});

it("each of the store's logs is preallocated once", async () => {
  const { state, run } = machine();
  for (const storeLog of ['3.log', '3.log', '5.log', '5.log']) {
    state.storeLog = storeLog;
    await run('disk-full');
  }
  expect(state.preallocated).toEqual(['3.log', '5.log']);
});

it('a store that cannot be written is a fault, whatever the file system reports', async () => {
  const { state, run } = machine();
  expect(await run('disk-read-only')).toBe('healthy');
  state.stall = 'full';
  expect(await run('disk-full')).toBe('its disk is full (/data)');
  state.stall = 'unwritable';
  expect(await run('disk-read-only')).toBe('writes to /data fail');
  state.readOnly = '/engine';
  expect(await run('disk-read-only')).toBe('its disk is read-only (/engine)');
});
