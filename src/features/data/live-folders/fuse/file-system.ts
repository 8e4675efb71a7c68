import * as fs from 'node:fs';
import { constants } from 'node:os';
import type { ServerConfig } from '../model.ts';
import { closing, expectName, failure, pathOf } from './nodes.ts';
import {
  type Context,
  ERESTART,
  HEADER_BYTES,
  isChange,
  MAX_DATA_BYTES,
  namesAt,
  namesOf,
  OP,
  opensForWriting,
  type Place,
  type Request,
  struct,
} from './protocol.ts';
import { AT_FDCWD, entryOf, libc, listEntries, procPath, statEntry } from './system-calls.ts';
import { typeOf, Volume } from './volume.ts';

// Carries out FUSE requests on a directory of a volume, one at a time. The kernel of the folder's machine has checked the permissions.

const { O_APPEND, O_CREAT, O_DIRECTORY, O_EXCL, O_RDWR, O_SYNC, O_TRUNC, O_WRONLY } = fs.constants;
const { S_IFDIR, S_IFIFO, S_IFLNK, S_IFMT, S_IFREG, S_IFSOCK } = fs.constants;
/** Only these flags are passed on. They have the same values on every architecture. */
const OPEN_FLAGS = O_WRONLY | O_RDWR | O_APPEND | O_TRUNC | O_SYNC;
/** Bits of `fuse_setattr_in.valid`. */
const SET = { mode: 1, uid: 2, gid: 4, size: 8, atime: 16, mtime: 32, atimeNow: 128, mtimeNow: 256 };
const UTIME_NOW = 0x3fff_ffffn;
const UTIME_OMIT = 0x3fff_fffen;
const S_ISGID = 0o2000;
const AT_SYMLINK_FOLLOW = 0x400;
const RENAME_NOREPLACE_EXCHANGE = 3;
const WRITE_KILL_SUIDGID = 4;
const SYNC_FILE_RANGE_WRITE = 2;
/** Writeback starts after this many bytes, so that `close` has little left to wait for. */
const WRITEBACK_BYTES = 8 * MAX_DATA_BYTES;
const MAX_XATTR_BYTES = 64 * 1024;

interface OpenFile {
  readonly fd: number;
  isChanged: boolean;
  unsyncedBytes: number;
  /** A write has failed after its writer was answered. */
  error?: unknown;
}

type Handler = ((request: Request, context: Context) => Buffer[]) | ((request: Request, context: Context) => void);
const syncDirectory = (fd: number): void => closing(fs.openSync(pathOf(fd), O_DIRECTORY), fs.fsyncSync);

export class FileSystem {
  readonly rootIdentity: string;
  readonly #config: ServerConfig;
  readonly #volume: Volume;
  readonly #files = new Map<number | undefined, OpenFile>();
  readonly #readBuffer = Buffer.allocUnsafeSlow(MAX_DATA_BYTES);

  /** Throws unless the configured path is a directory. */
  constructor(config: ServerConfig) {
    this.#config = config;
    this.#volume = new Volume(config);
    this.rootIdentity = this.#volume.rootIdentity;
  }

  /** Returns the parts of the reply, which are valid until the next call. */
  answer(request: Request, context: Context): [header: Buffer, ...body: Buffer[]] {
    try {
      const handler = this.#handlers[request.opcode];
      if (handler === undefined) throw failure('ENOSYS');
      if (this.#config.isReadOnly && request.opcode !== OP.fsync && isChange(request)) throw failure('EROFS');
      const body = handler(request, context) ?? [];
      const bytes = body.reduce((sum, { length }) => sum + length, HEADER_BYTES);
      return [struct(HEADER_BYTES, bytes, 0, request.unique), ...body];
    } catch (error) {
      const { code } = error as { code: keyof typeof constants.errno | 'ERESTART' };
      const errno = code === 'ERESTART' ? ERESTART : (constants.errno[code] ?? constants.errno.EIO);
      return [struct(HEADER_BYTES, HEADER_BYTES, -errno, request.unique)];
    }
  }

  close(): void {
    for (const { fd } of this.#files.values()) fs.closeSync(fd);
    this.#files.clear();
  }

  /** Prefers an open file, which stays valid after a rename or a deletion. */
  #withTarget<T>({ target, handle }: Context, work: (fd: number) => T): T {
    const file = this.#files.get(handle);
    return file === undefined ? this.#volume.with(target, work) : work(file.fd);
  }

  #changeTarget<T>(context: Context, work: (fd: number) => T): T {
    return this.#withTarget(context, (fd) => {
      this.#volume.expectChangeable(context.target.names, fd);
      return work(fd);
    });
  }

  /** Changes a name in a directory, durably. */
  #changeName<T>(parent: Place, name: string, work: (directory: number) => T): T {
    return this.#volume.with(parent, (directory) => {
      this.#volume.expectNameChangeable(parent, directory, expectName(name));
      const result = work(directory);
      syncDirectory(directory);
      return result;
    });
  }

  #ownerIn(directory: number, { uid, gid }: Request): [uid: number, gid: number] {
    if (process.getuid?.() !== 0) return [-1, -1];
    const parent = fs.fstatSync(directory);
    if (this.#config.hasRealOwners) return [uid, parent.mode & S_ISGID ? parent.gid : gid];
    const owner = this.#config.user ?? parent;
    return [owner.uid, owner.gid];
  }

  #make(request: Request, parent: Place, create: (directory: number, name: string) => unknown): Buffer[] {
    const [name = ''] = namesOf(request);
    return this.#changeName(parent, name, (directory) => {
      create(directory, name);
      fs.lchownSync(pathOf(directory, name), ...this.#ownerIn(directory, request));
      const entry = entryOf(directory, name);
      this.#volume.noteCreated(entry);
      return [entry];
    });
  }

  #open({ target, handle }: Context, flags: number): OpenFile {
    return this.#volume.with(target, (fd) => {
      if (typeOf(statEntry(fd)) !== S_IFREG) throw failure('EACCES');
      if (opensForWriting(flags)) this.#volume.expectChangeable(target.names, fd);
      return this.#register(handle, fs.openSync(pathOf(fd), flags & OPEN_FLAGS), (flags & O_TRUNC) !== 0);
    });
  }

  #register(handle: number | undefined, fd: number, isChanged: boolean): OpenFile {
    const file = { fd, isChanged, unsyncedBytes: 0 };
    this.#files.set(handle, file);
    return file;
  }

  /** A file that an earlier server opened for writing may have lost writes, so it is never opened again. */
  #fileOf(context: Context): OpenFile {
    const file = this.#files.get(context.handle) ?? (context.mayReopen ? this.#open(context, 0) : undefined);
    if (file === undefined) throw failure('EIO');
    if (file.error !== undefined) throw file.error;
    return file;
  }

  /** File capabilities would raise the rights of a program in the container, and mapped owners have no use for other namespaces. */
  #showsXattr(name: string): boolean {
    return this.#config.hasRealOwners ? name !== 'security.capability' : name.startsWith('user.');
  }

  #setattr({ body }: Request, context: Context): Buffer[] {
    const has = (bits: number): boolean => (body.readUInt32LE(0) & bits) !== 0;
    const timeOf = (bit: number, nowBit: number, seconds: number, nanoseconds: number): bigint[] => [
      body.readBigInt64LE(seconds),
      has(nowBit) ? UTIME_NOW : has(bit) ? BigInt(body.readUInt32LE(nanoseconds)) : UTIME_OMIT,
    ];
    const { hasRealOwners } = this.#config;
    return this.#changeTarget(context, (fd) => {
      const path = procPath(fd);
      const type = typeOf(statEntry(fd));
      if (has(SET.uid | SET.gid) && hasRealOwners)
        fs.chownSync(path, has(SET.uid) ? body.readUInt32LE(76) : -1, has(SET.gid) ? body.readUInt32LE(80) : -1);
      if (has(SET.mode) && type !== S_IFLNK && (hasRealOwners || context.target.names.length > 0))
        fs.chmodSync(path, body.readUInt32LE(68) & (hasRealOwners ? 0o7777 : type === S_IFDIR ? 0o3777 : 0o777));
      if (has(SET.size) && type === S_IFREG)
        closing(fs.openSync(path, O_WRONLY), (file) => {
          fs.ftruncateSync(file, offsetAt(body, 16));
          fs.fsyncSync(file);
        });
      if (has(SET.atime | SET.mtime)) {
        const times = [...timeOf(SET.atime, SET.atimeNow, 32, 56), ...timeOf(SET.mtime, SET.mtimeNow, 40, 60)];
        libc.utimensat(AT_FDCWD, path, struct(32, ...times), 0);
      }
      return [entryOf(fd)];
    });
  }

  /** Replies with the entries that are now at the new name and, after an exchange, at the old one. */
  #rename(request: Request, { target, other = target }: Context, flags: number): Buffer[] {
    const [from = '', to = ''] = namesOf(request);
    if (flags & ~RENAME_NOREPLACE_EXCHANGE) throw failure('EINVAL');
    return this.#volume.with(target, (source) => {
      this.#volume.expectNameRemovable(target, source, expectName(from));
      return this.#changeName(other, to, (directory) => {
        const entries = [statEntry(source, from), ...(flags & 2 ? [statEntry(directory, to)] : [])];
        if (flags === 0) fs.renameSync(pathOf(source, from), pathOf(directory, to));
        else libc.renameat2(source, from, directory, to, flags);
        return entries;
      });
    });
  }

  #create(request: Request, { target, handle }: Context): Buffer[] {
    const { body } = request;
    const [name = ''] = namesOf(request);
    const flags = body.readUInt32LE(0);
    return this.#volume.with(target, (directory) => {
      // The application was quicker. The kernel then looks the name up again, and opens that file.
      if (!(flags & O_EXCL) && fs.lstatSync(pathOf(directory, name), { throwIfNoEntry: false }))
        throw failure('ESTALE');
      this.#volume.expectNameChangeable(target, directory, name);
      const mode = withUmask(body.readUInt32LE(4) & 0o777, body.readUInt32LE(8));
      const fd = fs.openSync(pathOf(directory, name), (flags & OPEN_FLAGS) | O_CREAT | O_EXCL, mode);
      try {
        fs.fchownSync(fd, ...this.#ownerIn(directory, request));
        const entry = entryOf(fd);
        this.#volume.noteCreated(entry);
        this.#register(handle, fd, true);
        return [entry];
      } catch (error) {
        fs.closeSync(fd);
        throw error;
      }
    });
  }

  #write({ body }: Request, context: Context): Buffer[] {
    const file = this.#fileOf(context);
    const length = body.readUInt32LE(16);
    file.isChanged = true;
    try {
      if (body.readUInt32LE(20) & WRITE_KILL_SUIDGID) dropSetId(file.fd);
      for (let done = 0; done < length;)
        done += fs.writeSync(file.fd, body, 40 + done, length - done, offsetAt(body, 8) + done);
    } catch (error) {
      if (context.isAnswered) file.error = error;
      throw error;
    }
    file.unsyncedBytes += length;
    if (file.unsyncedBytes >= WRITEBACK_BYTES) {
      libc.syncFileRange(file.fd, 0, 0, SYNC_FILE_RANGE_WRITE);
      file.unsyncedBytes = 0;
    }
    return [struct(8, length)];
  }

  #sync(context: Context): void {
    const file = this.#fileOf(context);
    fs.fsyncSync(file.fd);
    file.isChanged = false;
  }

  readonly #handlers: Record<number, Handler> = {
    [OP.getattr]: (_, context) => [this.#withTarget(context, entryOf)],
    [OP.lookup]: (request, { target }) => [
      this.#volume.with(target, (fd) => entryOf(fd, expectName(namesOf(request)[0] ?? ''))),
    ],
    [OP.setattr]: (request, context) => this.#setattr(request, context),
    [OP.readlink]: (_, { target }) => {
      const text = Buffer.allocUnsafe(4095);
      const length = this.#volume.with(target, (fd) => libc.readlinkat(fd, '', text, text.length));
      return [text.subarray(0, length)];
    },
    [OP.symlink]: (request, { target }) =>
      this.#make(request, target, (directory, name) =>
        fs.symlinkSync(Buffer.from(namesOf(request)[1] ?? '', 'latin1'), pathOf(directory, name)),
      ),
    [OP.mkdir]: (request, { target }) => {
      const mode = withUmask(request.body.readUInt32LE(0) & 0o1777, request.body.readUInt32LE(4));
      return this.#make(request, target, (directory, name) => fs.mkdirSync(pathOf(directory, name), mode));
    },
    [OP.mknod]: (request, { target }) => {
      const mode = withUmask(request.body.readUInt32LE(0) & (S_IFMT | 0o777), request.body.readUInt32LE(8));
      if (![S_IFREG, S_IFIFO, S_IFSOCK].includes(mode & S_IFMT)) throw failure('EPERM');
      return this.#make(request, target, (directory, name) => libc.mknodat(directory, name, mode, 0));
    },
    [OP.link]: (request, { target, other = target }) => {
      const [name = ''] = namesOf(request);
      return this.#changeTarget({ target: other }, (fd) => {
        this.#changeName(target, name, (to) => libc.linkat(AT_FDCWD, procPath(fd), to, name, AT_SYMLINK_FOLLOW));
        return [entryOf(fd)];
      });
    },
    [OP.unlink]: (request, { target }) => {
      const [name = ''] = namesOf(request);
      this.#volume.with(target, (directory) => {
        this.#volume.expectNameRemovable(target, directory, expectName(name));
        fs.unlinkSync(pathOf(directory, name));
        syncDirectory(directory);
      });
    },
    [OP.rmdir]: (request, { target }) => {
      const [name = ''] = namesOf(request);
      this.#changeName(target, name, (directory) => fs.rmdirSync(pathOf(directory, name)));
    },
    [OP.rename]: (request, context) => this.#rename(request, context, 0),
    [OP.rename2]: (request, context) => this.#rename(request, context, request.body.readUInt32LE(8)),
    [OP.create]: (request, context) => this.#create(request, context),
    [OP.open]: ({ body }, context) => [entryOf(this.#open(context, body.readUInt32LE(0)).fd)],
    [OP.read]: ({ body }, context) => {
      const length = Math.min(body.readUInt32LE(16), MAX_DATA_BYTES);
      const bytes = fs.readSync(this.#fileOf(context).fd, this.#readBuffer, 0, length, offsetAt(body, 8));
      return [this.#readBuffer.subarray(0, bytes)];
    },
    [OP.write]: (request, context) => this.#write(request, context),
    [OP.fallocate]: ({ body }, context) => {
      const file = this.#fileOf(context);
      file.isChanged = true;
      libc.fallocate(file.fd, body.readUInt32LE(24), body.readBigInt64LE(8), body.readBigInt64LE(16));
    },
    [OP.fsync]: (_, context) => this.#sync(context),
    // The kernel sends flush for every close(). The file is synced, since few programs call fsync before deleting their own copy.
    [OP.flush]: (_, context) => this.#sync(context),
    [OP.release]: (_, { handle }) => {
      const file = this.#files.get(handle);
      this.#files.delete(handle);
      // A memory mapping can be written after its file was closed.
      if (file !== undefined) closing(file.fd, (fd) => file.isChanged && fs.fsyncSync(fd));
    },
    [OP.opendir]: (_, { target }) => [this.#volume.with(target, entryOf)],
    [OP.readdirplus]: ({ body }, { target }) => [
      closing(
        this.#volume.with(target, (fd) => fs.openSync(pathOf(fd), O_DIRECTORY)),
        (fd) => listEntries(fd, body.readBigInt64LE(8), Math.min(body.readUInt32LE(16), MAX_DATA_BYTES)),
      ),
    ],
    [OP.statfs]: () =>
      this.#volume.with({ names: [], identity: '' }, (fd) => {
        const { blocks, bfree, bavail, files, ffree, bsize } = fs.statfsSync(pathOf(fd), { bigint: true });
        return [struct(80, blocks, bfree, bavail, files, ffree, Number(bsize), 255, Number(bsize))];
      }),
    [OP.getxattr]: (request, context) => {
      const [name = ''] = namesOf(request);
      if (!this.#showsXattr(name)) throw failure('ENODATA');
      const value = Buffer.allocUnsafe(MAX_XATTR_BYTES);
      const length = this.#withTarget(context, (fd) => libc.getxattr(procPath(fd), name, value, value.length));
      return xattrReply(request, value.subarray(0, length));
    },
    [OP.listxattr]: (request, context) => {
      const list = Buffer.allocUnsafe(MAX_XATTR_BYTES);
      const length = this.#withTarget(context, (fd) => libc.listxattr(procPath(fd), list, list.length));
      const shown = namesAt(list.subarray(0, length), 0).filter(
        (name) => name !== '' && this.#showsXattr(name) && (request.uid === 0 || !name.startsWith('trusted.')),
      );
      return xattrReply(request, Buffer.from(shown.map((name) => `${name}\0`).join(''), 'latin1'));
    },
    [OP.setxattr]: ({ body }, context) => {
      const name = body.toString('latin1', 8, body.indexOf(0, 8));
      const value = body.subarray(8 + name.length + 1);
      if (!this.#showsXattr(name)) throw failure('ENOTSUP');
      this.#changeTarget(context, (fd) => libc.setxattr(procPath(fd), name, value, value.length, body.readInt32LE(4)));
    },
    [OP.removexattr]: (request, context) => {
      const [name = ''] = namesOf(request);
      if (!this.#showsXattr(name)) throw failure('ENODATA');
      this.#changeTarget(context, (fd) => libc.removexattr(procPath(fd), name));
    },
  };
}

/** Node would take an offset that is too large for "the present position". */
function offsetAt(body: Buffer, at: number): number {
  const offset = Number(body.readBigUInt64LE(at));
  if (!Number.isSafeInteger(offset + MAX_DATA_BYTES)) throw failure('EFBIG');
  return offset;
}

/** The volume's file system applies the writer's umask, unless the directory has a default ACL. */
function withUmask(mode: number, umask: number): number {
  process.umask(umask & 0o777);
  return mode;
}

/** The server's own writes would keep these bits, since it is root. */
function dropSetId(fd: number): void {
  const { mode } = fs.fstatSync(fd);
  if (mode & 0o6000) fs.fchmodSync(fd, mode & 0o1777);
}

/** A request with a size of 0 asks for the length. */
function xattrReply({ body }: Request, data: Buffer): Buffer[] {
  const size = body.readUInt32LE(0);
  if (size > 0 && data.length > size) throw failure('ERANGE');
  return [size === 0 ? struct(8, data.length) : data];
}
