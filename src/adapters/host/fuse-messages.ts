/** The kernel's FUSE requests that replicated volumes and live folders answer. */
export const OP = {
  lookup: 1,
  forget: 2,
  getattr: 3,
  setattr: 4,
  readlink: 5,
  symlink: 6,
  mkdir: 9,
  unlink: 10,
  rmdir: 11,
  rename: 12,
  open: 14,
  read: 15,
  write: 16,
  statfs: 17,
  release: 18,
  fsync: 20,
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
  statx: 52,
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
