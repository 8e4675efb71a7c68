import { createHash } from 'node:crypto';
import { closeSync, openSync, readSync } from 'node:fs';
import { createRequire } from 'node:module';
import { runCommand } from '#chaos/scenario/hosts/command.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';

// Reads ext4 images without the product.

const UUID_OFFSET = 1024 + 0x68;
export const PIECE_BYTES = 64 * 1024;
const SEEK_DATA = 3;
const ENXIO = 6;
const FSCK_TIMEOUT_MS = 120_000;

export function withFile<T>(path: string, use: (fd: number) => T, flags = 'r'): T {
  const fd = openSync(path, flags);
  try {
    return use(fd);
  } finally {
    closeSync(fd);
  }
}

/** Of the file system in an image or on a device. */
export function uuidOf(path: string): string {
  const uuid = Buffer.alloc(16);
  withFile(path, (fd) => readSync(fd, uuid, 0, uuid.length, UUID_OFFSET));
  return uuid.toString('hex');
}

/** By offset, what `keep` makes of each piece that is not all zeros. Holes are skipped: an image is as large as its host's disk. */
export function piecesOf<T>(path: string, keep: (piece: Buffer) => T): Map<number, T> {
  const koffi = createRequire(import.meta.url)('koffi') as typeof import('koffi');
  const lseek = koffi.load(null).func('int64_t lseek(int, int64_t, int)');
  const [piece, zeros] = [Buffer.alloc(PIECE_BYTES), Buffer.alloc(PIECE_BYTES)];
  const kept = new Map<number, T>();
  withFile(path, (fd) => {
    for (let data = Number(lseek(fd, 0, SEEK_DATA)); data >= 0;) {
      const offset = data - (data % PIECE_BYTES);
      piece.fill(0, readSync(fd, piece, 0, PIECE_BYTES, offset));
      if (!piece.equals(zeros)) kept.set(offset, keep(piece));
      data = Number(lseek(fd, offset + PIECE_BYTES, SEEK_DATA));
    }
    if (koffi.errno() !== ENXIO) throw new Error(`cannot find the data in ${path}: errno ${koffi.errno()}`);
  });
  return kept;
}

const digestsOf = (path: string) => piecesOf(path, (piece) => createHash('sha1').update(piece).digest('hex'));

/** The offsets of the pieces in which two images differ. A hole equals zeros. */
export function differences(first: string, second: string): number[] {
  const [a, b] = [digestsOf(first), digestsOf(second)];
  return [...new Set([...a.keys(), ...b.keys()])].filter((offset) => a.get(offset) !== b.get(offset));
}

/** What e2fsck complains about; undefined if the image is clean. */
export async function damageOf(image: string): Promise<string | undefined> {
  const command = [requireTool('e2fsck', 'e2fsprogs'), '-fn', image];
  const { code, stdout, stderr } = await runCommand(command, { timeoutMs: FSCK_TIMEOUT_MS });
  // It exits with 0 on an image that was not unmounted.
  const isClean = code === 0 && !stdout.includes('skipping journal recovery');
  return isClean ? undefined : `e2fsck exits with ${code}: ${(stdout + stderr).slice(0, 2_000)}`;
}
