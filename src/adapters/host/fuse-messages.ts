/** The kernel's FUSE requests that replicated volumes, live folders and mounted snapshots answer. */
export const OP = {
  lookup: 1,
  forget: 2,
  getattr: 3,
  setattr: 4,
  readlink: 5,
  symlink: 6,
  mknod: 8,
  mkdir: 9,
  unlink: 10,
  rmdir: 11,
  rename: 12,
  link: 13,
  open: 14,
  read: 15,
  write: 16,
  statfs: 17,
  release: 18,
  fsync: 20,
  setxattr: 21,
  getxattr: 22,
  listxattr: 23,
  removexattr: 24,
  flush: 25,
  init: 26,
  opendir: 27,
  readdir: 28,
  releasedir: 29,
  create: 35,
  interrupt: 36,
  destroy: 38,
  batchForget: 42,
  fallocate: 43,
  readdirplus: 44,
  rename2: 45,
  lseek: 46,
} as const;

/** Encodes a structure, padded with zeros to `bytes`. A bigint field takes 64 bits, and a number takes 32. */
export function struct(bytes: number, ...fields: (number | bigint)[]): Buffer {
  const out = Buffer.alloc(bytes);
  let at = 0;
  for (const field of fields)
    at =
      typeof field === 'bigint'
        ? out.writeBigUInt64LE(BigInt.asUintN(64, field), at)
        : out.writeUInt32LE(field >>> 0, at);
  return out;
}

export const ROOT_ID = 1n;
export const MAX_DATA_BYTES = 1024 * 1024;
export const MAX_MESSAGE_BYTES = MAX_DATA_BYTES + 4096;

/** Decodes a `fuse_in_header`. */
export const parseRequest = (message: Buffer) => ({
  opcode: message.readUInt32LE(4),
  unique: message.readBigUInt64LE(8),
  nodeId: message.readBigUInt64LE(16),
  uid: message.readUInt32LE(24),
  gid: message.readUInt32LE(28),
  body: message.subarray(40),
});
export type Request = ReturnType<typeof parseRequest>;

/** The thread that made the system call. */
export const threadOf = (message: Buffer): number => message.readUInt32LE(32);

export const needsReply = ({ opcode }: Request): boolean => opcode !== OP.forget && opcode !== OP.batchForget;

/** Encodes a `fuse_out_header`, followed by the body. */
export const reply = (unique: bigint, errno: number, ...body: readonly Uint8Array[]): Buffer =>
  Buffer.concat([struct(16, 16 + body.reduce((sum, { length }) => sum + length, 0), -errno, unique), ...body]);
