import { mkdir } from 'node:fs/promises';
import type { ApiClient } from '#client/api-client.ts';
import { type BackupsSummary, summarize } from '#model/history-loss.ts';
import { heldSnapshots } from './held-snapshots.ts';
import { lockExport } from './export-lock.ts';
import { directoryError, directoryStore } from './repository/directory-store.ts';
import { clusterOf } from './repository/manifests.ts';
import { openRepository } from './repository/repository.ts';
import type { ExportView } from './view.ts';
import { exportPath } from './back-up-first.ts';
import { type Exported, type ExportOptions, writeExport } from './write-export.ts';

export interface DirectoryOptions extends ExportOptions {
  readonly dir: string;
  /** The number of this cluster's exports to keep, including this one. */
  readonly keep: number;
  /** A recovery key that the operator supplied. */
  readonly key: Uint8Array | undefined;
  /** `onKey` writes the key to a file. */
  readonly savesKey?: boolean;
  /** Gets the exports that this one would push out, before anything is written, if they are more than the usual one. */
  onSurplus?(exports: BackupsSummary): Promise<void>;
  /** Gets the key before its first use. */
  onKey(key: Uint8Array, isNew: boolean): Promise<void>;
}

/** Writes an export and then deletes the oldest. Throws busy, refused, disk_full, store_failed or a peer error. */
export async function exportToDirectory(client: ApiClient, options: DirectoryOptions): Promise<Exported> {
  const { dir, keep } = options;
  // With the scope, so that a wrong name fails before the directory is created.
  const view = await client.get<ExportView>(exportPath(options));
  const dataKeys = view.dataKeys.map((text) => new Uint8Array(Buffer.from(text, 'base64url')));
  try {
    // Not recursive: a missing parent directory suggests that the disk is not mounted.
    await mkdir(dir, { mode: 0o700 }).catch((cause: NodeJS.ErrnoException) => {
      if (cause.code !== 'EEXIST') throw cause;
    });
    const release = await lockExport(dir);
    try {
      const repository = openRepository(directoryStore(dir), new AbortController().signal);
      const request = {
        clusterId: view.clusterId,
        dataKeys,
        given: options.key,
        mayReplace: options.savesKey === true,
      };
      const { key, initialise } = await repository.keyFor(request);
      const { sound } = await repository.snapshots();
      const surplus = sound.filter((one) => clusterOf(one, undefined, key) === view.clusterId).slice(keep - 1);
      if (surplus.length > 1) await options.onSurplus?.(summarize(surplus.map(({ about }) => about)));
      await options.onKey(key, initialise !== undefined);
      await initialise?.();
      const exported = await writeExport(client, repository, { ...options, key });
      if (exported.isUnfinished) return exported;
      const { goodAt } = await client.get<ExportView>(exportPath(options));
      await repository.prune({
        clusterId: view.clusterId,
        key,
        keep: (snapshots) => [...snapshots.slice(0, keep), ...heldSnapshots(snapshots, goodAt)],
      });
      return exported;
    } finally {
      await release();
    }
  } catch (error) {
    throw directoryError(dir, error);
  }
}
