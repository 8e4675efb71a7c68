import type { ApiClient } from '#client/api-client.ts';
import { toTaskOrgError } from '#model/errors.ts';
import { referencesOf, SECRET_KINDS } from '#model/task-secrets.ts';
import {
  type ExportedState,
  type FeatureRestore,
  isRecordOf,
  recordsOf,
  type TaskToRestore,
} from '#features/restore-hooks.ts';
import { decrypt, openEnv } from './cipher.ts';
import { envOwner, SECRET_TABLES } from './model.ts';

export { decrypt, encrypt, openEnv, sealEnv } from './cipher.ts';

// An export holds values encrypted with the old cluster's key. They are decrypted in memory and submitted like new ones.

export const secretRestore = (
  client: ApiClient,
  manifest: ExportedState,
  only?: readonly TaskToRestore[],
): FeatureRestore => ({
  ownsRecord: (key) => isRecordOf(Object.values(SECRET_TABLES), key),
  importRecords: () => restoreSecrets(client, manifest, only),
  overridesFor: ({ document }) => ({ env: openEnv(manifest.dataKeys, envOwner(document), document.env ?? {}) }),
});

/** Restores all secrets and configs, or those that `only` use. Existing ones are kept; returns a warning for each that differs. */
async function restoreSecrets(
  client: ApiClient,
  manifest: ExportedState,
  only?: readonly TaskToRestore[],
): Promise<string[]> {
  const wanted = only?.flatMap(({ document }) => referencesOf(document)).map(({ kind, source }) => `${kind}/${source}`);
  const problems: string[] = [];
  const all = SECRET_KINDS.flatMap((kind) =>
    [...recordsOf(manifest, SECRET_TABLES[kind])].map(([id, record]) => ({ kind, key: `${kind}/${id}`, record })),
  );
  for (const { kind, key, record } of all) {
    if (wanted?.includes(key) === false) continue;
    const { name, labels, stack, registry, sealed } = record;
    const data = decrypt(manifest.dataKeys, key, sealed).toString('base64');
    await client.json('POST', `/v1/${kind}s`, { name, labels, stack, registry, data }).catch((error: unknown) => {
      if (toTaskOrgError(error).code !== 'already_exists') throw error;
      problems.push(`${kind} ${name} was not restored: this cluster has another value for it`);
    });
  }
  return problems;
}
