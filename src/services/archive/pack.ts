import { constants } from 'node:fs';
import { lstat, open, readdir, readlink } from 'node:fs/promises';
import { join } from 'node:path';
import { Readable } from 'node:stream';
import { pack as tarPack } from 'tar-stream';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import type { TreeEntry } from '../../ports/data-trees.ts';

// Files as a tar stream: out of a backup, or off this machine's disk. Nothing is held but the piece that is on its way.

/** What a tar needs of an entry; its content follows it in pieces. */
export type Packable = Pick<
  TreeEntry,
  'path' | 'kind' | 'sizeBytes' | 'mode' | 'modifiedAt' | 'uid' | 'gid' | 'target'
>;

const TYPES = { file: 'file', directory: 'directory', link: 'symlink', other: 'fifo' } as const;

type EntrySink = ReturnType<ReturnType<typeof tarPack>['entry']>;

/** Also resolves when the entry is closed, after which no other event comes. */
function until(entry: EntrySink, event: 'drain' | 'close'): Promise<void> {
  return new Promise((resolve) => {
    if (entry.destroyed) return resolve();
    const done = (): void => {
      entry.off(event, done).off('close', done);
      resolve();
    };
    entry.on(event, done).on('close', done);
  });
}

/** `nameOf`: under which name an entry goes in; empty leaves it out. */
export function packFiles(items: AsyncIterable<Packable | Uint8Array>, nameOf: (path: string) => string): Readable {
  const pack = tarPack({});
  const work = async (): Promise<void> => {
    let file: EntrySink | undefined;
    const end = async (): Promise<void> => {
      const ending = file;
      file = undefined;
      if (ending === undefined) return;
      ending.end(undefined);
      await until(ending, 'close');
    };
    for await (const item of items) {
      // The reader has left, or an entry failed. Leaving the loop closes the source.
      if (pack.destroying) return;
      if (item instanceof Uint8Array) {
        if (file !== undefined && !file.write(item)) await until(file, 'drain');
        continue;
      }
      await end();
      const name = nameOf(item.path);
      if (name === '') continue;
      const { mode, uid, gid, target, kind } = item;
      const size = kind === 'file' ? item.sizeBytes : 0;
      const mtime = new Date(item.modifiedAt);
      const entry = pack.entry({
        name,
        mode: mode & 0o7777,
        uid,
        gid,
        mtime,
        size,
        type: TYPES[kind],
        linkname: target,
      });
      // An entry and its archive fail together, and the archive reports it.
      entry.on('error', () => {});
      if (kind === 'file') file = entry;
    }
    await end();
    pack.finalize();
  };
  work().catch((error: unknown) => pack.destroy(toTaskOrgError(error)));
  const archive = Readable.from(pack as AsyncIterable<Uint8Array>, { objectMode: false });
  // The source may fail before anybody reads; whoever does finds the error in the stream.
  return archive.on('error', () => {}).once('close', () => pack.destroy());
}

const READ_BYTES = 1024 * 1024;

/** A file or directory of this machine, and all below it. `name`: what it is called in the archive. */
export async function* readFiles(path: string, name: string): AsyncGenerator<Packable | Uint8Array> {
  const stat = await lstat(path).catch((cause: NodeJS.ErrnoException) => {
    throw new TaskOrgError(
      'invalid_input',
      `cannot read ${path}: ${cause.code === 'ENOENT' ? 'it is not there' : cause.message}`,
    );
  });
  const { mode, uid, gid, mtimeMs } = stat;
  const base = { path: name, mode, uid, gid, modifiedAt: mtimeMs, target: '' };
  if (stat.isSymbolicLink()) yield { ...base, kind: 'link', sizeBytes: 0, target: await readlink(path) };
  else if (stat.isDirectory()) {
    yield { ...base, kind: 'directory', sizeBytes: 0 };
    for (const child of (await readdir(path)).sort()) yield* readFiles(join(path, child), `${name}/${child}`);
  } else if (stat.isFile()) {
    const file = await open(path, constants.O_RDONLY | constants.O_NOFOLLOW);
    try {
      const { size } = await file.stat();
      yield { ...base, kind: 'file', sizeBytes: size };
      for (let at = 0; at < size; ) {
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
  }
}
