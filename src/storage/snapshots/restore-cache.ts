import type { ChunkId } from '#model/backups.ts';
import type { ChunkFiles } from '#ports/chunks.ts';
import type { CaptureRequest } from '#ports/data-trees.ts';
import { cacheFromIndex } from './index-cache.ts';
import { directoryAt, mountIdentity } from './mount-identity.ts';
import type { RestoreJob } from './restore.ts';
import { type Mounts, readCacheFile, type ScanCache, writeCacheFile } from './scan-cache.ts';

// Lets the first snapshot after a restore take untouched files from the restored index instead of reading and storing them again.
// A restore gives each file its recorded mtime. A later write changes the mtime, and setting it back makes the ctime later than
// the restore. Only doing both within one clock tick of the restore's last change would go unnoticed, and a flush, writing the
// stamp and starting the replica all come in between.

const VERSION = 'laid out 2'; // stored on disk

interface RestoreCache {
  readonly version: typeof VERSION;
  readonly root: ChunkId;
  /** The time of the restore's last change, in ms since 1970. */
  readonly touchedAt: number;
  /** Written by 0.7.0 after a planned move: a task has used the files since `touchedAt`. */
  readonly wasUsed?: boolean;
  readonly parts: readonly {
    readonly name: string;
    readonly mount: string | undefined;
    readonly device: number;
    readonly inode: number;
  }[];
}

type KnownJob = Pick<CaptureRequest, 'previous' | 'parts'> & { readonly cachePath: string };

/** Call after a restore, before anything writes to the restored files. */
export function recordRestored(path: string, job: Pick<RestoreJob, 'root' | 'parts'>, touchedAt: number): void {
  const parts = job.parts.flatMap(({ name, path }) => {
    const stat = directoryAt(path);
    return stat === undefined ? [] : [{ name, mount: mountIdentity(path), device: stat.device, inode: stat.inode }];
  });
  const cache: RestoreCache = { version: VERSION, root: job.root, touchedAt, parts };
  writeCacheFile(path, cache);
}

/** See `DataTrees.markUnchanged`. A scan cache that is still valid stays, because tracking needs it. */
export function recordUnchanged(job: Pick<RestoreJob, 'root' | 'parts'> & { readonly cachePath: string }): void {
  const { root, mounts } = (readCacheFile(job.cachePath) ?? {}) as { root?: ChunkId; mounts?: Mounts };
  if (root === job.root && mounts && job.parts.every(({ name, path }) => mounts.get(name) === mountIdentity(path)))
    return;
  recordRestored(job.cachePath, job, Date.now());
}

/** Whether the cache is for `root`, and was made within the parts' present mounts. */
export function isOfTheseMounts(cachePath: string, root: ChunkId | null, mounts: Mounts): boolean {
  const cache = readCacheFile(cachePath) as (Partial<RestoreCache> & { readonly mounts?: Mounts }) | undefined;
  const mountOf = (part: string): string | undefined =>
    cache?.version === VERSION ? cache.parts?.find(({ name }) => name === part)?.mount : cache?.mounts?.get(part);
  return cache?.root === root && [...mounts].every(([part, mount]) => mountOf(part) === mount);
}

/** Builds a scan cache if the `previous` snapshot was restored into these parts. Undefined if it was not, or its index is gone. */
export function loadRestoreCache(job: KnownJob, chunks: ChunkFiles, guard: () => void): ScanCache | undefined {
  const cache = readCacheFile(job.cachePath) as RestoreCache | undefined;
  if (cache?.version !== VERSION || cache.root !== job.previous) return undefined;
  const parts = job.parts.filter(({ name, path }) => {
    const [place, stat] = [cache.parts.find((part) => part.name === name), directoryAt(path)];
    // A container's layer is restored in one directory and used in another.
    return stat?.inode === place?.inode && stat?.device === place?.device && mountIdentity(path) === place?.mount;
  });
  const { root, touchedAt: sinceMs, wasUsed = false } = cache;
  return cacheFromIndex({ root, sinceMs, wasUsed }, parts, chunks, guard);
}
