import { constants as fs } from 'node:fs';
import { constants as os } from 'node:os';
import { MAX_DATA_BYTES, OP, type Request, struct } from '#adapters/host/fuse-messages.ts';
import { FileRanges } from '#storage/paths/file-ranges.ts';
import { type Inode, Inodes } from '#storage/paths/inodes.ts';
import { xattrsOf } from '#storage/paths/exact-entry.ts';
import type { SnapshotReader } from '#storage/paths/snapshot-reader.ts';
import { type Entry, piecesOf } from '#storage/snapshots/index-reader.ts';
import { isKeptXattr } from '#storage/snapshots/tree.ts';

// Answers the requests of FUSE 7.31 from a part of a snapshot. The names in backticks are those of the kernel's `fuse.h`.
// Nothing ever changes, so the kernel may cache every answer, and no state is kept for open files or known inodes.

/** The body of a reply, or an error number. */
export type Answer = readonly Uint8Array[] | number;
type Handler = (inode: Inode, body: Buffer) => Answer | Promise<Answer>;

const { EINVAL, ENODATA, ENOSYS, ENXIO, ERANGE } = os.errno;
/** FUSE_ASYNC_READ, FUSE_PARALLEL_DIROPS, FUSE_POSIX_ACL and FUSE_CACHE_SYMLINKS. */
const INIT_FLAGS = (1 << 0) | (1 << 18) | (1 << 20) | (1 << 23);
/** A `fuse_init_out` for up to 16 background requests. */
const INIT_REPLY = struct(64, 7, 31, MAX_DATA_BYTES, INIT_FLAGS, 16 | (12 << 16), 4096, 1);
/** A `fuse_statfs_out` with `bsize`, `namelen` and `frsize`. */
const STATFS_REPLY = Buffer.concat([struct(40), struct(40, 4096, 255, 4096)]);
const VALID_SECONDS = 2n ** 31n;
const BLOCK_BYTES = 512;
const DIRECTORY_BYTES = 4096;
const SEEK_DATA = 3;
/** The offsets 1 and 2 of a listing follow `.` and `..`. Later ones are this much more than a row's position. */
const DOTS = 2;
const TYPES: Partial<Record<Entry['kind'], number>> = {
  file: fs.S_IFREG,
  directory: fs.S_IFDIR,
  link: fs.S_IFLNK,
  fifo: fs.S_IFIFO,
};

const numberAt = (body: Buffer, at: number): number => Number(body.readBigInt64LE(at));
const nameAt = (body: Buffer, at: number): string => body.toString('latin1', at, body.indexOf(0, at));
const modeOf = ({ kind, mode }: Entry): number => (TYPES[kind] ?? 0) | mode;

/** Encodes a `fuse_attr`. A directory has one link, which tells programs that its subdirectories are not counted. */
function attributes({ number, links, entry }: Inode): Buffer {
  const { kind, uid, gid, mtime, mtimeNs: ns } = entry;
  const size = kind === 'link' ? entry.digestOrTarget.length : kind === 'directory' ? DIRECTORY_BYTES : entry.size;
  const blocks = Math.ceil((size - holeBytes(entry)) / BLOCK_BYTES);
  const wide = [number, size, blocks, mtime, mtime, mtime].map(BigInt);
  return struct(88, ...wide, ns, ns, ns, modeOf(entry), links, uid, gid);
}

/** Of a file's first row only, so that `stat` does not read the index of a huge file. */
function holeBytes(entry: Entry): number {
  let bytes = 0;
  for (const { chunk, length } of piecesOf(entry)) if (chunk === undefined) bytes += length;
  return bytes;
}

/** A backup of another overlay's layer has attributes that the overlay above this mount would obey. */
const visibleXattrs = ({ entry }: Inode) =>
  xattrsOf(entry).filter(({ name }) => isKeptXattr(name) && !name.startsWith('trusted.'));

/** A request with a size of 0 asks for the length. */
function xattrAnswer(value: Uint8Array, body: Buffer): Answer {
  const size = body.readUInt32LE(0);
  if (size === 0) return [struct(8, value.length)];
  return value.length > size ? ERANGE : [value];
}

/** Encodes a `fuse_dirent`. */
function directoryEntry(name: string, { number, entry }: Inode, next: number): Buffer {
  const bytes = 24 + Math.ceil(name.length / 8) * 8;
  const encoded = struct(bytes, BigInt(number), BigInt(next), name.length, modeOf(entry) >> 12);
  encoded.write(name, 24, 'latin1');
  return encoded;
}

async function* listing(inodes: Inodes, directory: Inode, offset: number): AsyncGenerator<Buffer, void, undefined> {
  if (offset < 1) yield directoryEntry('.', directory, 1);
  if (offset < DOTS) yield directoryEntry('..', await inodes.parentOf(directory), DOTS);
  for await (const [{ entry, position }, inode] of inodes.children(directory, offset - DOTS))
    yield directoryEntry(entry.name, inode, position + DOTS);
}

/** Returns the function that answers a request. That rejects if the snapshot cannot be read. */
export async function openFileSystem(
  reader: SnapshotReader,
  part: string,
): Promise<(request: Request) => Promise<Answer>> {
  const inodes = await Inodes.open(reader, part);
  const ranges = new FileRanges(reader, inodes);

  const handlers: Record<number, Handler> = {
    [OP.getattr]: (inode) => [struct(16, VALID_SECONDS), attributes(inode)],
    // With the inode 0, the kernel also remembers that a name does not exist.
    [OP.lookup]: async (directory, body) => {
      const inode = await inodes.lookUp(directory, nameAt(body, 0));
      const entry = struct(40, BigInt(inode?.number ?? 0), 0n, VALID_SECONDS, VALID_SECONDS);
      return [entry, inode ? attributes(inode) : struct(88)];
    },
    [OP.readlink]: ({ entry }) => (entry.kind === 'link' ? [entry.digestOrTarget] : EINVAL),
    [OP.read]: (file, body) => ranges.read(file, numberAt(body, 8), body.readUInt32LE(16)),
    [OP.readdir]: async (directory, body) => {
      const entries: Buffer[] = [];
      let freeBytes = body.readUInt32LE(16);
      for await (const entry of listing(inodes, directory, numberAt(body, 8))) {
        freeBytes -= entry.length;
        if (freeBytes < 0) break;
        entries.push(entry);
      }
      return [Buffer.concat(entries)];
    },
    // The overlay asks for holes, and leaves them out when it copies a file for a write.
    [OP.lseek]: async (file, body) => {
      const [start, wantsData] = [numberAt(body, 8), body.readUInt32LE(16) === SEEK_DATA];
      if (start < 0 || start >= file.entry.size) return ENXIO;
      for await (const { chunk, offset } of inodes.pieces(file, start))
        if ((chunk !== undefined) === wantsData) return [struct(8, BigInt(Math.max(start, offset)))];
      return wantsData ? ENXIO : [struct(8, BigInt(file.entry.size))];
    },
    [OP.getxattr]: (inode, body) => {
      const found = visibleXattrs(inode).find(({ name }) => name === nameAt(body, 8));
      return found ? xattrAnswer(found.value, body) : ENODATA;
    },
    [OP.listxattr]: (inode, body) => {
      const names = visibleXattrs(inode).map(({ name }) => `${name}\0`);
      return xattrAnswer(Buffer.from(names.join(''), 'latin1'), body);
    },
  };

  return async ({ opcode, nodeId, body }) => {
    if (opcode === OP.init) return [INIT_REPLY];
    if (opcode === OP.statfs) return [STATFS_REPLY];
    // After ENOSYS for `open` and `opendir`, the kernel opens by itself and keeps its caches.
    const handler = handlers[opcode];
    return handler === undefined ? ENOSYS : await handler(await inodes.get(Number(nodeId)), body);
  };
}
