import { type BigIntStats, constants } from 'node:fs';
import { lstat, open, readdir, readlink } from 'node:fs/promises';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { bytesOfName, printableOf } from '#model/file-names.ts';
import { END_BYTES, paddingAfter } from '#model/tar.ts';
import type { Xattr } from '#ports/data-trees.ts';
import { type Packable, storedBytesOf, tarHeader } from './tar-header.ts';

// Streams files of a backup or of this machine's disk as a tar archive. Each entry is followed by its content, in pieces.

export type { Packable };

/** `nameOf` gives an entry's name in the archive; empty leaves it out. */
export function packFiles(items: AsyncIterable<Packable | Uint8Array>, nameOf: (path: string) => string): Readable {
  async function* blocks(): AsyncGenerator<Uint8Array> {
    let file: { readonly path: string; readonly sizeBytes: number; left: number } | undefined;
    const endOfFile = (): Uint8Array => {
      if (file?.left) throw new TaskOrgError('internal', `the content of ${file.path} does not match its size`);
      return paddingAfter(file?.sizeBytes ?? 0);
    };
    try {
      for await (const item of items) {
        if (item instanceof Uint8Array) {
          if (file === undefined) continue;
          file.left -= item.length;
          yield item;
          continue;
        }
        const padding = endOfFile();
        const path = nameOf(item.path);
        const sizeBytes = storedBytesOf(item);
        const link = item.hardLinkTo !== undefined && { hardLinkTo: nameOf(item.hardLinkTo) };
        file = path === '' ? undefined : { path, sizeBytes, left: sizeBytes };
        yield file === undefined ? padding : Buffer.concat([padding, tarHeader({ ...item, path, ...link })]);
      }
      yield Buffer.concat([endOfFile(), new Uint8Array(END_BYTES)]);
    } catch (error) {
      throw toTaskOrgError(error);
    }
  }
  // The source may fail before anybody reads. The reader then finds the error in the stream.
  const archive = Readable.from(blocks(), { objectMode: false }).on('error', () => {});
  // A generator that has not started would not close `items` if the archive is destroyed unread.
  archive.read(0);
  return archive;
}

const READ_BYTES = 1024 * 1024;
/** PATH_MAX. It limits the depth, and thereby the open descriptors. */
const MAX_PATH_LENGTH = 4096;
const NO_FOLLOW = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;

export interface ReadOptions {
  onSkipped?(path: string): void;
  /** With it, extended attributes and hard links are kept. It must not follow a link at `path`. */
  xattrsOf?(path: Buffer): readonly Xattr[];
  /** Returns the entry to send without content in place of a file, which is then not read. */
  placeholderFor?(file: Packable, stat: BigIntStats): Packable | undefined;
  /** Another user may replace directories by links meanwhile, so each is read through a descriptor. Only on Linux. */
  readonly isUntrusted?: boolean;
}

/** A file or directory of this machine and all below it, except pipes, sockets and devices. `name` is its name in the archive. */
export const readFiles = (path: string, name: string, options: ReadOptions = {}) =>
  readEntries(printableOf(path), printableOf(name), options, new Map());

/** `linked`: by device and inode, the first name of each file that has several. */
async function* readEntries(
  path: string,
  name: string,
  options: ReadOptions,
  linked: Map<string, string>,
): AsyncGenerator<Packable | Uint8Array> {
  const raw = bytesOfName(path);
  const stat = await lstat(raw).catch((cause: NodeJS.ErrnoException) => {
    throw new TaskOrgError(
      'invalid_input',
      `cannot read ${options.isUntrusted ? name : path}: ${cause.code === 'ENOENT' ? 'it is not there' : cause.message}`,
    );
  });
  const { mode, uid, gid, mtimeMs } = stat;
  const base = {
    path: name,
    mode,
    uid,
    gid,
    modifiedAt: mtimeMs,
    target: '',
    ...(options.xattrsOf && { xattrs: options.xattrsOf(raw) }),
  };
  if (stat.isSymbolicLink())
    yield { ...base, kind: 'link', sizeBytes: 0, target: printableOf(await readlink(raw, 'buffer')) };
  else if (stat.isDirectory()) {
    yield { ...base, kind: 'directory', sizeBytes: 0 };
    if (options.isUntrusted && name.length > MAX_PATH_LENGTH)
      throw new TaskOrgError('too_large', `a path is longer than ${MAX_PATH_LENGTH} bytes`);
    await using opened = options.isUntrusted ? await open(raw, NO_FOLLOW | constants.O_DIRECTORY) : undefined;
    const directory = opened ? `/proc/self/fd/${opened.fd}` : path;
    for (const child of (await readdir(bytesOfName(directory), 'buffer')).map(printableOf).sort())
      yield* readEntries(join(directory, child), `${name}/${child}`, options, linked);
  } else if (stat.isFile()) {
    const file = await open(raw, NO_FOLLOW);
    try {
      const opened = await file.stat({ bigint: true });
      if (!opened.isFile())
        throw new TaskOrgError('refused', `${name} was replaced while it was read`, { retryable: true });
      const { size: exactSize, dev, ino, nlink } = opened;
      const [size, hardLinkTo] = [Number(exactSize), linked.get(`${dev}:${ino}`)];
      if (hardLinkTo !== undefined) return yield { ...base, kind: 'file', sizeBytes: 0, hardLinkTo };
      if (options.xattrsOf && nlink > 1) linked.set(`${dev}:${ino}`, name);
      const entry: Packable = { ...base, kind: 'file', sizeBytes: size };
      const placeholder = options.placeholderFor?.(entry, opened);
      if (placeholder !== undefined) return yield placeholder;
      yield entry;
      for (let at = 0; at < size;) {
        const piece = new Uint8Array(Math.min(READ_BYTES, size - at));
        const { bytesRead } = await file.read(piece, 0, piece.length, at);
        if (bytesRead === 0)
          throw new TaskOrgError('refused', `${path} became shorter while it was read`, { retryable: true });
        yield piece.subarray(0, bytesRead);
        at += bytesRead;
      }
    } finally {
      await file.close();
    }
  } else options.onSkipped?.(path);
}
