import { renameSync, statfsSync, writeFileSync } from 'node:fs';
import { rename, unlink, writeFile } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { setImmediate as nextTurn } from 'node:timers/promises';
import { promisify } from 'node:util';

// Replaces the files of the lease directory atomically. A renewal counts only once they are written, so that must not wait for a
// busy machine's scheduler or disk.

const TMPFS_MAGIC = 0x01021994;
const AT_FDCWD = -100;
const RENAME_EXCHANGE = 2;

type Renameat2 = (fromDir: number, from: string, toDir: number, to: string, flags: number) => Promise<number>;

/** Calls `onReplaced` as soon as readers get the new content. One call at a time for each name. */
export type ReplaceFile = (name: string, content: string, onReplaced?: () => void) => Promise<void>;

export function fileReplacer(dir: string): ReplaceFile {
  const replace = isInMemory(dir) ? replaceInMemory : replacerOnDisk();
  return (name, content, onReplaced) => replace(join(dir, name), content, onReplaced);
}

function isInMemory(dir: string): boolean {
  try {
    return statfsSync(dir).type === TMPFS_MAGIC;
  } catch {
    return false;
  }
}

/** Synchronous, because each call through the thread pool waits twice for a CPU. Saves of one turn of the event loop still share a write. */
const replaceInMemory: ReplaceFile = async (path, content, onReplaced) => {
  await nextTurn();
  writeFileSync(`${path}.new`, content, { mode: 0o600 });
  renameSync(`${path}.new`, path);
  onReplaced?.();
};

/**
 * A rename over another file makes ext4 write the new one out (`auto_da_alloc`), and the next one waits for that behind all other
 * writes. A file that is exchanged, and deleted soon after, never reaches the disk.
 */
function replacerOnDisk(): ReplaceFile {
  const exchange = loadExchange();
  return async (path, content, onReplaced) => {
    const next = `${path}.new`;
    await writeFile(next, content, { mode: 0o600 });
    const isExchanged = (await exchange?.(AT_FDCWD, next, AT_FDCWD, path, RENAME_EXCHANGE)) === 0;
    if (!isExchanged) await rename(next, path);
    onReplaced?.();
    if (isExchanged) await unlink(next);
  };
}

/** Undefined without koffi, or if the C library lacks renameat2(2). */
function loadExchange(): Renameat2 | undefined {
  try {
    const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
    const renameat2 = koffi.load(null).func('int renameat2(int, const char *, int, const char *, unsigned int)');
    return promisify(renameat2.async) as Renameat2;
  } catch {
    return undefined;
  }
}
