import { TaskOrgError } from '#model/errors.ts';
import { assertNever } from '#model/ids.ts';
import { MAX_VOLUME_BYTES } from '#model/task-replication.ts';
import { BLOCK_BYTES, type Bookmark, type ExtentMark, type FromCopy, GEOMETRY, type ToCopy } from '../core/messages.ts';

// The replication stream, version 1. A frame (`model/framing.ts`) holds a type byte, three numbers as little-endian doubles, and a
// payload. A list of marks is pairs of such numbers.
// 0.8.0 ignores the payload of `hello`, and sends none, so it never gets `survivorState`.

export const WIRE_VERSION = 1;
/** Without it, a copy of 0.8.0 answers `hello` in a form that lacks its bookmark. */
const HELLO_FLAGS = 1;
export const LENGTH_BYTES = 4;
const HEAD_BYTES = 25;
const MARK_BYTES = 16;
const MAX_EXTENTS = MAX_VOLUME_BYTES / GEOMETRY.extentBytes;
export const MAX_WRITE_BYTES = 1024 ** 2;
/** A block of 4 KiB has a checksum of 4 bytes. */
const withChecksums = (bytes: number): number => bytes + bytes / 1024;
const MAX_HASH_BYTES = 64;
export const MAX_BODY_BYTES = HEAD_BYTES + (1 + MAX_EXTENTS) * MARK_BYTES;

const TO_COPY = {
  hello: 1,
  marks: 2,
  write: 3,
  discard: 4,
  flush: 5,
  digest: 6,
  read: 7,
  piece: 8,
  setAside: 9,
  checkedWrite: 10,
} as const;
const FROM_COPY = { flushed: 66, digest: 67, data: 68, state: 69, survivorState: 70 } as const;

function frameOf(type: number, numbers: readonly number[], payload?: Uint8Array, trailer?: Uint8Array): Buffer {
  const bytes = Buffer.allocUnsafe(LENGTH_BYTES + HEAD_BYTES + (payload?.length ?? 0) + (trailer?.length ?? 0));
  bytes.writeUInt32BE(bytes.length - LENGTH_BYTES);
  bytes[LENGTH_BYTES] = type;
  for (let i = 0; i < 3; i++) bytes.writeDoubleLE(numbers[i] ?? 0, LENGTH_BYTES + 1 + 8 * i);
  if (payload !== undefined) bytes.set(payload, LENGTH_BYTES + HEAD_BYTES);
  if (trailer !== undefined) bytes.set(trailer, bytes.length - trailer.length);
  return bytes;
}

function markBytes(marks: readonly ExtentMark[]): Buffer {
  const bytes = Buffer.allocUnsafe(marks.length * MARK_BYTES);
  for (const [i, [extent, period]] of marks.entries()) {
    bytes.writeDoubleLE(extent, i * MARK_BYTES);
    bytes.writeDoubleLE(period, i * MARK_BYTES + 8);
  }
  return bytes;
}

/** It has the form of a mark. Extent 0 stands for none. */
const bookmarkBytes = (bookmark?: Bookmark): Buffer => markBytes([[bookmark?.extent ?? 0, bookmark?.period ?? 0]]);

/** The frame has its own copy of the message's data. */
export function encodeToCopy(message: ToCopy): Buffer {
  switch (message.type) {
    case 'hello':
      return frameOf(
        TO_COPY.hello,
        [message.term, WIRE_VERSION, HELLO_FLAGS],
        markBytes(message.recoversFrom === undefined ? [] : [[0, message.recoversFrom]]),
      );
    case 'marks':
      return frameOf(TO_COPY.marks, [], markBytes(message.marks));
    case 'write': {
      const { offset, length, period, data, checksums } = message;
      if (message.isPiece) return frameOf(TO_COPY.piece, [offset / length, period], data, checksums);
      if (checksums !== undefined) return frameOf(TO_COPY.checkedWrite, [offset, length, period], data, checksums);
      return frameOf(data === undefined ? TO_COPY.discard : TO_COPY.write, [offset, length, period], data);
    }
    case 'flush':
      return frameOf(
        TO_COPY.flush,
        [message.period, message.checkpoint, message.confirmed],
        message.bookmark && bookmarkBytes(message.bookmark),
      );
    case 'set-aside':
      return frameOf(TO_COPY.setAside, []);
    case 'digest':
    case 'read':
      return frameOf(TO_COPY[message.type], [message.piece]);
    default:
      return assertNever(message, 'message to a copy');
  }
}

export function encodeFromCopy(message: FromCopy): Buffer {
  switch (message.type) {
    case 'state':
      return frameOf(
        message.isSurvivor ? FROM_COPY.survivorState : FROM_COPY.state,
        [message.checkpoint, message.period, message.confirmed],
        bookmarkBytes(message.bookmark),
        markBytes(message.changed),
      );
    case 'flushed':
      return frameOf(FROM_COPY.flushed, [message.count]);
    case 'digest':
      return frameOf(FROM_COPY.digest, [message.piece, Number(message.isDamaged)], Buffer.from(message.hash, 'latin1'));
    case 'data':
      return frameOf(FROM_COPY.data, [message.piece], message.data);
    default:
      return assertNever(message, 'message from a copy');
  }
}

function check(isValid: boolean, what: string): void {
  if (!isValid) throw new TaskOrgError('invalid_input', `malformed replication message: ${what}`);
}

function whole(value: number, limit = Number.MAX_SAFE_INTEGER): number {
  check(Number.isInteger(value) && value >= 0 && value <= limit, 'a number is out of range');
  return value;
}

const pieceOf = (value: number): number => whole(value, MAX_VOLUME_BYTES / GEOMETRY.pieceBytes - 1);

function split(body: Uint8Array): { type: number; a: number; b: number; c: number; payload: Buffer } {
  check(body.length >= HEAD_BYTES, 'it is too short');
  const bytes = Buffer.from(body.buffer, body.byteOffset, body.length);
  const [a, b, c] = [whole(bytes.readDoubleLE(1)), whole(bytes.readDoubleLE(9)), whole(bytes.readDoubleLE(17))];
  return { type: bytes.readUInt8(0), a, b, c, payload: bytes.subarray(HEAD_BYTES) };
}

function marksIn(payload: Buffer): ExtentMark[] {
  check(payload.length % MARK_BYTES === 0, 'a stamp is cut short');
  return Array.from({ length: payload.length / MARK_BYTES }, (_, i) => [
    whole(payload.readDoubleLE(i * MARK_BYTES), MAX_EXTENTS - 1),
    whole(payload.readDoubleLE(i * MARK_BYTES + 8)),
  ]);
}

function bookmarkIn(payload: Buffer): Bookmark | undefined {
  const [[extent, period] = [0, 0]] = marksIn(payload.subarray(0, MARK_BYTES));
  return extent === 0 ? undefined : { extent, period };
}

/** Throws invalid_input. The message's data is a view of `body`. */
export function decodeToCopy(body: Uint8Array): ToCopy {
  const { type, a, b, c, payload } = split(body);
  switch (type) {
    case TO_COPY.hello:
      check(b === WIRE_VERSION, `version ${b}`);
      return { type: 'hello', term: a, recoversFrom: marksIn(payload)[0]?.[1] };
    case TO_COPY.marks:
      return { type: 'marks', marks: marksIn(payload) };
    case TO_COPY.write:
    case TO_COPY.checkedWrite:
    case TO_COPY.discard: {
      const isChecked = type === TO_COPY.checkedWrite;
      const data = type === TO_COPY.discard ? undefined : payload.subarray(0, b);
      const fits = payload.length === (isChecked ? withChecksums(b) : b) && b <= MAX_WRITE_BYTES;
      const isInside = b > 0 && a + b <= MAX_VOLUME_BYTES && a % BLOCK_BYTES === 0 && b % BLOCK_BYTES === 0;
      check(isInside && (data === undefined ? b <= GEOMETRY.extentBytes : fits), 'range');
      return {
        type: 'write',
        offset: a,
        length: b,
        period: c,
        data,
        ...(isChecked && { checksums: payload.subarray(b) }),
      };
    }
    case TO_COPY.piece: {
      const length = GEOMETRY.pieceBytes;
      check(payload.length === withChecksums(length), 'the length of a piece');
      const [data, checksums] = [payload.subarray(0, length), payload.subarray(length)];
      return { type: 'write', offset: pieceOf(a) * length, length, period: b, data, checksums, isPiece: true };
    }
    case TO_COPY.flush:
      return { type: 'flush', period: a, checkpoint: b, confirmed: c, bookmark: bookmarkIn(payload) };
    case TO_COPY.setAside:
      return { type: 'set-aside' };
    case TO_COPY.digest:
      return { type: 'digest', piece: pieceOf(a) };
    default:
      check(type === TO_COPY.read, `type ${type}`);
      return { type: 'read', piece: pieceOf(a) };
  }
}

/** Throws invalid_input. */
export function decodeFromCopy(body: Uint8Array): FromCopy {
  const { type, a, b, c, payload } = split(body);
  switch (type) {
    case FROM_COPY.state:
    case FROM_COPY.survivorState: {
      const [bookmark, changed] = [bookmarkIn(payload), marksIn(payload.subarray(MARK_BYTES))];
      const survival = type === FROM_COPY.survivorState && ({ isSurvivor: true } as const);
      return { type: 'state', checkpoint: a, period: b, confirmed: c, changed, bookmark, ...survival };
    }
    case FROM_COPY.flushed:
      return { type: 'flushed', count: a };
    case FROM_COPY.digest:
      check(payload.length <= MAX_HASH_BYTES, 'the hash is too long');
      return { type: 'digest', piece: pieceOf(a), isDamaged: b !== 0, hash: payload.toString('latin1') };
    default:
      check(type === FROM_COPY.data && payload.length === GEOMETRY.pieceBytes, `type ${type}`);
      return { type: 'data', piece: pieceOf(a), data: payload };
  }
}
