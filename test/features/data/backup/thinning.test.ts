import { tmpdir } from 'node:os';
import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { planThinning } from '#core/space/thinning-plan.ts';
import { sharedChunks } from '#features/data/backup/service/shared-chunks.ts';
import { createThinning } from '#features/data/backup/service/thinning.ts';
import { type BackupRecord, type ChunkId, chunkId, dataSetOf } from '#model/backups.ts';
import { wallMs } from '#model/ids.ts';
import { DEFAULT_TIERS } from '#model/retention.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import { SpaceKeeper } from '#storage/blobs/space-keeper.ts';
import { G } from '#test/core/state/data-story.ts';
import {
  admit,
  assign,
  commit,
  type Draft,
  init,
  POLICY,
  rootOf,
  START,
  story,
  submit,
  taken,
} from '#test/core/state/fixtures.ts';

const MINUTE = 60_000;
const TIERED = { ...POLICY, keep: 2, tiers: DEFAULT_TIERS };
const never = new AbortController().signal;
const range = (count: number, from = 0): number[] => Array.from({ length: count }, (_, i) => from + i);

/** Chunks are named `NAME:BYTES`. */
const bytesOf = (ids: Iterable<string>): number =>
  [...new Set(ids)].reduce((sum, id) => sum + Number(id.split(':')[1]), 0);
const sourceOf = (contents: ReadonlyMap<ChunkId, readonly string[]>) => ({
  storedBytes: async (ids: readonly ChunkId[]) => bytesOf(ids),
  trees: {
    async *chunksOf(root: ChunkId, _signal: AbortSignal, than?: ChunkId) {
      const known = (than && contents.get(than)) ?? [];
      yield (contents.get(root) ?? []).filter((id) => !known.includes(id)).map(chunkId);
    },
  },
});

interface Machine {
  /** For each task, the chunks of its backups 1 to 10. */
  readonly tasks: Readonly<Record<string, (n: number) => string[]>>;
  readonly quotaBytes: number;
  readonly garbageBytes?: number;
  readonly trashBytes?: number;
  readonly freeBytes?: number;
  readonly policy?: BackupPolicy;
}

function machine({ tasks, quotaBytes, garbageBytes = 0, trashBytes = 0, freeBytes = 1e9, policy = TIERED }: Machine) {
  const first = (init.type === 'cluster.init' && { ...init, cluster: { ...init.cluster, version: 15 } }) as Draft;
  const s = story(first, admit('n2'));
  const contents = new Map<ChunkId, string[]>();
  const names = Object.keys(tasks);
  for (const [i, [name, chunksOf]] of Object.entries(tasks).entries()) {
    s.run(submit(name, { backup: policy, onPartition: 'stop' }));
    const generation = s.state.applied + 1;
    s.run(assign(name, 0, generation, 'n1'));
    for (const n of range(10, 1)) {
      contents.set(rootOf(100 * i + n), chunksOf(n));
      const parent = n === 1 ? null : rootOf(100 * i + n - 1);
      const fields = { at: wallMs(n * MINUTE), parent, sizeBytes: bytesOf(chunksOf(n)) };
      s.run(commit(name, 0, taken(100 * i + n, generation, n, fields)));
    }
  }
  const backupsOf = (name: string): readonly BackupRecord[] => s.state.dataSets.get(dataSetOf(name, 0))?.backups ?? [];
  const world = { now: 0, trashBytes, usedBytes: 0 };
  const liveBytes = (): number =>
    world.trashBytes + bytesOf(names.flatMap(backupsOf).flatMap(({ root }) => contents.get(root) ?? []));
  world.usedBytes = liveBytes() + garbageBytes;
  const ballastBytes = 5000;
  const usage = async () => {
    const { usedBytes } = world;
    const availableBytes = Math.max(0, Math.min(quotaBytes - usedBytes, freeBytes - ballastBytes));
    return { usedBytes, chunks: 0, quotaBytes, freeBytes, ballastBytes, availableBytes };
  };
  const collect = async (): Promise<void> => {
    world.usedBytes = liveBytes();
  };
  const clock = { mono: () => world.now, wall: () => START + world.now };
  const log = { debug: ({ error }: { error: string }) => expect.unreachable(error) };
  const space = new SpaceKeeper({
    dataDir: tmpdir(),
    keepFreeBytes: ballastBytes,
    store: { usage },
    collector: { collect, noteRemoval: () => {}, pendingRelease: () => undefined },
    statfs: async () => ({ blocks: 2e9, bavail: freeBytes, bsize: 1 }),
    clock,
    log,
  } as never);
  const release = async (): Promise<boolean> => {
    world.trashBytes = 0;
    return true;
  };
  const trash = { kind: 'trash', id: 'old', bytes: trashBytes, storeBytes: trashBytes, release } as const;
  space.register({ kinds: ['trash'], list: async () => (world.trashBytes > 0 ? [trash] : []) });
  const deps = {
    peer: { self: 'n1', state: () => s.state },
    propose: async (command: Draft) => ({ ok: true, result: s.run(command).result }),
    catchUp: async () => true,
    blobs: { ...sourceOf(contents), usage, space },
    clock,
    log,
  };
  const thin = createThinning(deps as never, never);
  return {
    s,
    world,
    space,
    left: (name: string): number[] => backupsOf(name).map(({ sequence }) => sequence),
    async runFor(minutes: number): Promise<void> {
      for (const end = world.now + minutes * MINUTE; world.now < end; world.now += MINUTE) await thin();
    },
  };
}

const busy = (name: string, bytes: number) => (n: number) => [`${name}${n}:${bytes}`];
const library = (n: number): string[] => ['photos:2000', `letter${n}:1`];
const ALL = range(10, 1);

describe('thinning', () => {
  it('makes the history coarser until there is room, and says so', async () => {
    const { s, left, runFor } = machine({ tasks: { t1: busy('a', 1000) }, quotaBytes: 10_000 });
    await runFor(60);
    expect(left('t1')).toEqual([1, 3, 5, 7, 9, 10]);
    expect(JSON.stringify(s.state.events)).toContain('4 of 10 backups removed');
  });

  it('spares manual backups and the last ones', async () => {
    const { s, left, runFor } = machine({ tasks: { t1: busy('a', 1000) }, quotaBytes: 1000 });
    const set = dataSetOf('t1', 0);
    s.run({ type: 'backup.pin', set, root: rootOf(4) });
    await runFor(60);
    s.run({ type: 'backup.thin', set, roots: [4, 9, 10].map(rootOf) });
    expect(left('t1')).toEqual([4, 9, 10]);
  });

  it.each<[string, Partial<Machine>]>([
    ['collecting garbage is enough', { quotaBytes: 100_000, garbageBytes: 90_000 }],
    ['other files fill the disk', { tasks: { t1: busy('a', 100) }, freeBytes: 0 }],
    ['keep is a number', { policy: { ...POLICY, keep: 10 } }],
    ['that would free nothing', { tasks: { t1: library, t2: (n) => range(n).map((i) => `log${i}:10000`) } }],
  ])('removes nothing when %s', async (_when, settings) => {
    const { s, runFor } = machine({ tasks: { t1: busy('a', 1000) }, quotaBytes: 1000, ...settings });
    await runFor(60);
    expect([...s.state.dataSets.values()].map(({ backups }) => backups.length)).toSatisfy((all: number[]) =>
      all.every((n) => n === 10),
    );
  });

  it('takes from the task that has added the most, and from no other if that is enough', async () => {
    const { left, runFor } = machine({ tasks: { t1: busy('a', 300), t2: busy('b', 1000) }, quotaBytes: 13_000 });
    await runFor(60);
    expect([left('t1'), left('t2')]).toEqual([ALL, [1, 3, 5, 7, 9, 10]]);
  });

  it('removes all of the backups that share a large file, and no others', async () => {
    const t1 = (n: number): string[] => [...library(n), ...(n >= 3 && n <= 5 ? ['video:8000'] : [])];
    const { left, runFor } = machine({ tasks: { t1 }, quotaBytes: 11_000 });
    await runFor(60);
    expect(left('t1')).toEqual([1, 2, 6, 7, 8, 9, 10]);
  });

  it('waits for the space of backups that another machine has just removed', async () => {
    const { s, left, runFor } = machine({ tasks: { t1: busy('a', 1000) }, quotaBytes: 10_000 });
    s.run({ type: 'backup.thin', set: dataSetOf('t1', 0), roots: [rootOf(2)] });
    await runFor(4);
    expect(left('t1')).toHaveLength(9);
    await runFor(4);
    expect(left('t1').length).toBeLessThan(9);
  });
});

describe('the trash', () => {
  const full: Machine = { tasks: { t1: busy('a', 1000) }, quotaBytes: 30_000, trashBytes: 20_000 };

  it('does not go for the reserve', async () => {
    const { world, runFor } = machine({ ...full, quotaBytes: 25_000 });
    await runFor(60);
    expect(world.trashBytes).toBe(20_000);
  });

  it.each([
    [6000, [1, 5, 9, 10], 20_000],
    [9000, [9, 10], 0],
  ] as const)('goes last when a backup of %i bytes does not fit', async (bytes, backups, trashBytes) => {
    const { world, space, left } = machine(full);
    expect(await space.makeRoom({ use: 'backup', bytes }, never)).toBe(true);
    expect([left('t1'), world.trashBytes]).toEqual([backups, trashBytes]);
  });
});

it('a plan frees what it promises, and every backup in it is needed for that', async () => {
  const lives = fc.array(fc.record({ first: fc.nat(9), length: fc.nat(9), bytes: fc.constantFrom(1, 5, 400, 3000) }), {
    maxLength: 20,
  });
  const property = fc.asyncProperty(lives, fc.subarray(range(9)), async (chunks, positions) => {
    const history = range(10).map((n) => taken(n, G, n + 1));
    const idsIn = (n: number): string[] =>
      chunks.flatMap(({ first, length, bytes }, i) => (n >= first && n <= first + length ? `c${i}:${bytes}` : []));
    const contents = new Map(history.map(({ root }, n) => [root, idsIn(n)]));
    const storedWithout = (removed: readonly BackupRecord[]): number =>
      bytesOf(history.filter((one) => !removed.includes(one)).flatMap(({ root }) => contents.get(root) ?? []));
    const freedBy = (removed: readonly BackupRecord[]): number => storedWithout([]) - storedWithout(removed);
    const candidates = history.filter((_, n) => positions.includes(n));
    const plan = planThinning(candidates, await sharedChunks(sourceOf(contents), history, candidates, never), 300);
    if (plan === undefined) {
      expect(freedBy(candidates)).toBeLessThan(300);
      return;
    }
    expect([plan.bytes, plan.bytes >= 300]).toEqual([freedBy(plan.backups), true]);
    for (const backup of plan.backups) {
      expect(candidates).toContain(backup);
      expect(freedBy(plan.backups.filter((one) => one !== backup))).toBeLessThan(plan.bytes);
    }
  });
  await fc.assert(property, { seed: 143, numRuns: 300 });
});
