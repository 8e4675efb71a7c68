import type { ApiClient } from '../../client/api-client.ts';
import { toTaskOrgError } from '../../model/errors.ts';
import { referencesOf, SECRET_KINDS, type SecretKind } from '../../model/task-secrets.ts';
import type { TaskSpec } from '../../model/task-spec.ts';
import { recordsOf } from '../backup/export/feature-restore.ts';
import type { ExportedTask, Manifest } from '../backup/export/manifest.ts';
import { decrypt, openEnv } from './cipher.ts';
import { SECRET_TABLES } from './model.ts';

// An export holds values encrypted with the old cluster's key. They are decrypted in memory and submitted like new ones.

export const secretKindOf = (key: string): SecretKind | undefined =>
  SECRET_KINDS.find((kind) => key.startsWith(`${kind}/`));

export function withPlainEnv({ dataKeys }: Manifest, task: ExportedTask): ExportedTask {
  const { stack, env = {} } = task.document as Partial<TaskSpec>;
  return stack === undefined ? task : { ...task, document: { ...task.document, env: openEnv(dataKeys, stack, env) } };
}

/** Restores all secrets and configs, or those that `only` use. Existing ones are kept; returns a warning for each that differs. */
export async function restoreSecrets(
  client: ApiClient,
  manifest: Manifest,
  only?: readonly ExportedTask[],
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
