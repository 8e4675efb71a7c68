import { hash } from 'node:crypto';
import { readdir, readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { chunkIdOf } from '../../model/chunk-id.ts';
import type { StoredBytes } from '../../ports/chunk-store.ts';
import { freeAnySize } from '../../storage/chunks/free.ts';
import { layoutOf } from '../../storage/chunks/layout.ts';

const POLL_MS = 50;
/** About one pack. Less is not worth sending early, and is usually a frequent backup that the next one replaces. */
const MIN_FILES = 32;

const namesIn = (dir: string): Promise<string[]> => readdir(dir).catch(() => []);

/**
 * Yields the chunks that this machine's store is writing in bulk, until `until` settles. They only predict what a snapshot will need:
 * some are missed, and some belong to no snapshot. Each id is computed from the bytes read, so a wrong file is merely unused.
 * The bytes are valid until the next chunk is asked for.
 */
export async function* pendingChunks(dataDir: string, until: Promise<unknown>): AsyncGenerator<StoredBytes> {
  const { write } = layoutOf(join(dataDir, 'chunks'));
  const lastRead = new Map<string, number>();
  let isOver = false;
  const over = Promise.allSettled([until]).then(() => (isOver = true));
  for (; !isOver; await Promise.race([over, delay(POLL_MS)]))
    for (const owner of await namesIn(write)) {
      const files = (await namesIn(join(write, owner))).map(Number).sort((a, b) => a - b);
      if (files.length < MIN_FILES) continue;
      // A thread numbers its files, and may still be writing the last.
      for (const file of files.slice(0, -1).filter((one) => one > (lastRead.get(owner) ?? -1))) {
        if (isOver) return;
        lastRead.set(owner, file);
        const stored = await readFile(join(write, owner, String(file))).catch(() => undefined);
        if (stored === undefined) continue;
        yield { id: chunkIdOf(hash('sha256', stored, 'buffer')), stored };
        freeAnySize(stored);
      }
    }
}
