import { createCipheriv, createHash, hash } from 'node:crypto';
import { closeSync, createReadStream, mkdirSync, openSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';

// The files of a large volume, written and compared without any of the product's code.

const DIRECTORIES = 200;
const LARGE_FILES = 4;
export const MIDDLE_FILE = 'large1';
const BLOCK_BYTES = 1024 * 1024;

const smallPath = (index: number): string => `d${index % DIRECTORIES}/${index}`;

/** Writes `files` small files and `sizeBytes` in large ones. Returns each file's SHA-256 by its path. */
export function writeFiles(dir: string, sizeBytes: number, files: number): ReadonlyMap<string, string> {
  const written = new Map<string, string>();
  for (let i = 0; i < DIRECTORIES; i++) mkdirSync(join(dir, `d${i}`));
  for (let i = 0; i < files; i++) {
    const text = `${i} `.repeat(300);
    writeFileSync(join(dir, smallPath(i)), text);
    written.set(smallPath(i), hash('sha256', text));
  }
  const zeros = Buffer.alloc(BLOCK_BYTES);
  for (let i = 0; i < LARGE_FILES; i++) {
    const random = createCipheriv('aes-128-ctr', Buffer.alloc(16, i), Buffer.alloc(16));
    const digest = createHash('sha256');
    const fd = openSync(join(dir, `large${i}`), 'w');
    for (let done = 0; done < sizeBytes / LARGE_FILES; done += BLOCK_BYTES) {
      const block = random.update(zeros);
      digest.update(block);
      writeFileSync(fd, block);
    }
    closeSync(fd);
    written.set(`large${i}`, digest.digest('hex'));
  }
  return written;
}

/** Throws unless the directory has exactly the written files, and the `others`. */
export async function requireFiles(
  dir: string,
  written: ReadonlyMap<string, string>,
  others: readonly string[],
): Promise<void> {
  const found = readdirSync(dir, { recursive: true }).length;
  const expected = DIRECTORIES + written.size + others.length;
  if (found !== expected) throw new Error(`the recovered volume has ${found} entries instead of ${expected}`);
  for (const [path, wanted] of written) {
    const digest = createHash('sha256');
    if (path.startsWith('large')) for await (const block of createReadStream(join(dir, path))) digest.update(block);
    else digest.update(readFileSync(join(dir, path)));
    if (digest.digest('hex') !== wanted) throw new Error(`the recovered file ${path} differs from what was written`);
  }
}
