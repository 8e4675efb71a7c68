import { once } from 'node:events';
import { setTimeout as delay } from 'node:timers/promises';
import { type BackupRecord, type DataSetId, partsOfDataSet } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { type BackupContext, newestOf } from './context.ts';
import { trustedStamp } from './trusted-stamp.ts';
import { isInVolume } from './volume-context.ts';

// Shows a live folder the data of a slot that does not run and has no replicated volume to mount. Nothing may be written there.

/** A larger backup would take longer to restore than a call of a live folder waits. */
const MAX_RESTORED_BYTES = 1024 ** 3;
/** A restored backup outlasts its last reader by this time. */
const LINGER_MS = 60_000;

export interface StoredFiles {
  readonly directory: string;
  /** The directory may no longer have the slot's data. */
  isOutdated(): boolean;
}

/** The directory exists until `signal` aborts. Throws refused if the data is not at hand. */
export type OpenStoredFiles = (set: DataSetId, part: string, signal: AbortSignal) => Promise<StoredFiles>;

/** The directory that the slot's last replica has left on this machine, if it has all of the newest backup. */
async function localDirectory(ctx: BackupContext, set: DataSetId, part: string): Promise<string | undefined> {
  const stamp = isInVolume(ctx, set) ? undefined : await trustedStamp(ctx, set);
  const newest = newestOf(ctx, set);
  if (stamp === undefined) return undefined;
  const isEqual = stamp.settled && stamp.root === newest?.root;
  const isNewer = !stamp.partial && !newest?.chosen && stamp.parent === (newest?.root ?? null);
  return isEqual || isNewer ? stamp.parts.find(({ name }) => name === part)?.path : undefined;
}

interface Restored {
  readonly directory: Promise<string>;
  readers: number;
  readAt: number;
}

export function createStoredFiles(ctx: BackupContext, closing: AbortSignal): OpenStoredFiles {
  const { blobs, clock } = ctx;
  const restored = new Map<string, Restored>();

  function restore(key: string, backup: BackupRecord, part: string): Restored {
    const ready = Promise.withResolvers<string>();
    const entry: Restored = { directory: ready.promise, readers: 0, readAt: clock.mono() };
    restored.set(key, entry);
    blobs
      .inScratch([part], async (parts) => {
        await blobs.get(backup, closing);
        await blobs.trees.restore(backup.root, parts, closing, { skipsOtherParts: true });
        ready.resolve(parts[0]?.path ?? '');
        do await delay(LINGER_MS, undefined, { signal: closing });
        while (entry.readers > 0 || clock.mono() - entry.readAt < LINGER_MS);
        restored.delete(key);
      })
      .catch((error: unknown) => {
        restored.delete(key);
        ready.reject(error);
      });
    return entry;
  }

  return async (set, part, signal) => {
    const newest = newestOf(ctx, set);
    const isOutdated = (): boolean => newestOf(ctx, set)?.root !== newest?.root;
    const local = await localDirectory(ctx, set, part);
    if (local !== undefined) return { directory: local, isOutdated };
    const { taskName } = partsOfDataSet(set);
    const hint = `start ${taskName}`;
    if (newest === undefined) throw new TaskOrgError('refused', `${taskName} has no backup yet`, { hint });
    if (newest.sizeBytes > MAX_RESTORED_BYTES) {
      const size = `more than ${formatBytes(MAX_RESTORED_BYTES)}`;
      throw new TaskOrgError('refused', `${taskName} does not run, and only a backup of ${size} has its files`, {
        hint,
      });
    }
    signal.throwIfAborted();
    const key = `${newest.root} ${part}`;
    const entry = restored.get(key) ?? restore(key, newest, part);
    entry.readers++;
    void once(signal, 'abort').then(() => {
      entry.readers--;
      entry.readAt = clock.mono();
    });
    return { directory: await unlessAborted(entry.directory, signal), isOutdated };
  };
}
