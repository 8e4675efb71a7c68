import { describe, expect, it } from 'vitest';
import type { Repository } from '#features/data/export/repository/types.ts';
import { createRng } from '#model/random.ts';
import { memoryStore } from '#test/fixtures/memory-store.ts';
import { start } from '../interleaving.ts';
import { initialised, keepNewest, open, restoreAll, upload } from '../snapshots.ts';

// Whatever happens to uploaders and pruners, every listed snapshot restores to what was uploaded.

const SEEDS = Number(process.env.TASKORG_TEST_SEEDS ?? 5);
const WORDS = [...'abcdefgHIJ'];
const prune = (repository: Repository) => repository.prune(keepNewest(1));

/** Pruning this deletes one pack and repacks another, which an upload of `a b d x` would both like to use. */
async function history(): Promise<Map<string, Uint8Array>> {
  const store = memoryStore();
  const repository = await initialised(store);
  for (const words of ['a b c d e F', 'F g']) await upload(repository, words);
  return store.objects;
}

/** A later run succeeds, and leaves only what its snapshot needs. */
async function expectRecovery(objects: Map<string, Uint8Array>): Promise<void> {
  const store = memoryStore(objects);
  await upload(open(store), 'y z');
  expect((await prune(open(store))).stopped).toBeUndefined();
  expect(await restoreAll(store)).toEqual(['y z']);
  expect([...objects.keys()].filter((name) => name.startsWith('packs/'))).toHaveLength(1);
}

describe.each([
  ['an uploader', (repository: Repository) => upload(repository, 'a b d x')],
  ['a pruner', prune],
])('%s that stops before, in the middle of or after any store operation', (_, work) => {
  it('harms nothing, whether it is dead or wakes up after others have run', async () => {
    const before = await history();
    for (let steps = 0, isRunning = true; isRunning; steps++) {
      const store = memoryStore(new Map(before));
      const stopped = start(store.objects, createRng(steps), work);
      for (let i = 0; i < steps; i++) isRunning = await stopped.step();
      expect(await restoreAll(store)).toContain('F g');
      await expectRecovery(new Map(store.objects));

      if (work === prune) await upload(open(store), 'a b d x');
      else await prune(open(store));
      await stopped.finish();
      expect(await restoreAll(store), `after ${steps} steps`).not.toEqual([]);
    }
  });
});

it('two uploaders and two pruners that freeze and die at random harm nothing', { timeout: 3_600_000 }, async () => {
  const before = await history();
  for (let seed = 1; seed <= SEEDS; seed++) {
    const rng = createRng(seed);
    const store = memoryStore(new Map(before));
    const uploader = (repository: Repository) => upload(repository, rng.shuffle(WORDS).slice(0, 4).join(' '));
    const roles = [uploader, uploader, prune, prune];
    const running = roles.map((work) => start(store.objects, rng, work));
    const check = async (): Promise<void> => {
      await expect(restoreAll(store), `seed ${seed}`).resolves.not.toEqual([]);
    };
    for (let turn = 0; turn < 40; turn++) {
      const i = rng.int(0, roles.length - 1);
      let isRunning = true;
      for (let steps = rng.pick([1, 5, 20, 80]) ?? 0; isRunning && steps > 0; steps--)
        isRunning = (await running[i]?.step()) === true;
      await check();
      if (!isRunning || rng.next() < 0.1) running[i] = start(store.objects, rng, roles[i] ?? prune);
    }
    for (const one of running) await one.finish();
    await check();
    await expectRecovery(store.objects);
  }
});
