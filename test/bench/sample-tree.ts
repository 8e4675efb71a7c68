import {
  appendFileSync,
  closeSync,
  copyFileSync,
  lstatSync,
  mkdirSync,
  openSync,
  readdirSync,
  writeSync,
} from 'node:fs';
import { createCipheriv } from 'node:crypto';
import { dirname, join } from 'node:path';

// Data as tasks have it: many small files, programs, and one large file that is written in place.

/** Small texts and pictures; programs and libraries. */
const SOURCES = ['/usr/share', '/usr/lib'];
const LARGEST_FILE_BYTES = 40_000_000;
const PAGE_BYTES = 8192;
/** Places where the large file is written when a share of it changes. */
const PLACES = 16;

export interface SampleTree {
  readonly path: string;
  readonly files: readonly string[];
  readonly database: string;
  readonly databaseBytes: number;
}

/** Half of `bytes` are files of this machine, half is one file of database pages. */
export function makeSampleTree(path: string, bytes: number): SampleTree {
  const files: string[] = [];
  for (const source of SOURCES) {
    let left = bytes / 2 / SOURCES.length;
    for (const { from, size } of filesBelow(source)) {
      if (size > left) continue;
      const to = join(path, from);
      mkdirSync(dirname(to), { recursive: true });
      copyFileSync(from, to);
      files.push(to);
      left -= size;
      if (left < PAGE_BYTES) break;
    }
  }
  const database = join(path, 'database');
  const databaseBytes = Math.floor(bytes / 2 / PAGE_BYTES) * PAGE_BYTES;
  writePages(database, 'w', 0, databaseBytes, 0);
  return { path, files, database, databaseBytes };
}

/** One file in so many is longer afterwards, and so much of the large file is written anew. `salt`: another one, other contents. */
export function changeSampleTree({ files, database, databaseBytes }: SampleTree, oneIn: number, salt: number): void {
  for (let i = salt % oneIn; i < files.length; i += oneIn) appendFileSync(files[i] as string, `changed ${salt}\n`);
  const stretch = databaseBytes / oneIn / PLACES;
  for (let place = 0; place < PLACES; place++) {
    const page = Math.floor(((place + (salt % oneIn) / oneIn) * databaseBytes) / PLACES / PAGE_BYTES);
    writePages(database, 'r+', page * PAGE_BYTES, stretch, salt);
  }
}

/** Pages of which half is text and half compresses no further, as encoded or packed fields do. The same for the same salt. */
export function writePages(path: string, flags: 'w' | 'r+', from: number, bytes: number, salt: number): void {
  const key = Buffer.alloc(16, `pages ${salt}`);
  const noise = createCipheriv('aes-128-ctr', key, Buffer.alloc(16));
  const page = Buffer.alloc(PAGE_BYTES);
  const zeros = Buffer.alloc(PAGE_BYTES / 2);
  const fd = openSync(path, flags);
  try {
    for (let at = from; at < from + bytes; at += PAGE_BYTES) {
      page.fill(`row ${at} of ${path.length}, written by ${salt}; `, 0, PAGE_BYTES / 2);
      noise.update(zeros).copy(page, PAGE_BYTES / 2);
      writeSync(fd, page, 0, PAGE_BYTES, at);
    }
  } finally {
    closeSync(fd);
  }
}

function* filesBelow(dir: string): Generator<{ readonly from: string; readonly size: number }> {
  for (const name of readdirSync(dir).sort()) {
    const from = join(dir, name);
    const stat = lstatSync(from);
    if (stat.isDirectory()) yield* filesBelow(from);
    else if (stat.isFile() && stat.size <= LARGEST_FILE_BYTES) yield { from, size: stat.size };
  }
}
