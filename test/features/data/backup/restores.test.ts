import { mkdtempSync, readFileSync, rmSync, truncateSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import * as fc from 'fast-check';
import { afterAll, expect, it, vi } from 'vitest';
import { createRng, type Rng } from '#model/random.ts';
import { chunkFilesOf, type DataMachine, DataMachines } from '#test/fixtures/data-machines.ts';
import { anyTree, makeTree } from '#test/fixtures/random-trees.ts';
import { describeTree, never } from '#test/fixtures/trees.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Trees of any kind are backed up to three machines, of which all but one copy is destroyed; a fourth restores them.
// TASKORG_TEST_RESTORES=1000: as many as a release wants. FC_SEED: others.

// Threads take longer to start than all of this: their part is in test/storage/snapshots.
vi.mock('#adapters/worker/worker-link.ts', () => import('#test/fixtures/worker-here.ts'));

const RESTORES = Number(process.env.TASKORG_TEST_RESTORES ?? (lacks('soak') ? 10 : 25));

const machines = new DataMachines();
afterAll(() => machines.end());
const holders = ['source', 'second', 'third'].map((name) => machines.add(name));
const [source, ...others] = holders as [DataMachine, ...DataMachine[]];
const target = machines.add('target');

/** What disks do to files. */
const HARMS: readonly ((path: string, rng: Rng) => void)[] = [
  (path) => rmSync(path),
  (path, rng) => truncateSync(path, rng.int(0, readFileSync(path).length - 1)),
  (path) => writeFileSync(path, Buffer.alloc(readFileSync(path).length)),
  (path, rng) => {
    const bytes = readFileSync(path);
    const at = rng.int(0, bytes.length - 1);
    bytes[at] = (bytes[at] as number) ^ (1 << rng.int(0, 7));
    writeFileSync(path, bytes);
  },
];

/** Leaves one whole copy of each chunk: all on one machine, or each on any. Returns how many files were harmed. */
function destroy(rng: Rng, areScattered: boolean): number {
  const survivor = rng.pick(holders);
  const whole = new Map(chunkFilesOf(source).map(({ id }) => [id, areScattered ? rng.pick(holders) : survivor]));
  let harmed = 0;
  for (const holder of holders)
    for (const { id, path } of chunkFilesOf(holder)) {
      if (whole.get(id) === holder) continue;
      rng.pick(HARMS)?.(path, rng);
      harmed++;
    }
  // A machine that is gone altogether says so sooner than one whose disk is bad.
  for (const { id } of holders) if (!areScattered && id !== survivor?.id && rng.next() < 0.5) machines.down.add(id);
  return harmed;
}

it(`${RESTORES} trees are restored to the last byte and attribute though all but one copy is destroyed`, async () => {
  let restored = 0;
  await fc.assert(
    fc.property(anyTree, fc.string(), fc.boolean(), async (entries, seed, areScattered) => {
      const [from, to] = ['from-', 'to-'].map((name) => mkdtempSync(join(machines.dir, name))) as [string, string];
      makeTree(from, entries);
      const part = { name: 'volume/data', path: from };
      const { root } = await source.trees.capture({ set: from, parts: [part], previous: null }, never);
      for (const { id } of others) await source.exchange.push(root, id, never);
      const count = chunkFilesOf(source).length;
      expect(destroy(createRng(seed), areScattered)).toBe(2 * count);

      const ids = holders.map(({ id }) => id);
      await target.exchange.fetch(root, ids, never);
      await target.trees.restore(root, [{ ...part, path: to }], never);
      expect(describeTree(to)).toEqual(describeTree(from));
      restored++;

      machines.down.clear();
      for (const machine of [...holders, target]) for (const { path } of chunkFilesOf(machine)) rmSync(path);
      for (const dir of [from, to]) rmSync(dir, { recursive: true });
    }),
    { numRuns: RESTORES },
  );
  expect(restored).toBe(RESTORES);
}, 3_600_000);
