import { closeSync, mkdirSync, openSync, readSync, unlinkSync, writeSync } from 'node:fs';
import { join } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';

// Holds the bytes read during a pause: in memory up to a limit, then in an unlinked file.

const BLOCK_BYTES = 4 * 1024 * 1024;
const MEMORY_BLOCKS = 16;
/** More than this can hardly be read within one pause. */
const MAX_BYTES = 16 * 1024 * 1024 * 1024;

export class Staging {
  readonly #directory: string;
  readonly #blocks: Buffer[] = [];
  #file: number | undefined;
  #end = 0;

  /** `directory` is created when first needed. */
  constructor(directory: string) {
    this.#directory = directory;
  }

  get end(): number {
    return this.#end;
  }

  /** Appends up to `length` bytes from the file offset `from`. Returns the count, which is lower only at the end of the file. */
  take(fd: number, from: number, length: number): number {
    let taken = 0;
    while (taken < length) {
      const got = this.#takeSome(fd, from + taken, length - taken);
      if (got === 0) break;
      taken += got;
      this.#end += got;
    }
    return taken;
  }

  #takeSome(fd: number, from: number, length: number): number {
    const block = Math.floor(this.#end / BLOCK_BYTES);
    const at = this.#end % BLOCK_BYTES;
    const some = Math.min(length, BLOCK_BYTES - at);
    if (block < MEMORY_BLOCKS) {
      this.#blocks[block] ??= Buffer.allocUnsafeSlow(BLOCK_BYTES);
      return readSync(fd, this.#blocks[block], at, some, from);
    }
    if (this.#end + some > MAX_BYTES)
      throw new TaskOrgError('busy', `more than ${MAX_BYTES} bytes changed while the data was read`, {
        retryable: true,
      });
    this.#file ??= this.#open();
    // The memory blocks are full and must stay intact, so an extra block serves as the copy buffer.
    this.#blocks[MEMORY_BLOCKS] ??= Buffer.allocUnsafeSlow(BLOCK_BYTES);
    const got = readSync(fd, this.#blocks[MEMORY_BLOCKS], 0, some, from);
    for (let done = 0; done < got;)
      done += writeSync(this.#file, this.#blocks[MEMORY_BLOCKS], done, got - done, this.#end + done);
    return got;
  }

  #open(): number {
    mkdirSync(this.#directory, { recursive: true, mode: 0o700 });
    const path = join(this.#directory, `staging-${process.pid}-${process.hrtime.bigint()}`);
    const fd = openSync(path, 'wx+', 0o600);
    unlinkSync(path);
    return fd;
  }

  read(into: Uint8Array, from: number): void {
    for (let done = 0; done < into.length;) {
      const block = Math.floor((from + done) / BLOCK_BYTES);
      const at = (from + done) % BLOCK_BYTES;
      const some = Math.min(into.length - done, BLOCK_BYTES - at);
      const memory = block < MEMORY_BLOCKS ? this.#blocks[block] : undefined;
      if (memory !== undefined) into.set(memory.subarray(at, at + some), done);
      else if (this.#file === undefined || readSync(this.#file, into, done, some, from + done) !== some)
        throw new TaskOrgError('internal', 'staged data is gone');
      done += some;
    }
  }

  reset(): void {
    this.#end = 0;
  }

  close(): void {
    if (this.#file !== undefined) closeSync(this.#file);
    this.#file = undefined;
    this.#blocks.length = 0;
  }
}
