import type { Script } from 'node:vm';

// `import` would evaluate every lazy export of these modules.
const fs = process.getBuiltinModule('node:fs');
const { homedir } = process.getBuiltinModule('node:os');
const { dirname, isAbsolute, join } = process.getBuiltinModule('node:path');
const { crc32 } = process.getBuiltinModule('node:zlib');

/** A user may have several installations. Each has a directory, of at most about 10 MB. */
const MAX_BUILDS = 3;
const CHECKSUM_BYTES = 4;

/** Throws for a user without a home directory. */
export function codeCacheBase(): string {
  const { XDG_CACHE_HOME = '' } = process.env;
  return join(isAbsolute(XDG_CACHE_HOME) ? XDG_CACHE_HOME : join(homedir(), '.cache'), 'task-org');
}

/** Whether the directory is this user's, or would be created in one that is. With `sudo`, HOME may be another user's. */
function isOwn(directory: string): boolean {
  const { uid } = fs.statSync(directory, { throwIfNoEntry: false }) ?? fs.statSync(dirname(directory));
  return isAbsolute(directory) && uid === process.geteuid?.();
}

/** The cache is code, so nobody else may have written it. */
function isPrivate(directory: string): boolean {
  const { uid, mode } = fs.lstatSync(directory);
  return uid === process.geteuid?.() && (mode & 0o077) === 0;
}

/** The client works the same without a cache, so no failure of one is reported. */
function attempt<T>(work: () => T): T | undefined {
  try {
    return work();
  } catch {
    return undefined;
  }
}

/** V8's compiled code of the client's chunks, in the user's cache directory. Each command adds the functions that its first run has called. */
export class CodeCache {
  readonly #directory: string;
  readonly #isReadable: boolean;
  readonly #scripts = new Map<string, { readonly source: Buffer; readonly script: Script }>();
  #command: string | undefined;

  constructor(build: string) {
    // `isOwn` refuses a relative path.
    this.#directory = join(attempt(codeCacheBase) ?? '', build);
    this.#isReadable = attempt(() => this.#isTrusted()) === true;
  }

  #isTrusted(): boolean {
    const base = dirname(this.#directory);
    return isOwn(dirname(base)) && isPrivate(base) && isPrivate(this.#directory);
  }

  /** V8 compares only the length of the source, and may crash on damaged data. So a checksum covers both. */
  read(name: string, source: Buffer): Buffer | undefined {
    const file = this.#isReadable ? attempt(() => fs.readFileSync(`${this.#directory}/${name}`)) : undefined;
    if (file === undefined || file.length <= CHECKSUM_BYTES) return undefined;
    const data = file.subarray(CHECKSUM_BYTES);
    return file.readUInt32LE() === crc32(data, crc32(source)) ? data : undefined;
  }

  add(name: string, source: Buffer, script: Script): void {
    this.#scripts.set(name, { source, script });
  }

  saveAtExit(command: string): void {
    // A failed run may have called few of the command's functions.
    if (this.#command === undefined)
      process.once('exit', (code) => this.#save(`${this.#command}.${code === 0 ? 'succeeded' : 'failed'}`));
    this.#command = command;
  }

  /** Writes all chunks the first time for each `marker`, and later only those that had no usable data. */
  #save(marker: string): void {
    attempt(() => {
      const isKnown = this.#isReadable && fs.existsSync(join(this.#directory, marker));
      const outdated = [...this.#scripts].filter(([, { script }]) => !isKnown || script.cachedDataRejected !== false);
      if (outdated.length === 0 || !(this.#isReadable || this.#create())) return;
      for (const [name, { source, script }] of outdated) this.#write(name, source, script.createCachedData());
      fs.writeFileSync(join(this.#directory, marker), '', { mode: 0o600 });
    });
  }

  /** Also removes the directories of the oldest builds. Returns whether the directory can be trusted. */
  #create(): boolean {
    const base = dirname(this.#directory);
    if (!isOwn(dirname(base))) return false;
    fs.mkdirSync(this.#directory, { recursive: true, mode: 0o700 });
    if (!this.#isTrusted()) return false;
    const others = fs
      .readdirSync(base)
      .map((name) => join(base, name))
      .filter((path) => path !== this.#directory)
      .sort((a, b) => fs.lstatSync(b).mtimeMs - fs.lstatSync(a).mtimeMs);
    for (const path of others.slice(MAX_BUILDS - 1)) fs.rmSync(path, { recursive: true, force: true });
    return true;
  }

  /** In place: a reader that meets a half-written file finds a wrong checksum. */
  #write(name: string, source: Buffer, data: Buffer): void {
    const checksum = Buffer.alloc(CHECKSUM_BYTES);
    checksum.writeUInt32LE(crc32(data, crc32(source)));
    fs.writeFileSync(join(this.#directory, name), Buffer.concat([checksum, data]), { mode: 0o600 });
  }
}
