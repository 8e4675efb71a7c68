import { constants } from 'node:fs';
import { constants as os } from 'node:os';
import type { Folder } from '../model.ts';
import { type Node, NodeTable } from './node-table.ts';
import { type Context, DIRENT_BYTES, ENTRY, HEADER_BYTES, OP, type Request, reply, struct } from './protocol.ts';
import * as fuse from './protocol.ts';

// Translates between the kernel's node ids and handles and a server's paths, and decides what the kernel may cache. It does no I/O.

const { EIO, ENODATA, ENOSYS, ENOTCONN, ESTALE } = os.errno;
const { O_APPEND, O_DSYNC, O_TRUNC, O_WRONLY, S_IFDIR, S_IFMT } = constants;
/**
 * How long the kernel may keep names and attributes. A program that walks a tree needs no request for what it has just listed. Otherwise
 * a file's attributes last for one system call, or a little longer while it is being read.
 */
const CACHE_MS = { listed: 1000, directory: 1000, reading: 100, file: 10 };
/** How long the root's attributes and `statfs` are answered without connecting, so that `df` and `ls -l` of the parent wake no folder. */
const IDLE_CACHE_MS = { root: 300_000, statfs: 3_600_000 };
/** A file's first bytes are written before the writer is answered, because a shell does not check `close`. */
const SYNCHRONOUS_BYTES = 256 * 1024;
const FOPEN_DIRECT_IO = 1;
const GETATTR_FH = 1;
const WRITE_CACHE = 1;
const NOTIFY_INVAL_INODE = 2;
const NOTIFY_PRUNE = 9;
const PRUNE_BATCH = 8192;

const ON_HANDLES: readonly number[] = [OP.read, OP.write, OP.fallocate, OP.fsync, OP.flush, OP.release];
const WITH_ENTRY: readonly number[] = [OP.lookup, OP.symlink, OP.mknod, OP.mkdir, OP.link, OP.create];
const WITH_OTHER: readonly number[] = [OP.rename, OP.rename2, OP.link];
/** For any other request, the kernel has a fallback or an error of its own. */
const SERVED = new Set([...ON_HANDLES, ...WITH_ENTRY, ...WITH_OTHER])
  .union(new Set([OP.getattr, OP.setattr, OP.readlink, OP.unlink, OP.rmdir, OP.open, OP.opendir, OP.readdirplus]))
  .union(new Set([OP.statfs, OP.getxattr, OP.listxattr, OP.setxattr, OP.removexattr]));

interface Handle {
  readonly node: Node;
  readonly flags: number;
  readonly epoch: number;
  /** The server of the present connection has the file open. */
  isServed: boolean;
  /** Counts changes, and those of them that are known to be on the volume's disk. */
  changes: number;
  syncedChanges: number;
  writtenBytes: number;
  /** Writes may have been lost. Every further write, and close, fails with this error. */
  errno: number;
}

interface Known {
  readonly body: Buffer;
  readonly at: number;
}

/** A request on its way to a server. */
export interface Outgoing {
  readonly context: Context;
  /** The reply that the kernel gets at once. */
  readonly early?: Buffer;
  /** Takes the server's reply, and returns the kernel's. */
  finish(answer: Buffer): Buffer;
}

const validity = (ms: number): [seconds: bigint, nanoseconds: number] => [
  BigInt(Math.floor(ms / 1000)),
  (ms % 1000) * 1e6,
];
const isDirectory = (entry: Buffer): boolean => (entry.readUInt32LE(ENTRY.mode) & S_IFMT) === S_IFDIR;
/** Every change moves the ctime. The size covers changes within one tick of the clock. */
const stampOf = (entry: Buffer): number =>
  ((entry.readInt32LE(ENTRY.ctime) ^ entry.readInt32LE(ENTRY.ctimeNs)) + entry.readInt32LE(ENTRY.size)) | 0;

/** The reply for a file without extended attributes, if the request asks for them. */
function withoutXattrs({ opcode, unique, body }: Request): Buffer | undefined {
  if (opcode === OP.getxattr) return reply(unique, ENODATA);
  return opcode === OP.listxattr ? reply(unique, 0, struct(body.readUInt32LE(0) === 0 ? 8 : 0)) : undefined;
}

export class Translator {
  readonly #folder: Pick<Folder, 'access' | 'volume'>;
  readonly #notify: (message: Buffer) => void;
  readonly #nodes = new NodeTable();
  readonly #handles = new Map<number, Handle>();
  #lastHandle = 0;
  #lastRoot: Known;
  #rootHasXattrs = false;
  #lastStatfs: Known | undefined;

  constructor(folder: Pick<Folder, 'access' | 'volume'>, notify: (message: Buffer) => void) {
    const { uid, gid, mode } = folder.access;
    const now = BigInt(Math.floor(Date.now() / 1000));
    this.#folder = folder;
    this.#notify = notify;
    this.#lastRoot = {
      body: struct(88, 1n, 0n, 0n, now, now, now, 0, 0, 0, S_IFDIR | mode, 1, uid, gid),
      at: -Infinity,
    };
  }

  hasOpenFiles(): boolean {
    return this.#handles.values().some(({ isServed }) => isServed);
  }

  onConnected(rootIdentity: string): void {
    this.#nodes.connect(rootIdentity);
  }

  onDisconnected(): void {
    for (const handle of this.#handles.values()) handle.isServed = false;
  }

  /** Asks the kernel to forget the nodes that nothing uses, which frees their memory here too. Linux before 6.18 ignores this. */
  prune(): void {
    const ids = this.#nodes.ids().slice(1);
    for (let at = 0; at < ids.length; at += PRUNE_BATCH) {
      const batch = BigUint64Array.from(ids.slice(at, at + PRUNE_BATCH), BigInt);
      this.#notify(reply(0n, -NOTIFY_PRUNE, struct(16, batch.length), new Uint8Array(batch.buffer)));
    }
  }

  forget({ opcode, nodeId, body }: Request): void {
    if (opcode === OP.forget) this.#nodes.forget(nodeId, body.readBigUInt64LE(0));
    else
      for (let at = 8; at < body.length; at += 16)
        this.#nodes.forget(body.readBigUInt64LE(at), body.readBigUInt64LE(at + 8));
  }

  /** The request was given up, and may or may not be carried out. */
  onAbandoned(request: Request): void {
    const handle = this.#handleOf(request);
    if (handle !== undefined && fuse.isChange(request)) handle.errno ||= EIO;
  }

  /** Returns the reply to a request that needs no server. */
  answerAlone(request: Request, isConnected: boolean): Buffer | undefined {
    const { opcode, unique, body } = request;
    if (opcode === OP.releasedir || (opcode === OP.readdirplus && body.readBigUInt64LE(8) === fuse.END_OFFSET))
      return reply(unique, 0);
    if (!SERVED.has(opcode)) return reply(unique, ENOSYS);
    const isPlain = performance.now() < (this.#nodes.get(request.nodeId)?.plainUntil ?? 0);
    // The kernel asks for file capabilities before writes.
    const isCapability = opcode === OP.getxattr && fuse.namesOf(request)[0] === 'security.capability';
    const plain = isPlain || isCapability ? withoutXattrs(request) : undefined;
    if (plain !== undefined) return plain;
    const known = opcode === OP.statfs ? this.#lastStatfs : this.#lastRoot;
    const knownMs = opcode === OP.statfs ? IDLE_CACHE_MS.statfs : IDLE_CACHE_MS.root;
    const isKnown = !isConnected && performance.now() - (known?.at ?? -Infinity) < knownMs;
    const cached =
      isKnown && (opcode === OP.statfs || opcode === OP.getattr || !this.#rootHasXattrs)
        ? this.fallbackFor(request)
        : undefined;
    if (cached !== undefined) return cached;
    const handle = this.#handleOf(request);
    if (handle === undefined) return undefined;
    if (opcode === OP.release) {
      if (handle.isServed) return undefined;
      this.#handles.delete(Number(body.readBigUInt64LE(0)));
      return reply(unique, 0);
    }
    if (handle.errno !== 0) return reply(unique, handle.errno);
    if (!handle.isServed && fuse.opensForWriting(handle.flags)) return reply(unique, EIO);
    if (opcode === OP.flush && handle.changes === handle.syncedChanges) return reply(unique, 0);
    return handle.isServed || this.#mayReopen(handle) ? undefined : reply(unique, EIO);
  }

  /**
   * Returns the reply to a request that should not wait for a connection. The root has attributes even without one, so that its parent
   * directory can be listed.
   */
  fallbackFor(request: Request): Buffer | undefined {
    const { opcode, unique, nodeId } = request;
    if (opcode === OP.statfs)
      return this.#lastStatfs ? reply(unique, 0, this.#lastStatfs.body) : reply(unique, ENOTCONN);
    if (this.#nodes.get(nodeId) !== this.#nodes.root) return undefined;
    return opcode === OP.getattr ? reply(unique, 0, struct(16), this.#lastRoot.body) : withoutXattrs(request);
  }

  /** Returns an error number if the request cannot be sent. `mayPipeline`: few bytes are under way. */
  prepare(request: Request, mayPipeline: boolean): Outgoing | number {
    const { opcode, body } = request;
    const node = request.nodeId === 0n ? this.#nodes.root : this.#nodes.get(request.nodeId);
    const other = WITH_OTHER.includes(opcode) ? this.#nodes.get(body.readBigUInt64LE(0)) : node;
    const target = this.#nodes.placeOf(node);
    const otherPlace = other === node ? target : this.#nodes.placeOf(other);
    if (node === undefined || other === undefined || target === undefined || otherPlace === undefined) return ESTALE;
    if (ON_HANDLES.includes(opcode)) return this.#prepareForHandle(request, target, mayPipeline);
    if (opcode === OP.readdirplus) {
      if (body.readBigUInt64LE(8) === 0n) node.listedIn = this.#nodes.epoch;
      // An offset means nothing in another file system, and names would be skipped.
      if (node.listedIn !== this.#nodes.epoch) return EIO;
    }
    const isOpening = opcode === OP.open || opcode === OP.create;
    const handle = isOpening ? ++this.#lastHandle : this.#openHandleOf(node);
    return {
      context: { target, handle, other: other === node ? undefined : otherPlace },
      finish: (answer) => (answer.readInt32LE(4) === 0 ? this.#finish(request, node, other, handle, answer) : answer),
    };
  }

  #handleOf({ opcode, body }: Request): Handle | undefined {
    return ON_HANDLES.includes(opcode) ? this.#handles.get(Number(body.readBigUInt64LE(0))) : undefined;
  }

  #openHandleOf(node: Node): number | undefined {
    for (const [id, handle] of this.#handles) if (handle.node === node && handle.isServed) return id;
    return undefined;
  }

  #mayReopen({ flags, epoch }: Handle): boolean {
    return !fuse.opensForWriting(flags) && epoch === this.#nodes.epoch;
  }

  #prepareForHandle(request: Request, target: fuse.Place, mayPipeline: boolean): Outgoing | number {
    const { opcode, unique, body } = request;
    const id = Number(body.readBigUInt64LE(0));
    const handle = this.#handles.get(id);
    if (handle === undefined || !(handle.isServed || this.#mayReopen(handle))) return EIO;
    handle.isServed = true;
    let early: Buffer | undefined;
    if (opcode === OP.release) {
      this.#handles.delete(id);
      early = reply(unique, 0);
    }
    if (opcode === OP.write || opcode === OP.fallocate) handle.changes++;
    if (opcode === OP.write) {
      const isSynchronous = handle.flags & O_DSYNC || body.readUInt32LE(20) & WRITE_CACHE;
      if (mayPipeline && !isSynchronous && handle.writtenBytes >= SYNCHRONOUS_BYTES)
        early = reply(unique, 0, struct(8, body.readUInt32LE(16)));
      handle.writtenBytes += body.readUInt32LE(16);
    }
    const { changes } = handle;
    const isSync = opcode === OP.flush || opcode === OP.fsync;
    return {
      context: { target, handle: id, mayReopen: this.#mayReopen(handle), isAnswered: early !== undefined },
      ...(early && { early }),
      finish: (answer) => {
        const errno = -answer.readInt32LE(4);
        if (early !== undefined || (isSync && changes > handle.syncedChanges)) handle.errno ||= errno;
        if (isSync && errno === 0) handle.syncedChanges = changes;
        return answer;
      },
    };
  }

  #finish(request: Request, node: Node, other: Node, handle: number | undefined, answer: Buffer): Buffer {
    const { opcode, unique, body } = request;
    const entry = answer.subarray(HEADER_BYTES);
    if (WITH_ENTRY.includes(opcode)) {
      const found = this.#nodes.see(node, fuse.namesOf(request)[0] ?? '', entry);
      if (opcode !== OP.lookup && opcode !== OP.link) found.creator = request.uid;
      this.#complete(found, entry, isDirectory(entry) ? CACHE_MS.directory : CACHE_MS.file);
      return opcode === OP.create ? reply(unique, 0, entry, this.#register(request, found, handle)) : answer;
    }
    switch (opcode) {
      case OP.getattr:
      case OP.setattr: {
        const isReading = opcode === OP.getattr && body.readUInt32LE(0) & GETATTR_FH;
        const ms = isDirectory(entry) ? CACHE_MS.directory : isReading ? CACHE_MS.reading : CACHE_MS.file;
        this.#complete(node, entry, ms);
        return reply(unique, 0, struct(16, ...validity(ms)), entry.subarray(ENTRY.attributes));
      }
      case OP.open:
      case OP.opendir:
        // The opener must not get a cached size or time.
        if (stampOf(entry) !== node.stamp) {
          node.plainUntil = 0;
          this.#notify(reply(0n, -NOTIFY_INVAL_INODE, struct(24, BigInt(node.id), -1n)));
        }
        if (node === this.#nodes.root) this.#complete(node, entry, 0);
        return reply(unique, 0, opcode === OP.open ? this.#register(request, node, handle) : struct(16));
      case OP.readdirplus:
        this.#completeListing(node, entry);
        return answer;
      case OP.rename:
      case OP.rename2: {
        const [from = '', to = ''] = fuse.namesOf(request);
        this.#nodes.move(other, to, entry);
        if (entry.length > ENTRY.bytes) this.#nodes.move(node, from, entry.subarray(ENTRY.bytes));
        return reply(unique, 0);
      }
      case OP.setxattr:
        node.plainUntil = 0;
        return answer;
      case OP.statfs:
        this.#lastStatfs = { body: Buffer.from(entry), at: performance.now() };
        return answer;
      default:
        return answer;
    }
  }

  #completeListing(directory: Node, listing: Buffer): void {
    for (let at = 0; at < listing.length;) {
      const entry = listing.subarray(at);
      const length = entry.readUInt32LE(ENTRY.bytes + 16);
      if (entry.readUInt32LE(ENTRY.mode) !== 0) {
        const name = entry.toString('latin1', DIRENT_BYTES, DIRENT_BYTES + length);
        this.#complete(this.#nodes.see(directory, name, entry), entry, CACHE_MS.listed);
      }
      at += DIRENT_BYTES + fuse.padded(length);
    }
  }

  /** Turns a server's entry into a `fuse_entry_out`. */
  #complete(node: Node, entry: Buffer, cacheMs: number): void {
    const { access, volume } = this.#folder;
    const isRoot = node === this.#nodes.root;
    if (isRoot) this.#rootHasXattrs = entry[ENTRY.hasXattrs] === 1;
    node.stamp = stampOf(entry);
    node.plainUntil = entry[ENTRY.hasXattrs] ? 0 : performance.now() + cacheMs;
    entry.fill(0, 0, ENTRY.attributes);
    entry.writeUIntLE(node.id, 0, 6);
    for (const at of [16, 24]) entry.writeUInt32LE(Math.floor(cacheMs / 1000), at);
    for (const at of [32, 36]) entry.writeUInt32LE((cacheMs % 1000) * 1e6, at);
    if (volume === undefined) {
      entry.writeUInt32LE(node.creator || access.uid, ENTRY.uid);
      entry.writeUInt32LE(access.gid, ENTRY.gid);
      if (isRoot) entry.writeUInt32LE(S_IFDIR | access.mode, ENTRY.mode);
    }
    if (isRoot) this.#lastRoot = { body: Buffer.from(entry.subarray(ENTRY.attributes)), at: performance.now() };
  }

  /** Encodes a `fuse_open_out`. The kernel drops the file's cached pages. A file that cannot be mapped, or grows at its end, gets none. */
  #register({ opcode, body }: Request, node: Node, id = 0): Buffer {
    const flags = body.readUInt32LE(0);
    const changes = opcode === OP.create || flags & O_TRUNC ? 1 : 0;
    const { epoch } = this.#nodes;
    this.#handles.set(id, { node, flags, epoch, isServed: true, changes, syncedChanges: 0, writtenBytes: 0, errno: 0 });
    return struct(16, BigInt(id), flags & (O_WRONLY | O_APPEND) ? FOPEN_DIRECT_IO : 0);
  }
}
