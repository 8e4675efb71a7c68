import { closeSync, constants, existsSync, openSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { hasErrno } from '#model/errors.ts';
import { isPartOfDatabase, sqliteVersion } from '../database-files.ts';
import type { ServerConfig } from '../model.ts';
import { closing, expectName, failure } from './nodes.ts';
import { ENTRY, identityOf, type Place } from './protocol.ts';
import { libc, mayBeOpenForWriting, procPath, statEntry } from './system-calls.ts';

// Finds the files of a folder in its volume. Each name is opened with O_PATH and O_NOFOLLOW relative to its directory, so no link is
// followed. No descriptor is kept, so that a deleted file frees its space, and the volume can be unmounted.

const O_PATH = 0o10000000;
const MAX_OWN_FILES = 10_000;
const COMPANION = /-(wal|shm|journal)$/;
/** Files whose presence marks a directory of LevelDB or RocksDB, of Lucene, and of Prometheus. */
const ENGINE_MARKERS = [['CURRENT', 'LOCK'], ['write.lock'], ['chunks_head']];

export const typeOf = (entry: Buffer): number => entry.readUInt32LE(ENTRY.mode) & constants.S_IFMT;

const openName = (directory: number, name: string): number =>
  libc.openat(directory, expectName(name), O_PATH | constants.O_NOFOLLOW, 0);
const descend = (directory: number, name: string): number => closing(directory, () => openName(directory, name));

/** Undefined if a name is missing. */
function ifPresent<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch (error) {
    if (hasErrno(error, 'ENOENT', 'ENOTDIR')) return undefined;
    throw error;
  }
}

function ifIdentical(fd: number | undefined, identity: string): number | undefined {
  if (fd === undefined) return undefined;
  let isSame = false;
  try {
    isSame = identityOf(statEntry(fd)).endsWith(identity);
    return isSame ? fd : undefined;
  } finally {
    if (!isSame) closeSync(fd);
  }
}

/** Such as a dump: an SQLite file that has no journal, and that the application does not have open. */
function isClosedSqliteFile(directory: number, name: string): boolean {
  const journal = (suffix: string): Buffer | undefined => ifPresent(() => statEntry(directory, `${name}-${suffix}`));
  const isClosed = (fd: number): boolean =>
    typeOf(statEntry(fd)) === constants.S_IFREG &&
    sqliteVersion(procPath(fd)) !== undefined &&
    !['wal', 'journal'].some(journal) &&
    !mayBeOpenForWriting(procPath(fd));
  return ifPresent(() => closing(openName(directory, name), isClosed)) ?? false;
}

export class Volume {
  readonly rootIdentity: string;
  readonly #config: ServerConfig;
  /** The newest files that this connection has created. They are not the application's, whatever they look like. */
  readonly #ownFiles = new Set<string>();

  /** Throws unless the configured path is a directory. */
  constructor(config: ServerConfig) {
    this.#config = config;
    const root = closing(this.#openRoot(), statEntry);
    if (typeOf(root) !== constants.S_IFDIR) throw failure('ENOTDIR');
    this.rootIdentity = identityOf(root);
  }

  /** Throws ESTALE if another file is there, which makes the kernel look the path up again, and ERESTART if the root is another. */
  with<T>({ names, identity }: Place, work: (fd: number) => T): T {
    const root = ifIdentical(
      ifPresent(() => this.#openRoot()),
      this.rootIdentity,
    );
    if (root === undefined) throw failure('ERESTART');
    const found = ifPresent(() => names.reduce(descend, root));
    const fd = names.length === 0 ? found : ifIdentical(found, identity);
    if (fd === undefined) throw failure('ESTALE');
    return closing(fd, work);
  }

  noteCreated(entry: Buffer): void {
    const [oldest = ''] = this.#ownFiles.add(identityOf(entry));
    if (this.#ownFiles.size > MAX_OWN_FILES) this.#ownFiles.delete(oldest);
  }

  /** Throws EROFS if the file belongs to a database of the running application, whose locks do not reach the folder. */
  expectChangeable(names: readonly string[], fd: number): void {
    if (!this.#config.protectsDatabases) return;
    const entry = statEntry(fd);
    if (this.#ownFiles.has(identityOf(entry)) || names.at(-1) === 'Thumbs.db') return;
    const { volume } = this.#config;
    const path = join(volume, ...this.#config.names, Buffer.from(names.join('/'), 'latin1').toString());
    const isBeside = (name: string): boolean => existsSync(join(dirname(path), name));
    if (
      isPartOfDatabase(path, volume) ||
      (typeOf(entry) === constants.S_IFREG &&
        (sqliteVersion(procPath(fd)) !== undefined || ENGINE_MARKERS.some((all) => all.every(isBeside))))
    )
      throw failure('EROFS');
  }

  /** The same for a name that may be missing. A journal counts as its database. */
  expectNameChangeable({ names }: Place, directory: number, name: string): void {
    if (!this.#config.protectsDatabases) return;
    for (const one of new Set([name, name.replace(COMPANION, '').replace(/^\.{0,2}$/, name)])) {
      const fd = ifPresent(() => openName(directory, one));
      if (fd !== undefined) closing(fd, () => this.expectChangeable([...names, one], fd));
    }
  }

  /** For a name that is deleted or renamed. */
  expectNameRemovable(parent: Place, directory: number, name: string): void {
    if (this.#config.protectsDatabases && !isClosedSqliteFile(directory, name))
      this.expectNameChangeable(parent, directory, name);
  }

  #openRoot(): number {
    const { volume, names } = this.#config;
    return names.reduce((fd, name) => descend(fd, Buffer.from(name).toString('latin1')), openSync(volume, O_PATH));
  }
}
