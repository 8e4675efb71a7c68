import { bytesOfName } from '../../model/file-names.ts';
import type { Extent, TreeEntry, Xattr } from '../../ports/data-trees.ts';

// Headers in GNU tar's format. tar-stream cannot write names that are not UTF-8, times before 1970, or the mode 0.
// Holes use GNU's own entry type, which a reader that does not know it refuses. It would unpack pax's form with wrong content.

/** `path`, `target` and `hardLinkTo` are in printable form (model/file-names.ts). */
export type Packable = Omit<TreeEntry, 'digest'>;

export const BLOCK_BYTES = 512;
export const END_BYTES = 2 * BLOCK_BYTES;
export const NAME_BYTES = 100;
export const TYPES = {
  file: '0',
  hardLink: '1',
  link: '2',
  directory: '5',
  other: '6',
  contiguous: '7',
  longTarget: 'K',
  longName: 'L',
  sparse: 'S',
  globalPax: 'g',
  pax: 'x',
} as const;
export const OFFSET = {
  mode: 100,
  uid: 108,
  gid: 116,
  size: 124,
  mtime: 136,
  sum: 148,
  type: 156,
  target: 157,
  magic: 257,
  prefix: 345,
};
/** The header and each block after it have slots for extents, and then a byte that says whether another block follows. */
export const SPARSE = { map: 386, realSize: 483, slotBytes: 24, inHeader: 4, inBlock: 21 } as const;
export const XATTR_KEY = 'SCHILY.xattr.';

export const paddingAfter = (sizeBytes: number): Uint8Array =>
  new Uint8Array((BLOCK_BYTES - (sizeBytes % BLOCK_BYTES)) % BLOCK_BYTES);

/** The length of the content that follows an entry's header. */
export const storedBytesOf = ({ kind, hardLinkTo, extents, sizeBytes }: Packable): number =>
  kind !== 'file' || hardLinkTo !== undefined
    ? 0
    : (extents?.reduce((sum, { length }) => sum + length, 0) ?? sizeBytes);

export function tarHeader(entry: Packable): Buffer {
  const { path, target, kind, hardLinkTo, extents, xattrs = [] } = entry;
  const [name, link] = [bytesOfName(path), bytesOfName(hardLinkTo ?? target)];
  const type = hardLinkTo !== undefined ? TYPES.hardLink : extents !== undefined ? TYPES.sparse : TYPES[kind];
  const header = block(type, name, link, { ...entry, sizeBytes: storedBytesOf(entry) });
  const map = extents === undefined ? [] : sparseMap(header, extents, entry.sizeBytes);
  return Buffer.concat([
    ...(xattrs.length === 0 ? [] : extension(TYPES.pax, Buffer.concat(xattrs.map(paxRecord)))),
    ...longField(TYPES.longTarget, link),
    ...longField(TYPES.longName, name),
    withChecksum(header),
    ...map,
  ]);
}

const longField = (type: string, name: Buffer): Uint8Array[] =>
  name.length < NAME_BYTES ? [] : extension(type, Buffer.concat([name, Uint8Array.of(0)]));

/** What does not fit into a header is the content of an entry before it. */
function extension(type: string, content: Buffer): Uint8Array[] {
  const numbers = { sizeBytes: content.length, mode: 0o644, modifiedAt: 0, uid: 0, gid: 0 };
  const name = Buffer.from(type === TYPES.pax ? '././@PaxHeader' : '././@LongLink');
  const header = block(type, name, Buffer.alloc(0), numbers);
  if (type === TYPES.pax) header.write('ustar\x0000', OFFSET.magic);
  return [withChecksum(header), content, paddingAfter(content.length)];
}

/** A record starts with its length, which counts its own digits. */
function paxRecord({ name, value }: Xattr): Buffer {
  const key = ` ${XATTR_KEY}${name.replace(/[%=]/g, encodeURIComponent)}=`;
  const rest = key.length + value.length + 1;
  const length = rest + String(rest + String(rest).length).length;
  return Buffer.concat([Buffer.from(`${length}${key}`, 'latin1'), value, Buffer.from('\n')]);
}

/** Writes the first extents into the header, and returns blocks with the others. An empty extent marks the end of the file. */
function sparseMap(header: Buffer, extents: readonly Extent[], sizeBytes: number): Buffer[] {
  header.set(numeric(sizeBytes, 12), SPARSE.realSize);
  const blocks: Buffer[] = [];
  let [into, at, free] = [header, SPARSE.map as number, SPARSE.inHeader as number];
  for (const { offset, length } of [...extents, { offset: sizeBytes, length: 0 }]) {
    if (free === 0) {
      into[at] = 1;
      [into, at, free] = [Buffer.alloc(BLOCK_BYTES), 0, SPARSE.inBlock];
      blocks.push(into);
    }
    into.set(numeric(offset, 12), at);
    into.set(numeric(length, 12), at + 12);
    at += SPARSE.slotBytes;
    free--;
  }
  return blocks;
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
  return bytes;
}

/** The checksum counts its own field as spaces. */
export const checksumOf = (header: Buffer): number =>
  header.reduce((total, byte, at) => total + (at >= OFFSET.sum && at < OFFSET.type ? 0x20 : byte), 0);

function withChecksum(header: Buffer): Buffer {
  header.fill(' ', OFFSET.sum, OFFSET.type).set(numeric(checksumOf(header), 7), OFFSET.sum);
  return header;
}

/** Octal with a final NUL if that fits. Otherwise big-endian two's complement, marked by the highest bit. */
function numeric(value: number, width: number): Buffer {
  if (value >= 0 && value < 8 ** (width - 1)) return Buffer.from(`${value.toString(8).padStart(width - 1, '0')}\0`);
  const bits = 8 * width;
  return Buffer.from((BigInt.asUintN(bits, BigInt(value)) | (1n << BigInt(bits - 1))).toString(16), 'hex');
}
