import type { ApiClient } from '#client/api-client.ts';
import { isBindVolume, planMounts } from '#features/data/project-volumes/document.ts';
import { type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { NamedData } from '../service/lifecycle-schemas.ts';
import { withChoices } from '../translate/adoption.ts';
import { serviceMounts } from '../translate/stack.ts';
import { fetchAdoption } from './adoption.ts';
import { withImportedBinds } from './import-binds.ts';
import { projectInFolder } from './other-file.ts';
import { unlessInvalid } from './project.ts';

// What the project's files say about the data that `down -v` deletes.

/**
 * The volumes and the tasks that the files name, in any profile. Undefined stands for all of the stack's data: there is no file that
 * can be read, or `-p` is given without `-f`, with which Docker reads none either.
 */
export async function namedData(client: ApiClient, options: LoadOptions): Promise<NamedData | undefined> {
  if (projectInFolder(options) === undefined) return undefined;
  for (const profiles of [['*'], options.profiles]) {
    const loaded = unlessInvalid(() => loadProject({ ...options, profiles }));
    if (loaded === undefined) continue;
    const adoption = await fetchAdoption(client, loaded.name);
    const project = await withImportedBinds(client, withChoices(loaded, adoption?.choices));
    const named = unlessInvalid(() => {
      const services = serviceMounts(project);
      const { holdings, owners } = planMounts(project, services);
      const tasks = [...services.map(({ taskName }) => taskName), ...owners.flatMap(({ name }) => name ?? [])];
      return { volumes: [...new Set(holdings.map(({ volume }) => volume))], tasks };
    });
    if (named !== undefined) return named;
  }
  return undefined;
}

/** Docker's `down -v` leaves binds and external volumes alone. Here they share their backups with the other volumes. */
export function keptByDocker(project: string, volumes: readonly string[], options: LoadOptions): string[] {
  const { holdings = [], external = [] } =
    declaredMounts({ ...options, profiles: ['*'] }) ?? declaredMounts(options) ?? {};
  return volumes.flatMap((volume) => {
    const uses = holdings.filter((one) => one.volume === volume);
    const { path, dockerName = '' } = uses[0] ?? {};
    if (path !== undefined) return uses.some(({ isData }) => isData) ? path : [];
    if (external.includes(dockerName)) return `the external volume ${dockerName}`;
    return uses.length === 0 && isBindVolume(project, volume) ? `the bind ${volume}` : [];
  });
}

const declaredMounts = (options: LoadOptions) =>
  unlessInvalid(() => {
    const project = loadProject(options);
    const external = Object.values(project.model.volumes ?? {}).flatMap((one) => (one.external ? one.name : []));
    return { holdings: planMounts(project, serviceMounts(project)).holdings, external };
  });
