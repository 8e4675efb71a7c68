import type { ApiClient } from '#client/api-client.ts';
import { originKey, origins } from '#features/network/service-network/core.ts';
import {
  type ExportedState,
  type FeatureRestore,
  importRecord,
  isRecordOf,
  recordsOf,
  type TaskToRestore,
} from '#features/restore-hooks.ts';

/** Imports the origins before their tasks, also in a partial restore. Otherwise the restoring machine would become their origin. */
export const siteRestore = (
  client: ApiClient,
  exported: ExportedState,
  only: readonly TaskToRestore[] | undefined,
): FeatureRestore => ({
  ownsRecord: (key) => isRecordOf([origins], key),
  importRecords: async () => {
    const wanted = only?.map(({ name, document }) => originKey({ ...document, name }));
    for (const [key, origin] of recordsOf(exported, origins))
      if (wanted?.includes(key) ?? true) await importRecord(client, origins, key, { ...origin, isAwaited: true });
    return [];
  },
});
