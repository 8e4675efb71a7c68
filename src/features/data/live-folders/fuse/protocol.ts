import type { Writable } from 'node:stream';
import { MAX_DATA_BYTES, MAX_MESSAGE_BYTES, OP, type Request, struct } from '#adapters/host/fuse-messages.ts';
import { splitFrames } from '#model/framing.ts';

// What a mount and a file server send each other: the messages of FUSE 7.31, little endian. The names in backticks are those of the
// kernel's `fuse.h`. Only the mount knows the kernel's node ids, so each request comes with a `Context` that names its files.

export { MAX_DATA_BYTES, OP, struct };
export { parseRequest, type Request, reply } from '#adapters/host/fuse-messages.ts';

/** Names are Latin-1 strings, which preserves any bytes. */
export interface Place {
  readonly names: readonly string[];
  /** The file must have an identity that ends with this. */
  readonly identity: string;
}

export interface Context {
  readonly target: Place;
  /** The new directory of a rename, or the file that gets a link. */
  readonly other?: Place | undefined;
  /** An open file of the target, or the number that a newly opened one gets. */
  readonly handle?: number | undefined;
  /** The handle is read-only and from an earlier connection. */
  readonly mayReopen?: boolean | undefined;
  /** The writer has its answer already. */
  readonly isAnswered?: boolean | undefined;
}

/**
 * Offsets in an entry, which is how a server describes a file. It has the layout of `fuse_entry_out`, but the mount replaces what
 * precedes the attributes.
 */
export const ENTRY = {
  birth: 0,
  hasXattrs: 8,
  attributes: 40,
  inode: 40,
  size: 48,
  ctime: 80,
  ctimeNs: 96,
  mode: 100,
  uid: 108,
  gid: 112,
  bytes: 128,
} as const;
export const HEADER_BYTES = 16;
/** An entry and a `fuse_dirent` without its name. */
export const DIRENT_BYTES = ENTRY.bytes + 24;
export const padded = (bytes: number): number => Math.ceil(bytes / 8) * 8;

/** The offset after a directory's last entry, which saves the request for an empty rest. */
export const END_OFFSET = 2n ** 63n - 1n;

/** The error of a request that was not carried out, and may be sent to the next server. */
export const ERESTART = 85;

/** The inode, the time of birth and, as the last character, the type. */
export const identityOf = (entry: Buffer): string =>
  [
    entry.toString('latin1', ENTRY.inode, ENTRY.inode + 8),
    entry.toString('latin1', ENTRY.birth, ENTRY.birth + 8),
    String.fromCharCode(entry.readUInt32LE(ENTRY.mode) >> 12),
  ].join('');

export const namesAt = (body: Buffer, at: number): string[] => body.toString('latin1', at).split('\0');

/** Where the names begin in a request that has some after other fields. */
const NAMES_AT: Readonly<Record<number, number>> = {
  [OP.mknod]: 16,
  [OP.mkdir]: 8,
  [OP.rename]: 8,
  [OP.rename2]: 16,
  [OP.link]: 8,
  [OP.create]: 16,
  [OP.getxattr]: 8,
};
export const namesOf = ({ opcode, body }: Request): string[] => namesAt(body, NAMES_AT[opcode] ?? 0);

/** O_WRONLY, O_RDWR and O_TRUNC. */
export const opensForWriting = (flags: number): boolean => (flags & 0o1003) !== 0;

const READS: readonly number[] = [
  OP.lookup,
  OP.getattr,
  OP.readlink,
  OP.read,
  OP.statfs,
  OP.release,
  OP.getxattr,
  OP.listxattr,
  OP.opendir,
  OP.readdirplus,
];
export const isChange = ({ opcode, body }: Request): boolean =>
  opcode === OP.open ? opensForWriting(body.readUInt32LE(0)) : !READS.includes(opcode);

const INIT = {
  asyncRead: 1 << 0,
  atomicTruncate: 1 << 3,
  bigWrites: 1 << 5,
  dontMask: 1 << 6,
  autoInvalidateData: 1 << 12,
  readdirplus: 1 << 13,
  parallelDirectoryOperations: 1 << 18,
  maxPages: 1 << 22,
};
const INIT_POSIX_ACL = 1 << 20;
export const READAHEAD_BYTES = 4 * MAX_DATA_BYTES;

/** Encodes a `fuse_init_out` for up to 16 background requests. The limit of a read is in pages, whose size depends on the machine. */
export function initReply(pageBytes: number, hasAcls: boolean): Buffer {
  const flags = Object.values(INIT).reduce((all, flag) => all | flag, hasAcls ? INIT_POSIX_ACL : 0);
  return struct(64, 7, 31, READAHEAD_BYTES, flags, 16 | (12 << 16), MAX_DATA_BYTES, 1, MAX_DATA_BYTES / pageBytes);
}

/** Two paths of the greatest length, with every byte escaped. */
const MAX_CONTEXT_BYTES = 64 * 1024;

/** Between processes and machines, each message is a frame. */
export async function* messagesOf(source: AsyncIterable<Uint8Array>): AsyncGenerator<Buffer, undefined> {
  const limits = { prefixBytes: 0, maxBodyBytes: MAX_MESSAGE_BYTES + MAX_CONTEXT_BYTES };
  for await (const { body } of splitFrames(source, limits))
    yield Buffer.from(body.buffer, body.byteOffset, body.length);
}

/**
 * Returns a function that takes a stream's bytes. A message is valid only during `onMessage`, because a new buffer for each would
 * cost more than the transfer. Throws a RangeError for a message that is too long.
 */
export function messageReader(onMessage: (message: Buffer) => void): (bytes: Uint8Array) => void {
  const header = Buffer.alloc(4);
  const body = Buffer.allocUnsafeSlow(MAX_MESSAGE_BYTES);
  let isInBody = false;
  let filled = 0;
  return (bytes) => {
    for (let at = 0; at < bytes.length;) {
      const length = isInBody ? header.readUInt32BE() : header.length;
      const part = bytes.subarray(at, at + length - filled);
      (isInBody ? body : header).set(part, filled);
      at += part.length;
      filled += part.length;
      if (filled < length) return;
      filled = 0;
      isInBody = !isInBody;
      if (!isInBody) onMessage(body.subarray(0, length));
    }
  };
}

/** Writes one frame without copying its parts. */
export function sendMessage(to: Writable, ...parts: readonly Uint8Array[]): void {
  const header = Buffer.allocUnsafe(4);
  header.writeUInt32BE(parts.reduce((sum, { length }) => sum + length, 0));
  to.cork();
  for (const part of [header, ...parts]) to.write(part);
  to.uncork();
}

/** The kernel's message begins with its length, so the context can follow it. */
export const sendRequest = (to: Writable, message: Buffer, context: Context): void =>
  sendMessage(to, message, Buffer.from(JSON.stringify(context)));

export function splitRequest(frame: Buffer): { readonly message: Buffer; readonly context: Context } {
  const length = frame.readUInt32LE(0);
  return { message: frame.subarray(0, length), context: JSON.parse(frame.toString('utf8', length)) };
}

export const sendJson = (to: Writable, value: object): void => sendMessage(to, Buffer.from(JSON.stringify(value)));
