import { open } from 'node:fs/promises';
import { mkdirSync, mkdtempSync, utimesSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, describe, expect, it } from 'vitest';
import type { Capture, DataTrees } from '#ports/data-trees.ts';
import { all, never, treesForTest } from '#test/fixtures/trees.ts';

const { trees, dir, end } = treesForTest();
afterAll(end);

/** A replica that writes without end, until it is paused. */
class Replica {
  readonly path = mkdtempSync(join(dir, 'source-'));
  readonly calls: string[] = [];
  #runs = true;
  readonly #written: Promise<void>;

  constructor() {
    this.#written = this.#write();
  }

  async #write(): Promise<void> {
    for (let n = 0; this.#runs; n++) {
      writeFileSync(join(this.path, 'busy'), String(n));
      await delay(1);
    }
  }

  /** Again where the replica got no turn for so long that it was read without a pause: the machine may have much to do. */
  async capture(
    trees: DataTrees,
    { pause, maxMs = 60_000 }: { readonly pause: () => Promise<void>; readonly maxMs?: number },
    signal = never,
  ): Promise<Capture> {
    const freeze = {
      pause: async () => {
        this.calls.push('pause');
        await pause();
      },
      resume: async () => void this.calls.push('resume'),
      maxMs,
    };
    const parts = [{ name: 'work', path: this.path }];
    for (;;) {
      const captured = await trees.capture({ set: this.path, parts, previous: null, freeze }, signal);
      if (this.calls.length > 0) return captured;
    }
  }

  async end(): Promise<void> {
    this.#runs = false;
    await this.#written;
  }
}

describe('the pause of a capture', { timeout: 180_000 }, () => {
  it('shows what was written just before it', async () => {
    const replica = new Replica();
    const pause = async (): Promise<void> => {
      await replica.end();
      writeFileSync(join(replica.path, 'busy'), 'written last');
    };
    const { root, pauseMs } = await replica.capture(trees, { pause });
    const content = Buffer.concat(await all(trees.read(root, 'work/busy', never))).toString();
    expect(replica.calls).toEqual(['pause', 'resume']);
    expect(content).toBe('written last');
    expect(pauseMs).toBeGreaterThan(0);
  });

  it('ends by force when the reading takes too long, and the capture fails with busy', async () => {
    const replica = new Replica();
    // Nothing is read before its time is over.
    const pause = (): Promise<void> => new Promise((resolve) => setTimeout(resolve, 30));
    await expect(replica.capture(trees, { pause, maxMs: 1 })).rejects.toMatchObject({ code: 'busy', retryable: true });
    expect(replica.calls).toEqual(['pause', 'resume']);
    await replica.end();
  });

  it.each(['the signal aborts', 'the threads end', 'the pause fails'])('is over whatever happens: %s', async (what) => {
    const replica = new Replica();
    const own = treesForTest();
    const abort = new AbortController();
    const pause = async (): Promise<void> => {
      if (what === 'the signal aborts') abort.abort();
      if (what === 'the threads end') void own.trees.close();
      if (what === 'the pause fails') throw new Error('the engine does not answer');
    };
    await expect(replica.capture(own.trees, { pause }, abort.signal)).rejects.toThrow();
    expect(replica.calls).toEqual(['pause', 'resume']);
    await replica.end();
    await own.end();
  });

  it('does not look at all of many files, and misses nothing for that', async () => {
    const path = mkdtempSync(join(dir, 'many-'));
    for (let d = 0; d < 21; d++) {
      mkdirSync(join(path, `d${d}`));
      for (let f = 0; f < 500; f++) writeFileSync(join(path, `d${d}`, `f${f}`), `${d} ${f}`);
    }
    const request = { set: path, parts: [{ name: 'work', path }] };
    const first = await trees.capture({ ...request, previous: null }, never);
    let pauses = 0;
    const freeze = {
      // In files that did not change before, in a new directory, and under a name that is gone.
      pause: async () => {
        pauses++;
        writeFileSync(join(path, 'd7', 'f77'), 'changed unseen');
        utimesSync(join(path, 'd8', 'f88'), 1, 1);
        mkdirSync(join(path, 'd9', `new${pauses}`));
        writeFileSync(join(path, 'd9', `new${pauses}`, 'file'), 'new');
      },
      resume: async () => undefined,
      maxMs: 60_000,
    };
    writeFileSync(join(path, 'd1', 'f1'), 'changed before');
    const { root } = await trees.capture({ ...request, previous: first.root, freeze }, never);
    const read = async (name: string): Promise<string> =>
      Buffer.concat(await all(trees.read(root, `work/${name}`, never))).toString();
    // On a busy machine one: then what it missed is read while nobody writes, and that needs no other.
    expect(pauses).toBeGreaterThan(0);
    expect(await read('d1/f1')).toBe('changed before');
    expect(await read('d7/f77')).toBe('changed unseen');
    expect(await read(`d9/new${pauses}/file`)).toBe('new');
    const files = (await all(trees.list(root, never))).flat();
    expect(files.find((f) => f.path === 'work/d8/f88')?.modifiedAt).toBe(1000);
    expect(files.filter((f) => f.kind === 'file')).toHaveLength(21 * 500 + pauses);
  });

  it('compares a large file only where it was written lately, and finds what it missed', async () => {
    const replica = new Replica();
    const file = await open(join(replica.path, 'file'), 'w+');
    const block = Buffer.alloc(1024 * 1024);
    const blocks = 280;
    for (let i = 0; i < blocks; i++) await file.write(block.fill(i), 0, block.length, i * block.length);
    const at = 275 * block.length + 5;
    let pauses = 0;
    const { root } = await replica.capture(trees, {
      pause: async () => {
        await replica.end();
        await file.write(`pause ${++pauses}`, at);
      },
    });
    await file.close();
    // What was missed is read in another pause, or while nobody writes any more.
    expect(pauses).toBeGreaterThan(0);
    let offset = 0;
    let found = '';
    for await (const piece of trees.read(root, 'work/file', never)) {
      if (at >= offset && at < offset + piece.length)
        found = Buffer.from(piece).toString('latin1', at - offset, at - offset + 7);
      offset += piece.length;
    }
    expect(offset).toBe(blocks * block.length);
    expect(found).toBe(`pause ${pauses}`);
  });
});
