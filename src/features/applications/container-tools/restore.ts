import type { ApiClient } from '#client/api-client.ts';
import { type DataSetId, partsOfDataSet } from '#model/backups.ts';
import {
  type ExportedState,
  type FeatureRestore,
  importRecord,
  isRecordOf,
  recordsOf,
} from '#features/restore-hooks.ts';
import { keptHostnames } from './core.ts';

/** Imports the kept host names, also in a partial restore: a task that is restored later needs its name as well. */
export const hostnameRestore = (client: ApiClient, exported: ExportedState): FeatureRestore => ({
  ownsRecord: (key) => isRecordOf([keptHostnames], key),
  importRecords: async () => {
    const kept = recordsOf(exported, keptHostnames);
    if (kept.size === 0) return [];
    // A task that this cluster has already must not be renamed.
    const present = new Set(
      (await client.get<{ items: { name: string }[] }>('/v1/tasks')).items.map(({ name }) => name),
    );
    for (const [id, record] of kept)
      if (!present.has(partsOfDataSet(id as DataSetId).taskName)) await importRecord(client, keptHostnames, id, record);
    return [];
  },
});
