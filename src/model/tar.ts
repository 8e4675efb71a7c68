// Tar headers, for every archive that this program writes itself. The page uses them too, so nothing here needs Node.
// tar-stream cannot write names that are not UTF-8, times before 1970, or the mode 0.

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

export interface TarFields {
  readonly type: (typeof TYPES)[keyof typeof TYPES];
  readonly name: Uint8Array;
  /** The target of a symbolic or hard link. */
  readonly link?: Uint8Array;
  /** The length of the content that follows the header. */
  readonly sizeBytes: number;
  readonly mode: number;
  readonly uid?: number;
  readonly gid?: number;
  /** Epoch milliseconds. */
  readonly modifiedAt?: number;
}

/** A Blob takes no view of shared memory. */
type Bytes = Uint8Array<ArrayBuffer>;

const encoder = new TextEncoder();
export const utf8 = (text: string): Bytes => encoder.encode(text);

export const paddingAfter = (sizeBytes: number): Bytes =>
  new Uint8Array((BLOCK_BYTES - (sizeBytes % BLOCK_BYTES)) % BLOCK_BYTES);

/**
 * One block, in which names are cut at NAME_BYTES. Only GNU's format may have `longNames` before it. The ids of images that are built
 * with it depend on its exact bytes.
 */
export function headerBlock(format: 'ustar' | 'gnu', fields: TarFields): Bytes {
  const { type, name, link, sizeBytes, mode, uid = 0, gid = 0, modifiedAt = 0 } = fields;
  const header = new Uint8Array(BLOCK_BYTES);
  header.set(name.subarray(0, NAME_BYTES));
  if (link !== undefined) header.set(link.subarray(0, NAME_BYTES), OFFSET.target);
  header.set(utf8(type), OFFSET.type);
  header.set(utf8(format === 'gnu' ? 'ustar  ' : 'ustar\x0000'), OFFSET.magic);
  header.set(numeric(mode & 0o7777, 8), OFFSET.mode);
  header.set(numeric(uid, 8), OFFSET.uid);
  header.set(numeric(gid, 8), OFFSET.gid);
  header.set(numeric(sizeBytes, 12), OFFSET.size);
  header.set(numeric(Math.floor(modifiedAt / 1000), 12), OFFSET.mtime);
  writeChecksum(header);
  return header;
}

/** The entries that carry the names which do not fit into a header. */
export const longNames = ({ name, link }: TarFields): Bytes[] => [
  ...longField(TYPES.longTarget, link),
  ...longField(TYPES.longName, name),
];

function longField(type: TarFields['type'], name: Uint8Array | undefined): Bytes[] {
  if (name === undefined || name.length < NAME_BYTES) return [];
  const content = new Uint8Array(name.length + 1);
  content.set(name);
  const header = headerBlock('gnu', { type, name: utf8('././@LongLink'), sizeBytes: content.length, mode: 0o644 });
  return [header, content, paddingAfter(content.length)];
}

/** The checksum counts its own field as spaces. */
export const checksumOf = (header: Uint8Array): number =>
  header.reduce((total, byte, at) => total + (at >= OFFSET.sum && at < OFFSET.type ? 0x20 : byte), 0);

export function writeChecksum(header: Uint8Array): void {
  header.fill(0x20, OFFSET.sum, OFFSET.type).set(numeric(checksumOf(header), 7), OFFSET.sum);
}

/** Octal with a final NUL if that fits. Otherwise big-endian two's complement, marked by the highest bit. */
export function numeric(value: number, width: number): Uint8Array {
  if (value >= 0 && value < 8 ** (width - 1)) return utf8(`${value.toString(8).padStart(width - 1, '0')}\0`);
  const marked = BigInt(value) | (1n << BigInt(8 * width - 1));
  return Uint8Array.from({ length: width }, (_, i) => Number((marked >> BigInt(8 * (width - 1 - i))) & 0xffn));
}
