import { constants, type FileHandle, mkdir, open, rename, rm } from 'node:fs/promises';
import { dirname } from 'node:path';
import { type Static, Type } from 'typebox';
import { serialQueue } from '#driver/serial-queue.ts';
import { encodeCbor, readMessage } from '#model/cbor.ts';
import { ignoreEnoent } from '#model/errors.ts';
import { checker, NodeIdSchema, Whole } from '#model/record-schemas.ts';
import { boundaries, wholeBatches } from './batches.ts';
import { LOG_LIMITS, RunInfo } from './model.ts';

// One run on one machine: a header of fixed size (two bytes of length, then CBOR), then batches. The header is written after the
// batches that it counts, so that after a crash of the agent the output and the position in the runtime's log agree.

const HEADER_BYTES = 2048;

const Header = Type.Object({
  version: Type.Literal(1),
  info: RunInfo,
  /** Offsets of the first batch that is kept, and after the last. */
  start: Whole(),
  end: Whole(),
  /** The machine with the other copy, and whether it has everything. */
  partner: Type.Optional(NodeIdSchema),
  isCopied: Type.Boolean(),
  /** Only on the run's own machine: how far the runtime's log was read, and in which boot. */
  source: Type.Optional(Type.Object({ position: Type.String(), bootId: Type.String() })),
});
type Header = Static<typeof Header>;
const checkHeader = checker(Header);

async function readAt(file: FileHandle, position: number, length: number): Promise<Buffer> {
  const buffer = Buffer.allocUnsafe(length);
  return buffer.subarray(0, (await file.read(buffer, 0, length, position)).bytesRead);
}

async function writeAt(file: FileHandle, position: number, bytes: Buffer): Promise<void> {
  for (let done = 0; done < bytes.length;)
    done += (await file.write(bytes, done, bytes.length - done, position + done)).bytesWritten;
}

async function withFile<T>(path: string, flags: number, use: (file: FileHandle) => Promise<T>): Promise<T> {
  const file = await open(path, flags, 0o600).catch(async (error: NodeJS.ErrnoException) => {
    if (error.code !== 'ENOENT' || !(flags & constants.O_CREAT)) throw error;
    await mkdir(dirname(path), { recursive: true, mode: 0o700 });
    return await open(path, flags, 0o600);
  });
  try {
    return await use(file);
  } finally {
    await file.close();
  }
}

/** Changes take effect in memory at once, and reach the disk with `flush`. */
export class RunFile {
  readonly #path: string;
  #header: Header;
  /** What the file holds. */
  #written: { start: number; end: number };
  /** The batches that end at `end`, and are not in the file yet. */
  #unwritten: Buffer[] = [];
  #flushed: Header | undefined;
  readonly #serially = serialQueue();
  #isRemoved = false;
  /** It is being written on this machine. */
  isOpen = false;

  constructor(path: string, info: RunInfo, start = 0) {
    this.#path = path;
    this.#header = { version: 1, info, start, end: start, isCopied: false };
    this.#written = { start, end: start };
  }

  /** Throws if the header is damaged. */
  static async load(path: string): Promise<RunFile> {
    const bytes = await withFile(path, constants.O_RDONLY, (file) => readAt(file, 0, HEADER_BYTES));
    const header = readMessage(bytes.subarray(2, 2 + bytes.readUInt16BE(0)), checkHeader, 'header of a log');
    const run = new RunFile(path, header.info);
    run.#header = run.#flushed = header;
    run.#written = { start: header.start, end: header.end };
    if (header.info.ending !== undefined) return run;
    // Only a run that has ended is synced, so a power cut may have taken batches that the header counts.
    const end = header.start + (await run.read(header.start)).bytes.length;
    const { source: _, ...rest } = header;
    if (end < header.end) [run.#header, run.#written.end] = [{ ...rest, end, isCopied: false }, end];
    return run;
  }

  get header(): Readonly<Header> {
    return this.#header;
  }

  get info(): RunInfo {
    return this.#header.info;
  }

  get sizeBytes(): number {
    return HEADER_BYTES + this.#header.end - this.#header.start;
  }

  get unwrittenBytes(): number {
    return this.#unwritten.reduce((sum, bytes) => sum + bytes.length, 0);
  }

  update(change: Partial<Pick<Header, 'info' | 'partner' | 'isCopied' | 'source'>>): void {
    this.#header = { ...this.#header, ...change };
  }

  append(batches: Buffer): void {
    if (batches.length === 0) return;
    this.#unwritten.push(batches);
    this.#header = { ...this.#header, end: this.#header.end + batches.length };
  }

  /** Whole batches from `from`, or from the first that is kept. Empty if no undamaged batch begins there. */
  read(from: number, maxBytes = Number.POSITIVE_INFINITY): Promise<{ from: number; bytes: Buffer }> {
    return this.#serially(async () => {
      const start = Math.max(from, this.#header.start);
      const { end } = this.#written;
      const length = Math.min(end - start, maxBytes);
      const parts = length > 0 ? [await this.#readWritten(start, length)] : [];
      if (length < maxBytes) parts.push(Buffer.concat(this.#unwritten).subarray(Math.max(0, start - end)));
      const bytes = Buffer.concat(parts);
      return { from: start, bytes: wholeBatches(bytes.subarray(0, Math.min(bytes.length, maxBytes))) };
    });
  }

  /** A run that has ended is also synced, once, unless it is empty and needs no copy. */
  flush(): Promise<void> {
    return this.#serially(async () => {
      if (this.#isRemoved || this.#flushed === this.#header) return;
      const [header, count] = [this.#header, this.#unwritten.length];
      const fresh = Buffer.concat(this.#unwritten);
      const isSkipped = header.end === 0 && header.isCopied && header.partner === undefined;
      const hasNews = count > 0 || this.#flushed?.info.ending === undefined;
      const mustSync = header.info.ending !== undefined && hasNews && !isSkipped;
      const write = (path: string, flags: number, start: number, at: number, batches: Buffer) =>
        withFile(path, flags | constants.O_WRONLY | constants.O_CREAT, async (file) => {
          await writeAt(file, HEADER_BYTES + at - start, batches);
          const encoded = encodeCbor({ ...header, start });
          const block = Buffer.alloc(HEADER_BYTES);
          block.set(encoded, block.writeUInt16BE(encoded.length));
          await writeAt(file, 0, block);
          if (mustSync) await file.datasync();
        });
      let { start } = header;
      if (header.end - start <= 2 * LOG_LIMITS.runBytes) await write(this.#path, 0, start, this.#written.end, fresh);
      else {
        const all = Buffer.concat([await this.#readWritten(start, this.#written.end - start), fresh]);
        const offsets = boundaries(all);
        // Nothing can be read past a damaged batch, so the old ones all go.
        const isDamaged = offsets.at(-1) !== header.end - start;
        const kept = isDamaged ? fresh : all.subarray(offsets.findLast((at) => all.length - at >= LOG_LIMITS.runBytes));
        start = header.end - kept.length;
        await write(`${this.#path}.tmp`, constants.O_TRUNC, start, start, kept);
        await rename(`${this.#path}.tmp`, this.#path);
      }
      this.#unwritten.splice(0, count);
      this.#written = { start, end: header.end };
      const isCurrent = this.#header === header;
      this.#header = { ...this.#header, start };
      this.#flushed = isCurrent ? this.#header : header;
    });
  }

  remove(): Promise<void> {
    this.#isRemoved = true;
    return this.#serially(() => rm(this.#path, { force: true }));
  }

  /** Removes `other`, which has the same path, before this one is written. */
  replace(other: RunFile): void {
    this.#serially(() => other.remove()).catch(() => {});
  }

  async #readWritten(from: number, length: number): Promise<Buffer> {
    const position = HEADER_BYTES + from - this.#written.start;
    const reading = withFile(this.#path, constants.O_RDONLY, (file) => readAt(file, position, length));
    return (await reading.catch(ignoreEnoent)) ?? Buffer.alloc(0);
  }
}
