import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { isImageVolumePart } from '#model/image-volumes.ts';
import type { OnProgress } from '#model/progress.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import type { ReplacedData } from '#services/api/schemas-data.ts';
import type { MountPlan } from './document.ts';
import type { FoundVolume } from './engine-findings.ts';
import { inUse, type Writer } from './host-files.ts';
import { MAX_IMPORTED_VOLUMES } from './model.ts';
import type { Missing } from './routes.ts';
import { uploadAll } from './upload.ts';
import type { Target } from './volume-routes.ts';

/** Throws unless all of the volumes can be imported, as far as that is known before the copy. */
export function expectImportable(volumes: readonly FoundVolume[]): void {
  if (volumes.length > MAX_IMPORTED_VOLUMES)
    throw new TaskOrgError(
      'refused',
      `at most ${MAX_IMPORTED_VOLUMES} volumes are imported at a time; name fewer services`,
    );
  for (const { name, content, directory, use } of volumes) {
    const refusal = (why: string, hint: string) =>
      new TaskOrgError('refused', `the Docker volume ${name} ${why}`, { hint });
    if (content === 'remote') throw refusal('is not a plain local volume', 'copy its files with task-org volume cp');
    if (content === 'unreadable')
      throw refusal(`cannot be read at ${directory}`, "run this as root, on the engine's own machine");
    if (use?.hasData && use.path === undefined)
      throw refusal("cannot replace the cluster's", 'use a token that is not limited');
  }
}

/** Throws if a container writes to one of `paths`, or to a relative bind whose files the cluster lacks. */
export async function expectCopyable(
  client: ApiClient,
  { project, holdings }: Pick<MountPlan, 'project' | 'holdings'>,
  paths: readonly string[],
  writers: readonly Writer[],
): Promise<void> {
  for (const writer of writers.filter(({ isAbove }) => !isAbove)) {
    if (paths.includes(writer.path)) throw inUse(writer);
    const seeds = holdings.flatMap(({ path, seed }) => (path === writer.path && seed) || []);
    const missing = await client.json<Missing>('POST', `/v1/mounts/projects/${project}`, { seeds, volumes: [] });
    if (missing.seeds.length > 0) throw inUse(writer);
  }
}

/** With a limited token, only declared volumes of a task's first replica can be imported. */
export const hasImportRoute = ({ use }: FoundVolume): boolean =>
  use?.path !== undefined || (use?.slot === 0 && !isImageVolumePart(`volume/${use.volume}`));

/** Uploads a volume for a task that does not exist yet. */
export async function uploadVolume(
  client: ApiClient,
  { task, volume }: Target,
  directory: string,
  progress: OnProgress,
) {
  const route = `volumes/${encodeURIComponent(task)}/${encodeURIComponent(volume)}`;
  await uploadAll(client, route, new Map([[SEED_CONTENT, directory]]), progress, true);
}

/** Copies the volumes into the cluster, over any data there. The import is atomic, except with a limited token. */
export async function importVolumes(
  client: ApiClient,
  volumes: readonly FoundVolume[],
  progress: OnProgress,
): Promise<ReplacedData> {
  const sources = new Map<string, string>();
  for (const { name, directory, use } of volumes) {
    if (use?.path !== undefined) sources.set(use.path, directory);
    else if (use !== undefined)
      await uploadVolume(client, use, directory, (text) => progress(`${name}: ${text}`)).catch((error: unknown) => {
        if (!hasCode(error, 'already_exists')) throw error;
        progress(`${name}: not imported, the cluster already has this volume`);
      });
  }
  if (sources.size === 0) return { items: [] };
  const route = `imports?paths=${[...sources.keys()].join()}&replace=${volumes.some(({ use }) => use?.hasData)}`;
  return JSON.parse(await uploadAll(client, route, sources, progress, true));
}
