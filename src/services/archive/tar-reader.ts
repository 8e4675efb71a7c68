import { TaskOrgError } from '#model/errors.ts';
import { printable } from '#model/file-names.ts';
import { BLOCK_BYTES, checksumOf, NAME_BYTES, OFFSET, paddingAfter, TYPES } from '#model/tar.ts';
import { type Extent, MAX_EXTENTS, type Xattr } from '#ports/data-trees.ts';
import { SPARSE, XATTR_KEY } from './tar-header.ts';

// Decodes ustar, pax and GNU archives, with GNU's sparse formats. tar-stream reads neither those nor binary pax values.
// The input is not trusted, so everything that is held in memory has a limit.

const MAX_METADATA_BYTES = 4 * 1024 * 1024;
/** Linux's limits for one attribute. */
const XATTR_NAME_BYTES = 255;
const XATTR_VALUE_BYTES = 64 * 1024;
const MAX_TIME_SECONDS = 2 ** 40;
const USED_KEYS = /^(path|linkpath|size|uid|gid|mtime|GNU\.sparse\.(name|size|realsize|major|map))$/;

export interface TarEntry {
  readonly type: 'file' | 'directory' | 'symlink' | 'hard-link' | 'fifo' | 'unsupported';
  /** In printable form, like `target`. */
  readonly name: string;
  readonly target: string;
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  readonly mtime: Date;
  /** With holes. */
  readonly sizeBytes: number;
  readonly isSparse?: boolean;
  readonly xattrs: readonly Xattr[];
  /** The data without holes, in ascending order. Valid until the next entry is requested. */
  readonly content: AsyncIterable<{ readonly offset: number; readonly bytes: Uint8Array }>;
}

/** Pax records, as byte strings. */
type Records = Map<string, string>;

const ENTRY_TYPES: Readonly<Record<string, TarEntry['type']>> = {
  '': 'file',
  [TYPES.file]: 'file',
  [TYPES.contiguous]: 'file',
  [TYPES.sparse]: 'file',
  [TYPES.hardLink]: 'hard-link',
  [TYPES.link]: 'symlink',
  [TYPES.directory]: 'directory',
  [TYPES.other]: 'fifo',
};

const invalid = (why: string): TaskOrgError =>
  new TaskOrgError('invalid_input', `this is no tar archive, or not all of one: ${why}`, {
    hint: 'check it with tar -tf FILE, and decompress it first if it is compressed',
  });

class Input {
  position = 0;
  readonly #source: AsyncIterator<Uint8Array>;
  #buffered: Uint8Array = new Uint8Array();

  constructor(source: AsyncIterator<Uint8Array>) {
    this.#source = source;
  }

  async hasMore(): Promise<boolean> {
    while (this.#buffered.length === 0) {
      const next = await this.#source.next();
      if (next.done) return false;
      this.#buffered = next.value;
    }
    return true;
  }

  /** At least one byte. */
  async upTo(length: number): Promise<Uint8Array> {
    if (!(await this.hasMore())) throw invalid('it ends too early');
    const bytes = this.#buffered.subarray(0, length);
    this.#buffered = this.#buffered.subarray(bytes.length);
    this.position += bytes.length;
    return bytes;
  }

  async exactly(length: number): Promise<Buffer> {
    const bytes = Buffer.allocUnsafe(length);
    for (let filled = 0; filled < length;) {
      const piece = await this.upTo(length - filled);
      bytes.set(piece, filled);
      filled += piece.length;
    }
    return bytes;
  }

  async skipTo(position: number): Promise<void> {
    while (this.position < position) await this.upTo(position - this.position);
  }
}

/** Throws invalid_input, and the errors of `source`. Closes `source`. */
export async function* readTar(source: AsyncIterable<Uint8Array>): AsyncGenerator<TarEntry> {
  const iterator = source[Symbol.asyncIterator]();
  const input = new Input(iterator);
  let global: Records = new Map();
  let records: Records = new Map();
  let metadataBytes = 0;
  // Only a block of zeros tells a whole archive from one that was cut after an entry.
  let isAtEnd = false;
  try {
    while (await input.hasMore()) {
      const header = await input.exactly(BLOCK_BYTES);
      isAtEnd = header.every((byte) => byte === 0);
      if (isAtEnd) continue;
      if (checksumOf(header) !== numberAt(header, OFFSET.sum, 8) || textAt(header, OFFSET.magic, 5) !== 'ustar')
        throw invalid('a header is damaged');
      const flag = textAt(header, OFFSET.type, 1);
      if (![TYPES.pax, TYPES.globalPax, TYPES.longName, TYPES.longTarget].some((type) => type === flag)) {
        yield* readEntry(input, header, new Map([...global, ...records]));
        records = new Map();
        metadataBytes = 0;
        continue;
      }
      const size = whole(numberAt(header, OFFSET.size, 12));
      metadataBytes += size;
      if (metadataBytes > MAX_METADATA_BYTES) throw invalid('an extended header is too large');
      const body = (await input.exactly(size + paddingAfter(size).length)).subarray(0, size);
      if (flag === TYPES.globalPax) global = new Map([...decodePax(body)].filter(([key]) => /^(.id|mtime)$/.test(key)));
      else if (flag === TYPES.pax) for (const [key, value] of decodePax(body)) records.set(key, value);
      else records.set(flag === TYPES.longName ? 'path' : 'linkpath', textAt(body, 0, size));
    }
    if (!isAtEnd || records.size > 0) throw invalid('it ends too early');
  } finally {
    await iterator.return?.();
  }
}

/** Yields the entry, and then skips what was not read of it. */
async function* readEntry(input: Input, header: Buffer, records: Records): AsyncGenerator<TarEntry> {
  const flag = textAt(header, OFFSET.type, 1);
  const field = (key: 'size' | 'uid' | 'gid' | 'mtime', width: number): number =>
    records.get(key) ? Number(records.get(key)) : numberAt(header, OFFSET[key], width);
  // GNU's own format uses the place of the prefix for other fields.
  const prefix = header[OFFSET.magic + 5] === 0 ? textAt(header, OFFSET.prefix, 155) : '';
  const name =
    records.get('GNU.sparse.name') ||
    records.get('path') ||
    `${prefix && `${prefix}/`}${textAt(header, 0, NAME_BYTES)}`;
  const type = ENTRY_TYPES[flag] ?? 'unsupported';
  const storedBytes = type === 'directory' ? 0 : whole(field('size', 12));
  let map = flag === TYPES.sparse ? await readGnuMap(input, header) : undefined;
  const end = input.position + storedBytes;
  map ??= await readPaxMap(input, records, end);
  const dataBytes = end - input.position;
  const realSize = records.get('GNU.sparse.realsize') ?? records.get('GNU.sparse.size');
  const sparseBytes = flag === TYPES.sparse ? numberAt(header, SPARSE.realSize, 12) : Number(realSize);
  const sizeBytes = map === undefined ? dataBytes : whole(sparseBytes);
  const extents = checkedExtents(map ?? [0, dataBytes], sizeBytes, dataBytes);
  async function* content() {
    for (const { offset, length } of extents)
      for (let done = 0; done < length;) {
        const bytes = await input.upTo(length - done);
        yield { offset: offset + done, bytes };
        done += bytes.length;
      }
  }
  const seconds = Math.floor(field('mtime', 12));
  yield {
    type,
    name: printable(name),
    target: printable(records.get('linkpath') || textAt(header, OFFSET.target, NAME_BYTES)),
    mode: numberAt(header, OFFSET.mode, 8) & 0o7777,
    uid: whole(field('uid', 8), 2 ** 32 - 1),
    gid: whole(field('gid', 8), 2 ** 32 - 1),
    mtime: new Date(Math.abs(seconds) <= MAX_TIME_SECONDS ? seconds * 1000 : 0),
    sizeBytes,
    isSparse: dataBytes < sizeBytes,
    xattrs: xattrsIn(records),
    content: content(),
  };
  await input.skipTo(end + paddingAfter(storedBytes).length);
}

// A sparse map is a flat list: offset, length, offset, length. It may end with an empty extent.

function checkMapLength(numbers: number): void {
  if (numbers > 2 * (MAX_EXTENTS + 1)) throw invalid(`a sparse file has more than ${MAX_EXTENTS} extents`);
}

/** GNU's own format has the map in the header, and in blocks that follow it. */
async function readGnuMap(input: Input, header: Buffer): Promise<number[]> {
  const map: number[] = [];
  let block = header.subarray(SPARSE.map);
  for (let slots: number = SPARSE.inHeader; ; slots = SPARSE.inBlock) {
    for (let at = 0; at < slots * SPARSE.slotBytes && block[at + 12] !== 0; at += SPARSE.slotBytes)
      map.push(numberAt(block, at, 12), numberAt(block, at + 12, 12));
    checkMapLength(map.length);
    if (block[slots * SPARSE.slotBytes] === 0) return map;
    block = await input.exactly(BLOCK_BYTES);
  }
}

/** Versions 0.0 and 0.1 have the map in records. In 1.0 the content starts with it: a count, then one number a line. */
async function readPaxMap(input: Input, records: Records, end: number): Promise<number[] | undefined> {
  const major = records.get('GNU.sparse.major') ?? '0';
  if (major === '0') return records.get('GNU.sparse.map')?.split(',').map(Number);
  if (major !== '1') throw invalid('a sparse file has an unknown format');
  const numbers: number[] = [];
  let partial = '';
  while (numbers.length <= 2 * (numbers[0] ?? 0)) {
    if (input.position + BLOCK_BYTES > end || partial.length > 20) throw invalid('a sparse map is damaged');
    const lines = (partial + (await input.exactly(BLOCK_BYTES)).toString('latin1')).split('\n');
    partial = lines.pop() ?? '';
    numbers.push(...lines.map(Number));
    checkMapLength(2 * whole(numbers[0] ?? 0));
  }
  return numbers.slice(1, 1 + 2 * (numbers[0] ?? 0));
}

/** Only the last data may end within a block, so that a small archive cannot allocate a disk block for each of its bytes. */
function checkedExtents(map: readonly number[], sizeBytes: number, dataBytes: number): Extent[] {
  checkMapLength(map.length);
  const extents: Extent[] = [];
  let [end, total] = [0, 0];
  for (let i = 0; i < map.length; i += 2) {
    const [offset, length] = [whole(map[i]), whole(map[i + 1])];
    if (offset < end || offset + length > sizeBytes || (length > 0 && total % BLOCK_BYTES !== 0))
      throw invalid('a sparse map is damaged');
    extents.push({ offset, length });
    end = offset + length;
    total += length;
  }
  if (total !== dataBytes) throw invalid('a sparse map does not match its data');
  return extents;
}

/** Each record is `LENGTH KEY=VALUE\n`. */
function decodePax(body: Buffer): Records {
  const records: Records = new Map();
  const text = body.toString('latin1');
  const start = /(\d{1,8}) ([^=]*)=/y;
  for (let at = 0; at < text.length && text[at] !== '\0';) {
    start.lastIndex = at;
    const [head = '', length, key = ''] = start.exec(text) ?? [];
    const end = at + Number(length);
    if (!(end > at + head.length) || text[end - 1] !== '\n') throw invalid('an extended header is damaged');
    const value = text.slice(at + head.length, end - 1);
    if (key === 'GNU.sparse.offset' || key === 'GNU.sparse.numbytes') {
      const before = records.get('GNU.sparse.map');
      records.set('GNU.sparse.map', before === undefined ? value : `${before},${value}`);
    } else if (USED_KEYS.test(key) || key.startsWith(XATTR_KEY)) records.set(key, value);
    at = end;
  }
  return records;
}

function xattrsIn(records: Records): Xattr[] {
  return [...records].flatMap(([key, value]) => {
    if (!key.startsWith(XATTR_KEY)) return [];
    const name = key.slice(XATTR_KEY.length).replace(/%25|%3D/g, decodeURIComponent);
    // Other systems allow larger ones, which no file here can have.
    const fits = name.length <= XATTR_NAME_BYTES && value.length <= XATTR_VALUE_BYTES && !name.includes('\0');
    return fits ? { name, value: Buffer.from(value, 'latin1') } : [];
  });
}

function textAt(block: Buffer, at: number, width: number): string {
  const field = block.subarray(at, at + width);
  const end = field.indexOf(0);
  return field.toString('latin1', 0, end < 0 ? width : end);
}

/** Octal, or big-endian two's complement if the highest bit is set. */
function numberAt(block: Buffer, at: number, width: number): number {
  if ((block[at] ?? 0) < 0x80) return Number.parseInt(textAt(block, at, width), 8) || 0;
  return Number(BigInt.asIntN(8 * width - 1, BigInt(`0x${block.toString('hex', at, at + width)}`)));
}

function whole(value: number | undefined, max = Number.MAX_SAFE_INTEGER): number {
  if (value === undefined || !Number.isInteger(value) || value < 0 || value > max)
    throw invalid('a number is out of range');
  return value;
}
