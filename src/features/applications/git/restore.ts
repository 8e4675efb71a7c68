import type { ApiClient } from '#client/api-client.ts';
import { hasCode } from '#model/errors.ts';
import { type ExportedState, type FeatureRestore, isRecordOf, recordsOf } from '#features/restore-hooks.ts';
import { openCredentials } from './credentials.ts';
import { links, type Repository, repositories } from './model.ts';

/** Repositories are followed again once all stacks are back, but not in a rehearsal. They keep their keys, so the server needs no change. */
export function gitRestore(client: ApiClient, exported: ExportedState): FeatureRestore {
  async function follow(repository: Repository): Promise<void> {
    const { sealed: _, publicKey: _publicKey, ...settings } = repository;
    for (const [stack, { difference: _difference, ...link }] of recordsOf(exported, links))
      if (link.repository === repository.name) await client.json('POST', '/v1/import/git-stacks', { stack, link });
    await client
      .json('POST', '/v1/git/repositories', { ...settings, ...openCredentials(exported.dataKeys, repository) })
      .catch((error: unknown) => hasCode(error, 'already_exists') || Promise.reject(error));
  }
  return {
    ownsRecord: (key) => isRecordOf([repositories, links], key),
    starts: () =>
      [...recordsOf(exported, repositories).values()].map((one) => [
        `following the repository ${one.name}`,
        () => follow(one),
      ]),
  };
}
