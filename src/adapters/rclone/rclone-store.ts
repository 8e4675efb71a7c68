import { createInterface } from 'node:readline';
import { setTimeout as delay } from 'node:timers/promises';
import type { SftpFlusher } from '../sftp/flusher.ts';
import { backoffMs } from '#model/backoff.ts';
import { TaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import { checkConnection, locationUrl, type StoreConnection } from '#model/store-location.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { ByteRange, ObjectStore, StoredObject } from '#ports/object-store.ts';
import { explain, isInvalidRange, isMissing, needsChecksum, RcloneFailure } from './failures.ts';
import { type BareObject, KnownObjects } from './known-objects.ts';
import { INSTALL_HINT, inspectRclone, type Launch, requireRclone, startRclone } from './process.ts';
import { MAX_READ_BYTES, RcloneServer, type Request } from './server.ts';
import { launchFor, remotePath } from './settings.ts';

export interface RcloneOptions {
  /** For uploads and downloads together. */
  readonly bytesPerSecond?: number | undefined;
  /** How long a call keeps retrying after its first failure. */
  readonly retryForMs?: number;
  /** How long a connection may be silent. */
  readonly idleMs?: number;
  /** The path of rclone, instead of the one on PATH. */
  readonly program?: string;
  /** Told of each failure that is about to be retried. */
  onRetry?(error: TaskOrgError): void;
}

const RETRY_FOR_MS = 20_000;
const IDLE_MS = 60_000;
const FIRST_RETRY_MS = 250;
const MAX_RETRY_MS = 30_000;
/** What pipes, HTTP/2 windows and sockets hold between the store and the target. */
const BUFFERED_BYTES = 8 << 20;
/** One listing of the root replaces the first of each directory, unless it takes longer. */
const ROOT_LISTING_MS = 2_000;
const EXIT_DIRECTORY_NOT_FOUND = 3;
/** Go's garbage collector takes up to a third of the time of a short listing. The limit is a soft one. */
const RARE_COLLECTION = { GOGC: '400', GOMEMLIMIT: '128MiB' };
/** `serve restic` moves the files of a directory named `data` into subdirectories. */
const OBJECT_NAME = /^(?!(.*\/)?data\/)\w[\w.-]*(\/\w[\w.-]*)*$/;

/** Throws if rclone is missing or too old, or the connection is invalid. The target is first contacted by a call of the store. */
export async function openRclone(connection: StoreConnection, options: RcloneOptions = {}): Promise<ObjectStore> {
  checkConnection(connection);
  const { program = requireRclone(), bytesPerSecond, retryForMs = RETRY_FOR_MS } = options;
  const drainMs = bytesPerSecond === undefined ? 0 : Math.ceil((BUFFERED_BYTES / bytesPerSecond) * 1_000);
  const idleMs = options.idleMs ?? IDLE_MS;
  const { version, problem } = await inspectRclone(program, idleMs);
  // Only SFTP is unsafe with an unknown version.
  if (problem !== undefined && (version !== '' || connection.location.kind === 'sftp'))
    throw new TaskOrgError('refused', problem, { hint: INSTALL_HINT });
  const launch = await launchFor(program, connection, { idleMs, bytesPerSecond });
  const { location, credentials } = connection;
  const flusher =
    location.kind === 'sftp'
      ? new (await import('../sftp/flusher.ts')).SftpFlusher(location, credentials, 2 * idleMs)
      : undefined;
  return new RcloneStore(connection, launch, { ...options, retryForMs }, 2 * idleMs + drainMs, flusher);
}

type Retries = Pick<RcloneOptions, 'onRetry'> & { readonly retryForMs: number };

class RcloneStore implements ObjectStore {
  readonly label: string;
  readonly #connection: StoreConnection;
  readonly #retries: Retries;
  readonly #stallMs: number;
  readonly #flusher: SftpFlusher | undefined;
  readonly #closed = new AbortController();
  readonly #known = new KnownObjects();
  #rootListed: Promise<unknown> | undefined;
  #launch: Launch;
  #server: RcloneServer | undefined;

  constructor(connection: StoreConnection, launch: Launch, retries: Retries, stallMs: number, flusher?: SftpFlusher) {
    this.label = locationUrl(connection.location);
    this.#connection = connection;
    this.#launch = launch;
    this.#retries = retries;
    this.#stallMs = stallMs;
    this.#flusher = flusher;
  }

  async list(directory: string, signal: AbortSignal): Promise<readonly StoredObject[]> {
    if (directory !== '') checkName(directory);
    return await this.#retry(`cannot list ${this.label}`, signal, async (signal) => {
      const unchanged = directory === '' ? undefined : await this.#listIfUnchanged(directory, signal);
      return unchanged ?? (await this.#listInFull(directory, signal));
    });
  }

  async read(name: string, signal: AbortSignal, range?: ByteRange): Promise<Uint8Array> {
    return await this.#retry(`cannot read ${name} from ${this.label}`, signal, async (signal) => {
      try {
        return await this.#readOnce(name, signal, range);
      } catch (failure) {
        throw isMissing(failure) ? new TaskOrgError('not_found', `${this.label} has no ${name}`) : failure;
      }
    });
  }

  async write(name: string, parts: readonly Uint8Array[], signal: AbortSignal, anchor?: string): Promise<void> {
    const headers = { 'content-length': parts.reduce((sum, part) => sum + part.length, 0) };
    const action = `cannot write ${name} to ${this.label}`;
    // rclone creates missing directories and has no conditional write, so the anchor is checked before a retry and afterwards.
    const checkAnchor = async (signal: AbortSignal): Promise<void> => {
      if (anchor === undefined || anchor === name || (await this.#requestIfThere('HEAD', anchor, signal))) return;
      await this.#requestIfThere('DELETE', name, signal).catch(() => {});
      throw new TaskOrgError('not_found', `${action}: it has no ${anchor} any more`, {
        hint: 'bring the location back',
      });
    };
    let attempts = 0;
    await this.#retry(action, signal, async (signal) => {
      if (attempts++ > 0) await checkAnchor(signal);
      const post = () => this.#request({ method: 'POST', name, headers, body: parts }, signal);
      await post().catch(async (failure) => {
        if (!needsChecksum(failure)) throw failure;
        this.#useMultipart();
        await post();
      });
      // A flush that has failed may succeed later without the data, so a retry writes the object again.
      await this.#flushOrReadBack(name, parts, signal);
    });
    await this.#retry(action, signal, checkAnchor);
    this.#known.sizes.set(name, headers['content-length']);
  }

  async remove(name: string, signal: AbortSignal): Promise<void> {
    await this.#retry(`cannot remove ${name} from ${this.label}`, signal, (signal) =>
      this.#requestIfThere('DELETE', name, signal),
    );
    this.#known.sizes.delete(name);
  }

  async close(): Promise<void> {
    this.#closed.abort();
    this.#flusher?.close();
    await this.#server?.stop('the store is closed');
  }

  #request(request: Request, signal: AbortSignal): ReturnType<RcloneServer['request']> {
    checkName(request.name);
    if (this.#server === undefined || this.#server.hasEnded)
      this.#server = new RcloneServer(this.#launch, remotePath(this.#connection.location), this.#stallMs);
    return this.#server.request(request, signal);
  }

  /** rclone leaves what it writes over SFTP in the server's page cache. */
  async #flushOrReadBack(name: string, parts: readonly Uint8Array[], signal: AbortSignal): Promise<void> {
    if (this.#flusher === undefined) return;
    const isFlushed = await this.#flusher.flush(name).catch((error: unknown) => {
      throw new RcloneFailure(`the flush failed: ${(error as Error).message}`);
    });
    if (isFlushed) return;
    if (!Buffer.concat(parts).equals(await this.#readOnce(name, signal)))
      throw new RcloneFailure('the server returns other bytes than it was sent');
  }

  /** False if the object is missing. */
  async #requestIfThere(method: 'HEAD' | 'DELETE', name: string, signal: AbortSignal): Promise<boolean> {
    try {
      await this.#request({ method, name }, signal);
      return true;
    } catch (failure) {
      if (isMissing(failure)) return false;
      throw failure;
    }
  }

  /** Buckets with Object Lock demand a checksum, which rclone sends only with the parts of a multipart upload. */
  #useMultipart(): void {
    if (this.#launch.env.RCLONE_CONFIG_TARGET_UPLOAD_CUTOFF === '0') return;
    this.#launch = { ...this.#launch, env: { ...this.#launch.env, RCLONE_CONFIG_TARGET_UPLOAD_CUTOFF: '0' } };
    void this.#server?.stop('rclone was restarted to send checksums');
  }

  async #readOnce(name: string, signal: AbortSignal, range?: ByteRange): Promise<Uint8Array> {
    const sizeOf = async (): Promise<number> => (await this.#request({ method: 'HEAD', name }, signal)).sizeBytes;
    if (range?.length === 0) return await sizeOf().then(() => new Uint8Array());
    const headers = range === undefined ? {} : { range: `bytes=${range.offset}-${range.offset + range.length - 1}` };
    try {
      const { data, sizeBytes } = await this.#request({ method: 'GET', name, headers }, signal);
      if (sizeBytes > MAX_READ_BYTES)
        throw new TaskOrgError('store_failed', `${name} in ${this.label} is larger than 1 GiB`);
      return data;
    } catch (failure) {
      if (range === undefined || isMissing(failure)) throw failure;
      // Back ends other than S3 fail in their own ways when a range begins after the end.
      if (isInvalidRange(failure) || (await sizeOf()) <= range.offset) return new Uint8Array();
      throw failure;
    }
  }

  /** Saves starting a process. Undefined after a failure too, because only the full listing tells its cause. */
  async #listIfUnchanged(directory: string, signal: AbortSignal): Promise<StoredObject[] | undefined> {
    this.#rootListed ??= this.#listInFull('', AbortSignal.any([signal, AbortSignal.timeout(ROOT_LISTING_MS)]));
    await this.#rootListed.catch(() => {});
    signal.throwIfAborted();
    if (!this.#known.covers(directory)) return undefined;
    const answer = await this.#request({ method: 'LIST', name: directory }, signal).catch(() => undefined);
    signal.throwIfAborted();
    const found = answer && parseJson(new TextDecoder().decode(answer.data));
    return Array.isArray(found) ? this.#known.confirmedBy(directory, found as BareObject[]) : undefined;
  }

  /** In a process of its own, because `serve restic` lists names without their directories. */
  async #listInFull(directory: string, signal: AbortSignal): Promise<StoredObject[]> {
    const { location, credentials } = this.#connection;
    const flags = ['--recursive', '--files-only', '--fast-list', '--no-modtime', '--no-mimetype'];
    const launch = { ...this.#launch, env: { ...this.#launch.env, ...RARE_COLLECTION } };
    const { child, ended } = startRclone(launch, ['lsjson', ...flags, remotePath(location, directory)]);
    const stalled = new AbortController();
    const stall = setTimeout(() => stalled.abort(), this.#stallMs);
    const lines: string[] = [];
    createInterface({ input: child.stdout }).on('line', (line) => {
      stall.refresh();
      if (line.startsWith('{')) lines.push(line.replace(/,$/, ''));
    });
    try {
      const { code, error } = await unlessAborted(ended, AbortSignal.any([signal, stalled.signal])).catch(() => {
        throw new RcloneFailure('timeout: the listing made no progress');
      });
      // S3 has no directories: a prefix without objects is listed as empty.
      if (code === EXIT_DIRECTORY_NOT_FOUND && (credentials.type ?? location.kind) === 's3')
        throw new RcloneFailure('NoSuchBucket');
      if (code !== 0 && (code !== EXIT_DIRECTORY_NOT_FOUND || lines.length > 0)) throw new RcloneFailure(error);
      const objects = lines.map((line) => {
        const { Path, Size } = JSON.parse(line) as { Path: string; Size: number };
        return { name: directory === '' ? Path : `${directory}/${Path}`, sizeBytes: Size };
      });
      this.#known.learn(directory, objects);
      return objects;
    } finally {
      clearTimeout(stall);
      child.kill('SIGKILL');
    }
  }

  async #retry<T>(action: string, given: AbortSignal, attempt: (signal: AbortSignal) => Promise<T>): Promise<T> {
    const signal = AbortSignal.any([given, this.#closed.signal]);
    let deadline: number | undefined;
    for (let retries = 0; !signal.aborted; retries++) {
      try {
        return await unlessAborted(attempt(signal), signal);
      } catch (failure) {
        if (signal.aborted) break;
        if (!(failure instanceof RcloneFailure)) throw failure;
        const error = explain(action, failure, this.#connection.credentials);
        const waitMs = backoffMs(FIRST_RETRY_MS, MAX_RETRY_MS, retries) * (0.5 + Math.random() / 2);
        deadline ??= performance.now() + this.#retries.retryForMs;
        if (!error.retryable || performance.now() + waitMs > deadline) throw error;
        this.#retries.onRetry?.(error);
        await delay(waitMs, undefined, { signal }).catch(() => {});
      }
    }
    throw new TaskOrgError('aborted', `${action}: interrupted`, { retryable: true });
  }
}

function checkName(name: string): void {
  if (!OBJECT_NAME.test(name)) throw new TaskOrgError('invalid_input', `'${name}' is not a valid name for an object`);
}
