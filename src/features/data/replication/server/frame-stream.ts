import type { Duplex } from 'node:stream';
import { TaskOrgError } from '#model/errors.ts';
import { free, freeAnySize } from '#storage/chunks/free.ts';
import { LENGTH_BYTES, MAX_BODY_BYTES, MAX_WRITE_BYTES } from './wire.ts';

// Frames on a socket. Unlike `splitFrames` it uses no promises and reuses its buffer, because every fsync waits for it twice.

const FIRST_BUFFER_BYTES = 32 * 1024;
/**
 * Writes wait this long, and up to this size, for the flush that usually follows, so that both are sent at once. A TLS socket takes one
 * write for each turn of the event loop, so a flush that is sent separately can be held up by the sync of the primary's own copy.
 */
const HOLD_MS = 20;
const HOLD_BYTES = 256 * 1024;
/** A buffer that has grown is given up after this time, or every connection that once had a resync would keep up to 2 MiB. */
const SHRINK_MS = 10_000;
/** A TLS socket keeps buffers as large as its largest writes until it closes, which after a resync would be 8 MiB for each volume. */
const SLICE_BYTES = 256 * 1024;

export class FrameStream {
  readonly #socket: Duplex;
  readonly #onFrame: (body: Buffer) => boolean;
  #buffer = Buffer.alloc(0);
  /** The bytes in the buffer that have not been delivered. */
  #start = 0;
  #end = 0;
  #isPaused = false;
  #buffered: Buffer[] = [];
  #bufferedBytes = 0;
  readonly #unsent: Buffer[] = [];
  #timer: NodeJS.Timeout | undefined;
  #shrinking: NodeJS.Timeout | undefined;

  /**
   * If `onFrame` returns false, its frame stays valid and no other follows until `resume`. Otherwise the frame is valid during the
   * call only. If it throws, the socket is destroyed with that error.
   */
  constructor(socket: Duplex, onFrame: (body: Buffer) => boolean) {
    this.#socket = socket;
    this.#onFrame = onFrame;
    socket.on('drain', () => this.#pump());
    socket.on('data', (chunk: Buffer) => {
      this.#append(chunk);
      // TLS delivers each 16 KiB in a buffer of its own, which would cost a full garbage collection for every 64 MiB.
      if (chunk.length === chunk.buffer.byteLength) freeAnySize(chunk);
      this.#deliver();
    });
  }

  resume(): void {
    if (!this.#isPaused) return;
    this.#isPaused = false;
    this.#deliver();
    if (!this.#isPaused) this.#socket.resume();
  }

  #append(chunk: Buffer): void {
    const waiting = this.#end - this.#start;
    if (waiting === 0 && this.#buffer.length > 2 * MAX_WRITE_BYTES) this.#buffer = Buffer.alloc(0);
    if (waiting === 0 || this.#end + chunk.length > this.#buffer.length) {
      const needed = waiting + chunk.length;
      const into =
        needed <= this.#buffer.length ? this.#buffer : Buffer.allocUnsafeSlow(Math.max(FIRST_BUFFER_BYTES, 2 * needed));
      if (waiting > 0) this.#buffer.copy(into, 0, this.#start, this.#end);
      [this.#buffer, this.#start, this.#end] = [into, 0, waiting];
    }
    this.#buffer.set(chunk, this.#end);
    this.#end += chunk.length;
    if (this.#buffer.length > FIRST_BUFFER_BYTES)
      this.#shrinking ??= setTimeout(() => this.#shrink(), SHRINK_MS).unref();
  }

  /** A frame that is still valid keeps the former buffer alive. */
  #shrink(): void {
    this.#shrinking = undefined;
    this.#buffer = Buffer.from(this.#buffer.subarray(this.#start, this.#end));
    [this.#start, this.#end] = [0, this.#buffer.length];
  }

  #deliver(): void {
    try {
      while (this.#end - this.#start >= LENGTH_BYTES && !this.#socket.destroyed) {
        const length = this.#buffer.readUInt32BE(this.#start);
        if (length > MAX_BODY_BYTES) throw new TaskOrgError('too_large', 'a replication message exceeds its limit');
        const from = this.#start + LENGTH_BYTES;
        if (from + length > this.#end) return;
        this.#start = from + length;
        if (this.#onFrame(this.#buffer.subarray(from, from + length))) continue;
        this.#isPaused = true;
        this.#socket.pause();
        return;
      }
    } catch (error) {
      this.#socket.destroy(error as Error);
    }
  }

  /** Takes over the frame's memory. */
  send(frame: Buffer, mayWait = false): void {
    if (frame.length >= HOLD_BYTES) {
      this.#sendBuffered();
      this.#write(frame);
      return;
    }
    this.#buffered.push(frame);
    this.#bufferedBytes += frame.length;
    if (!mayWait || this.#bufferedBytes >= HOLD_BYTES) this.#sendBuffered();
    else
      this.#timer ??= setTimeout(() => {
        this.#timer = undefined;
        this.#sendBuffered();
      }, HOLD_MS);
  }

  #sendBuffered(): void {
    const [first, second] = this.#buffered;
    if (first === undefined) return;
    this.#write(second === undefined ? first : Buffer.concat(this.#buffered));
    if (second !== undefined) for (const frame of this.#buffered) free(frame);
    this.#buffered = [];
    this.#bufferedBytes = 0;
  }

  #write(bytes: Buffer): void {
    if (this.#socket.destroyed) return;
    this.#unsent.push(bytes);
    this.#pump();
  }

  /** While anything is unsent, the socket needs a drain, so its owner can go by that. */
  #pump(): void {
    const socket = this.#socket;
    for (let [bytes] = this.#unsent; bytes && !socket.writableNeedDrain && !socket.destroyed; [bytes] = this.#unsent) {
      const slice = bytes.subarray(0, SLICE_BYTES);
      const isLast = slice.length === bytes.length;
      if (isLast) this.#unsent.shift();
      else this.#unsent[0] = bytes.subarray(SLICE_BYTES);
      if (isLast && slice.buffer.byteLength > Buffer.poolSize) socket.write(slice, (error) => error || free(slice));
      else socket.write(slice);
    }
  }
}
