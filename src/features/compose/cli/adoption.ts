import { resolve } from 'node:path';
import type { ApiClient } from '../../../client/api-client.ts';
import type { Adoption } from '../../../core/state/adoptions.ts';
import { hasCode } from '../../../model/errors.ts';
import { printWarnings } from '../../../terminal/output.ts';
import { resolveLocalLinks } from '../../host-access/client.ts';
import { holdsDatabase } from '../../live-folders/client.ts';
import { changesSince } from '../../mounts/client.ts';
import type { Project } from '../loader/load-project.ts';
import { liveBinds } from '../translate/mount-kinds.ts';
import { stackRoute } from './project.ts';

/** Entries of each adopted folder that `up` looks at, from the top down. */
const MAX_EXAMINED = 2000;

/** Undefined also with a peer of an earlier release, or none: only a dry run gets any further then. */
export async function fetchAdoption(client: ApiClient, stack: string): Promise<Adoption | undefined> {
  const answer = await client.get<{ adoption?: Adoption }>(`${stackRoute(stack)}/adoption`).catch((error: unknown) => {
    if (!hasCode(error, 'unreachable', 'not_found', 'forbidden')) throw error;
  });
  return answer?.adoption;
}

/** An adopted folder is no longer mounted, so an edit in it would otherwise be ignored without a word. */
export async function warnOfEditedFolders(
  client: ApiClient,
  project: Project,
  adoption: Adoption | undefined,
): Promise<void> {
  if (adoption?.phase !== 'adopted') return;
  // `adopt --changes` may have marked edits as seen.
  type Originals = { items: { path: string; sinceMs: number }[] };
  const originals = client.isLocal ? await client.get<Originals>('/v1/moves/originals').catch(() => {}) : undefined;
  const live = liveBinds(project).map(({ source }) => source);
  for (const { path } of adoption.choices?.binds.filter(({ as }) => as === 'replicated') ?? []) {
    const root = resolve(project.directory, path);
    if (live.includes(root)) continue;
    const real = originals && (await resolveLocalLinks(root));
    const sinceMs = originals?.items.find((one) => one.path === real)?.sinceMs ?? adoption.at;
    for await (const change of changesSince(root, sinceMs, { examined: 0, limit: MAX_EXAMINED })) {
      printWarnings([
        `${change.path} is not delivered: ${path} became a volume when it was adopted; copy files into it with task-org compose cp${holdsDatabase(root) ? '' : ', or give it the kind live'}`,
      ]);
      break;
    }
  }
}
