import type { ApiClient } from '../../client/api-client.ts';
import { queryString } from '../../client/query-string.ts';
import { printWarnings } from '../../terminal/output.ts';
import type { ChangeList } from './schemas.ts';

const MAX_WARNINGS = 3;

export const listChanges = async (
  client: ApiClient,
  query: { stack?: string; task?: string; all?: boolean },
): Promise<ChangeList> => await client.get(`/v1/moves/changes${queryString(query)}`);

/** For commands that would apply an edit under Docker. It only warns, so any failure is ignored, as with an earlier release. */
export async function warnOfChanges(client: ApiClient, of: { stack: string } | { task: string }): Promise<void> {
  const { items = [] } = (client.isLocal && (await listChanges(client, of).catch(() => undefined))) || {};
  printWarnings(
    items.slice(0, MAX_WARNINGS).map(({ path, remedy }) => `the change of ${path} is not applied; ${remedy}`),
  );
}
