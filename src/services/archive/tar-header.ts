import { bytesOfName } from '../../model/file-names.ts';
import type { TreeEntry } from '../../ports/data-trees.ts';

// Headers in GNU tar's format. tar-stream cannot write names that are not UTF-8, times before 1970, or the mode 0.

/** `path` and `target` are in printable form (model/file-names.ts). */
export type Packable = Pick<
  TreeEntry,
  'path' | 'kind' | 'sizeBytes' | 'mode' | 'modifiedAt' | 'uid' | 'gid' | 'target'
>;

const BLOCK_BYTES = 512;
export const END_BYTES = 2 * BLOCK_BYTES;
const NAME_BYTES = 100;
const TYPES = { file: '0', link: '2', directory: '5', other: '6', longTarget: 'K', longName: 'L' } as const;
const OFFSET = { mode: 100, uid: 108, gid: 116, size: 124, mtime: 136, sum: 148, type: 156, target: 157, magic: 257 };

export const paddingAfter = (sizeBytes: number): Uint8Array =>
  new Uint8Array((BLOCK_BYTES - (sizeBytes % BLOCK_BYTES)) % BLOCK_BYTES);

export function tarHeader({ path, target, kind, ...numbers }: Packable): Buffer {
  const [name, link] = [bytesOfName(path), bytesOfName(target)];
  const header = block(TYPES[kind], name, link, numbers);
  return Buffer.concat([...longField(TYPES.longTarget, link), ...longField(TYPES.longName, name), header]);
}

/** A name that does not fit into the header is the content of an entry before it. */
function longField(type: string, name: Buffer): Uint8Array[] {
  if (name.length < NAME_BYTES) return [];
  const sizeBytes = name.length + 1;
  const numbers = { sizeBytes, mode: 0o644, modifiedAt: 0, uid: 0, gid: 0 };
  const header = block(type, Buffer.from('././@LongLink'), Buffer.alloc(0), numbers);
  return [header, name, Uint8Array.of(0), paddingAfter(sizeBytes)];
}

function block(type: string, name: Buffer, link: Buffer, of: Omit<Packable, 'path' | 'target' | 'kind'>): Buffer {
  const bytes = Buffer.alloc(BLOCK_BYTES);
  name.copy(bytes, 0, 0, NAME_BYTES);
  link.copy(bytes, OFFSET.target, 0, NAME_BYTES);
  bytes.write(type, OFFSET.type);
  bytes.write('ustar  ', OFFSET.magic);
  bytes.set(numeric(of.mode & 0o7777, 8), OFFSET.mode);
  bytes.set(numeric(of.uid, 8), OFFSET.uid);
  bytes.set(numeric(of.gid, 8), OFFSET.gid);
  bytes.set(numeric(of.sizeBytes, 12), OFFSET.size);
  bytes.set(numeric(Math.floor(of.modifiedAt / 1000), 12), OFFSET.mtime);
  // The checksum counts its own field as spaces.
  bytes.fill(' ', OFFSET.sum, OFFSET.sum + 8);
  const sum = bytes.reduce((total, byte) => total + byte, 0);
  bytes.set(numeric(sum, 7), OFFSET.sum);
  return bytes;
}

/** Octal with a final NUL if that fits. Otherwise big-endian two's complement, marked by the highest bit. */
function numeric(value: number, width: number): Buffer {
  if (value >= 0 && value < 8 ** (width - 1)) return Buffer.from(`${value.toString(8).padStart(width - 1, '0')}\0`);
  const bits = 8 * width;
  return Buffer.from((BigInt.asUintN(bits, BigInt(value)) | (1n << BigInt(bits - 1))).toString(16), 'hex');
}
