import type { ApiClient } from '#client/api-client.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { type ExportedState, type FeatureRestore, isRecordOf, recordsOf } from '#features/restore-hooks.ts';
import { fileParts, revisions } from './core/revisions.ts';
import { openProject } from './sealed-project.ts';

/** Restores the files of all stacks, or of `only`. They are decrypted in memory, and the peer encrypts them again. */
export const stackFilesRestore = (
  client: ApiClient,
  exported: ExportedState,
  only: readonly string[] | undefined,
): FeatureRestore => ({
  ownsRecord: (key) => isRecordOf([revisions, fileParts], key),
  importRecords: async () => {
    const [parts, problems] = [recordsOf(exported, fileParts), new Map<string, string>()];
    for (const one of [...recordsOf(exported, revisions).values()].sort((a, b) => a.revision - b.revision)) {
      if (only?.includes(one.stack) === false) continue;
      const { files: _, ...record } = one;
      try {
        const project = openProject(exported.dataKeys, one, (key) => parts.get(key));
        await client.json('POST', '/v1/import/stack-revisions', { record, project });
      } catch (cause) {
        const { retryable, message } = toTaskOrgError(cause);
        if (retryable) throw cause;
        problems.set(one.stack, `Compose files of the stack ${one.stack} were not restored: ${message}`);
      }
    }
    return [...problems.values()];
  },
});
