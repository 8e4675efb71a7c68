import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { setImmediate } from 'node:timers/promises';
import { afterAll, describe, expect, it } from 'vitest';
import type { ChunkId } from '#model/backups.ts';
import { all, never, treesForTest } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
afterAll(end);

const script = new URL('../../../fixtures/ordered-writer.mjs', import.meta.url).pathname;

/** Stops a process as an engine's pause does: it has stopped when this resolves. */
async function stop(writer: ChildProcess): Promise<void> {
  writer.kill('SIGSTOP');
  while (!/\) T /.test(readFileSync(`/proc/${writer.pid}/stat`, 'latin1'))) await setImmediate();
}

describe('a capture while the replica writes', () => {
  it.each([
    ['a small file written in place', 50_000],
    ['a large file written in place', 6_000_000],
  ])(
    'shows the data at one instant: %s',
    async (_, size) => {
      const source = mkdtempSync(join(dir, 'source-'));
      const writer = spawn(process.execPath, [script, source, String(size)], { stdio: ['ignore', 'pipe', 'inherit'] });
      try {
        await once(writer.stdout as NodeJS.ReadableStream, 'data');
        const freeze = { pause: () => stop(writer), resume: async () => void writer.kill('SIGCONT'), maxMs: 30_000 };
        let previous: ChunkId | null = null;
        let before = -1;
        let paused = 0;
        for (let round = 0; round < 12; round++) {
          const parts = [{ name: 'work', path: source }];
          const { root, pauseMs } = await trees.capture({ set: source, parts, previous, freeze }, never);
          if (pauseMs > 0) paused++;
          const seen = await numbersIn(root);
          expect(seen).toEqual([...seen].sort((a, b) => b - a));
          expect((seen[0] as number) - (seen.at(-1) as number)).toBeLessThanOrEqual(1);
          expect(seen[0]).toBeGreaterThanOrEqual(before);
          before = seen[0] as number;
          previous = root;
        }
        // On a busy machine the writer may get no turn for long enough to be read without a pause. Not every time.
        expect(paused).toBeGreaterThan(0);
      } finally {
        writer.kill('SIGKILL');
      }
    },
    180_000,
  );
});

/** In the order in which they are written. */
async function numbersIn(root: ChunkId): Promise<number[]> {
  const read = async (name: string): Promise<string> =>
    Buffer.concat(await all(trees.read(root, `work/${name}`, never))).toString('latin1');
  const large = await read('large');
  const log = (await read('log')).split('\n');
  expect(log.slice(0, -1).every((line, i) => Number(line) === i)).toBe(true);
  expect(log.at(-1)).toBe('');
  const names = (await all(trees.list(root, never))).flat().map((f) => f.path);
  const moved = names.filter((name) => name.includes('moved-'));
  expect(moved).toHaveLength(1);
  return [
    Number(await read('first')),
    Number(large.slice(1000, 1012)),
    Number(large.slice(-1000, -988)),
    log.length - 2,
    Number(moved[0]?.split('-')[1]),
    Number(await read('last')),
  ];
}
