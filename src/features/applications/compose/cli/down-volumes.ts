import type { ApiClient } from '#client/api-client.ts';
import {
  isBindVolume,
  type KnownVolumes,
  type MountPlan,
  planMounts,
} from '#features/data/project-volumes/document.ts';
import { type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { NamedData } from '../service/lifecycle-schemas.ts';
import { withChoices } from '../translate/adoption.ts';
import { serviceMounts } from '../translate/stack.ts';
import { fetchAdoption } from './adoption.ts';
import { withStoredVolumes } from './identity.ts';
import { projectInFolder } from './other-file.ts';
import { unlessInvalid } from './project.ts';

// What the project's files say about the data that `down -v` deletes.

/**
 * The volumes and the tasks that the files name, in any profile. As in Docker, binds and external volumes are left out, unless Docker
 * has the project's present data. Undefined stands for all of the stack's data: there is no file that can be read, or `-p` is given
 * without `-f`, with which Docker reads none either.
 */
export async function namedData(client: ApiClient, options: LoadOptions): Promise<NamedData | undefined> {
  if (projectInFolder(options) === undefined) return undefined;
  for (const profiles of [['*'], options.profiles]) {
    const loaded = unlessInvalid(() => loadProject({ ...options, profiles }));
    if (loaded === undefined) continue;
    const adoption = await fetchAdoption(client, loaded.name);
    const project = await withStoredVolumes(client, withChoices(loaded, adoption?.choices));
    const named = unlessInvalid(() => {
      const services = serviceMounts(project);
      const { holdings, owners } = planMounts(project, services);
      const tasks = [...services.map(({ taskName }) => taskName), ...owners.flatMap(({ name }) => name ?? [])];
      const isUnderDocker = adoption !== undefined && adoption.phase !== 'adopted';
      const deleted = holdings.filter((one) => isUnderDocker || keptName(one) === undefined);
      return { volumes: [...new Set(deleted.map(({ volume }) => volume))], tasks };
    });
    if (named !== undefined) return named;
  }
  return undefined;
}

/** Names a writable bind or an external volume. */
function keptName(holding: MountPlan['holdings'][number]): string | undefined {
  const { path, importedFrom, adoptedFrom, isData, isExternal, dockerName } = holding;
  if (isExternal) return `the external volume ${dockerName}`;
  return isData ? (path ?? importedFrom ?? adoptedFrom) : undefined;
}

/** Names those of the volumes that Docker's `down -v` would leave alone, also if there is no file. */
export function keptByDocker(
  project: string,
  volumes: readonly string[],
  options: LoadOptions,
  knownVolumes: KnownVolumes = {},
): string[] {
  const holdingsWith = (profiles: LoadOptions['profiles']) =>
    unlessInvalid(() => {
      const loaded = { ...loadProject({ ...options, profiles }), knownVolumes };
      return planMounts(loaded, serviceMounts(loaded)).holdings;
    });
  const holdings = holdingsWith(['*']) ?? holdingsWith(options.profiles) ?? [];
  return volumes.flatMap((volume) => {
    const uses = holdings.filter((one) => one.volume === volume);
    if (uses.length > 0) return uses.flatMap((one) => keptName(one) ?? []).slice(0, 1);
    if (knownVolumes[volume]?.isExternal) return `the external volume ${knownVolumes[volume].name}`;
    return isBindVolume(project, volume) ? `the bind ${volume}` : [];
  });
}
