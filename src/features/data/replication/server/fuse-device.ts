import { readSync, writeSync } from 'node:fs';
import { constants } from 'node:os';
import { OP, struct } from '#adapters/host/fuse-messages.ts';
import { MAX_VOLUME_BYTES } from '#model/task-replication.ts';
import { free } from '#storage/chunks/free.ts';
import type { Range, Write } from '../core/messages.ts';
import type { FuseHolder } from './fuse-holder.ts';
import { type InterruptedMount, LATEST_WRITES_BYTES, LatestWrites } from './latest-writes.ts';
import { type Poll, pollReadable } from '#adapters/host/poll-readable.ts';
import { mapShared, readOnce } from './libc.ts';
import { MAX_WRITE_BYTES } from './wire.ts';

// Serves one file of MAX_VOLUME_BYTES over /dev/fuse (protocol 7.31, little endian), as the backing file of a loop device.
//
// The kernel never repeats a request that it has handed out. So requests are read straight into shared memory and stay there until
// they are answered, and the successor of a killed server carries them out again. Reads and flushes move to a table of slots. A write
// stays in the buffer, and nothing more is read until it is answered, so repeating it cannot undo a later one.

/** Offsets in a request: `fuse_in_header`, then the range of `fuse_read_in`, `fuse_write_in` and `fuse_fallocate_in`. */
const IN = { opcode: 4, unique: 8, offset: 48, size: 56, mode: 64, data: 80 } as const;
const OUT_HEADER_BYTES = 16;
/** FUSE_ASYNC_READ, FUSE_BIG_WRITES, FUSE_ASYNC_DIO and FUSE_MAX_PAGES. */
const INIT_FLAGS = (1 << 0) | (1 << 5) | (1 << 15) | (1 << 22);
const FALLOC_PUNCH_HOLE_OR_ZERO_RANGE = 0x02 | 0x10;

const SLOTS = 32;
const SLOT_BYTES = 128;
const TABLE_BYTES = SLOTS * SLOT_BYTES;
export const REQUEST_MEMORY_BYTES = TABLE_BYTES + 4096 + MAX_WRITE_BYTES;
/** No request reaches this far, so the size is still that of 0.8.0. */
const LATEST_WRITES_AT = REQUEST_MEMORY_BYTES - LATEST_WRITES_BYTES;
/** Requests served in one turn of the event loop. */
const BATCH = 16;
const { ECONNABORTED, EIO, ENODEV, ENOSYS, EOPNOTSUPP } = constants.errno;

/** `max_background` and `congestion_threshold` have 16 bits each. */
const QUEUE_LIMITS = (2 * SLOTS) | ((2 * SLOTS) << 16);
/** A `fuse_init_out`. Its last fields are `max_write`, `time_gran` and `max_pages`. */
const INIT_REPLY = struct(64, 7, 31, 0, INIT_FLAGS, QUEUE_LIMITS, MAX_WRITE_BYTES, 0, MAX_WRITE_BYTES / 4096);
/** A `fuse_attr_out`: the seconds for which it is valid, then inode and size, then mode and link count. */
const ATTR_REPLY = Buffer.concat([
  struct(16, 2 ** 31 - 1),
  struct(60, 1n, BigInt(MAX_VOLUME_BYTES)),
  struct(28, 0o100600, 1),
]);
/** A `fuse_statfs_out` with `bsize`, `namelen` and `frsize`. The loop driver takes its discard granularity from the block size. */
const STATFS_REPLY = Buffer.concat([struct(40), struct(40, 4096, 255, 4096)]);

export interface BlockHandlers {
  read(into: Buffer, offset: number): Promise<void>;
  /** The data is valid until `done` is called. */
  write(write: Write, done: (hasFailed?: boolean) => void): void;
  flush(done: () => void): void;
  /** The loop device has been released, or the connection was aborted. */
  onEnd(): void;
}

export class FuseDevice {
  readonly #fd: number;
  readonly #handlers: BlockHandlers;
  readonly #memory: ReturnType<typeof mapShared>;
  readonly #request: Buffer;
  readonly #latestWrites: LatestWrites;
  readonly #freeSlots: Buffer[] = [];
  readonly #poll: Poll;
  #isWriting = false;
  #isPolling = true;
  #isClosed = false;

  /** First carries out what an earlier server left unanswered. */
  constructor({ fuseFd, memoryFd }: FuseHolder, term: number, handlers: BlockHandlers) {
    this.#fd = fuseFd;
    this.#handlers = handlers;
    this.#memory = mapShared(memoryFd, REQUEST_MEMORY_BYTES);
    const { bytes } = this.#memory;
    // The kernel fails a request if it has to fault a page in for a process that is being killed.
    for (let at = 0; at < bytes.length; at += 4096) bytes.writeUInt8(bytes.readUInt8(at), at);
    this.#request = bytes.subarray(TABLE_BYTES, LATEST_WRITES_AT);
    this.#latestWrites = new LatestWrites(bytes.subarray(LATEST_WRITES_AT), term);
    this.#poll = pollReadable(fuseFd, () => this.#readRequests());
    const slots = Array.from({ length: SLOTS }, (_, i) => bytes.subarray(i * SLOT_BYTES, (i + 1) * SLOT_BYTES));
    const open = slots.filter(isOpen);
    this.#freeSlots.push(...slots.filter((slot) => !isOpen(slot)));
    const uniqueOf = (request: Buffer): bigint => request.readBigUInt64LE(IN.unique);
    const wasMoved = open.some((slot) => uniqueOf(slot) === uniqueOf(this.#request));
    for (const slot of open) this.#serveSlot(slot);
    if (isOpen(this.#request) && !wasMoved) this.#serve();
    this.#updatePoll();
  }

  /** The handlers must have stopped using the data of a write. */
  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#poll.close();
    this.#memory.unmap();
  }

  #mayRead(): boolean {
    return !this.#isClosed && !this.#isWriting && this.#freeSlots.length > 0;
  }

  #updatePoll(): void {
    if (this.#isClosed || this.#isPolling === this.#mayRead()) return;
    this.#isPolling = this.#mayRead();
    if (this.#isPolling) this.#poll.start();
    else this.#poll.stop();
  }

  #readRequests(): void {
    for (let i = 0; i < BATCH && this.#mayRead(); i++) {
      const result = readOnce(this.#fd, this.#request);
      if (result === -ENODEV || result === -ECONNABORTED) {
        this.#poll.stop();
        this.#handlers.onEnd();
        return;
      }
      if (result < 0) break;
      this.#serve();
    }
    this.#updatePoll();
  }

  #serve(): void {
    const request = this.#request;
    const opcode = request.readUInt32LE(IN.opcode);
    if (opcode === OP.read || opcode === OP.fsync) {
      const slot = this.#freeSlots.pop() as Buffer;
      // The opcode marks a slot as open, so it is copied last.
      request.copy(slot, IN.unique, IN.unique, IN.data);
      slot.writeUInt32LE(opcode, IN.opcode);
      request.writeUInt32LE(0, IN.opcode);
      this.#serveSlot(slot);
    } else if (opcode === OP.write) {
      const length = request.readUInt32LE(IN.size);
      const data = request.subarray(IN.data, IN.data + length);
      this.#write({ offset: numberAt(request, IN.offset), length, data }, struct(8, length));
    } else if (opcode === OP.fallocate) {
      const write = { offset: numberAt(request, IN.offset), length: numberAt(request, IN.size), data: undefined };
      if (request.readUInt32LE(IN.mode) & FALLOC_PUNCH_HOLE_OR_ZERO_RANGE) this.#write(write, undefined);
      else this.#answer(request, EOPNOTSUPP);
    } else this.#serveOther(opcode);
  }

  #write(write: Write, body: Buffer | undefined): void {
    this.#isWriting = true;
    this.#handlers.write(write, (hasFailed) => {
      if (this.#isClosed) return;
      if (hasFailed) this.#latestWrites.clear();
      else this.#latestWrites.add(write);
      if (hasFailed) this.#answer(this.#request, EIO);
      else this.#answer(this.#request, 0, body);
      this.#isWriting = false;
      this.#updatePoll();
    });
  }

  #serveSlot(slot: Buffer): void {
    const finish = (errno: number, reply?: Buffer): void => {
      if (reply === undefined) this.#answer(slot, errno);
      else this.#send(slot, 0, reply);
      this.#freeSlots.push(slot);
      this.#updatePoll();
    };
    if (slot.readUInt32LE(IN.opcode) === OP.fsync) {
      this.#handlers.flush(() => finish(0));
      return;
    }
    const reply = Buffer.allocUnsafeSlow(OUT_HEADER_BYTES + slot.readUInt32LE(IN.size));
    this.#handlers.read(reply.subarray(OUT_HEADER_BYTES), numberAt(slot, IN.offset)).then(
      () => {
        finish(0, reply);
        free(reply);
      },
      () => finish(EIO),
    );
  }

  #serveOther(opcode: number): void {
    const request = this.#request;
    if (opcode === OP.forget || opcode === OP.batchForget || opcode === OP.interrupt)
      request.writeUInt32LE(0, IN.opcode);
    else if (opcode === OP.init) this.#answer(request, 0, INIT_REPLY);
    else if (opcode === OP.getattr) this.#answer(request, 0, ATTR_REPLY);
    else if (opcode === OP.open) this.#answer(request, 0, Buffer.alloc(16));
    else if (opcode === OP.statfs) this.#answer(request, 0, STATFS_REPLY);
    else this.#answer(request, opcode === OP.release || opcode === OP.flush || opcode === OP.destroy ? 0 : ENOSYS);
  }

  #answer(request: Buffer, errno: number, body?: Buffer): void {
    const reply = Buffer.allocUnsafe(OUT_HEADER_BYTES + (body?.length ?? 0));
    body?.copy(reply, OUT_HEADER_BYTES);
    this.#send(request, errno, reply);
  }

  #send(request: Buffer, errno: number, reply: Buffer): void {
    if (this.#isClosed) return;
    reply.writeUInt32LE(reply.length, 0);
    reply.writeInt32LE(-errno, 4);
    request.copy(reply, 8, IN.unique, IN.unique + 8);
    try {
      writeSync(this.#fd, reply);
    } catch {
      // An earlier server has answered it, or the connection is gone.
    }
    request.writeUInt32LE(0, IN.opcode);
  }
}

export function readInterruptedMount({ memoryFd }: FuseHolder): InterruptedMount {
  const latestWrites = Buffer.alloc(LATEST_WRITES_BYTES);
  readSync(memoryFd, latestWrites, 0, latestWrites.length, LATEST_WRITES_AT);
  return { unanswered: unansweredWrite(memoryFd), latestWrites };
}

function unansweredWrite(memoryFd: number): Range {
  const request = Buffer.alloc(IN.data);
  readSync(memoryFd, request, 0, request.length, TABLE_BYTES);
  const [opcode, offset] = [request.readUInt32LE(IN.opcode), numberAt(request, IN.offset)];
  if (opcode === OP.write) return { offset, length: request.readUInt32LE(IN.size) };
  return opcode === OP.fallocate ? { offset, length: numberAt(request, IN.size) } : { offset: 0, length: 0 };
}

const isOpen = (request: Buffer): boolean => request.readUInt32LE(IN.opcode) !== 0;
const numberAt = (bytes: Buffer, at: number): number => bytes.readUInt32LE(at) + bytes.readUInt32LE(at + 4) * 2 ** 32;
