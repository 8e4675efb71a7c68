import type { ApiClient } from '#client/api-client.ts';
import { shortList } from '#model/short-list.ts';
import { confirm } from '#terminal/confirm.ts';
import { printWarnings } from '#terminal/output.ts';
import { projectVolumes } from '#features/data/project-volumes/client.ts';
import {
  isBindVolume,
  type KnownVolumes,
  type MountPlan,
  planMounts,
} from '#features/data/project-volumes/document.ts';
import { findProjectName, type LoadOptions, loadProject } from '../loader/load-project.ts';
import type { NamedData } from '../service/lifecycle-schemas.ts';
import { withAdoptedHome, withChoices } from '../translate/adoption.ts';
import { serviceMounts } from '../translate/stack.ts';
import { fetchAdoption } from './adoption.ts';
import { fetchIdentity, withStoredVolumes } from './identity.ts';
import { projectInFolder } from './other-file.ts';
import { unlessInvalid } from './project.ts';

// What the project's files say about the data that `down -v` deletes.

/**
 * The volumes and the tasks of the files' enabled services, or of the `chosen` ones. As in Docker, binds and external volumes are left
 * out, unless Docker has the project's present data. Undefined stands for all of the stack's data: there is no file that can be read,
 * or `-p` is given without `-f`, with which Docker reads none either.
 */
export async function namedData(
  client: ApiClient,
  options: LoadOptions,
  chosen?: readonly string[],
): Promise<NamedData | undefined> {
  const enabled = projectInFolder(options);
  if (enabled === undefined) return undefined;
  // Which task holds a volume can depend on the services of other profiles.
  for (const profiles of [['*'], options.profiles]) {
    const loaded = unlessInvalid(() => loadProject({ ...options, profiles }));
    if (loaded === undefined) continue;
    const adoption = await fetchAdoption(client, loaded.name);
    const atHome = loadProject({ ...withAdoptedHome(options, adoption?.choices), profiles });
    const project = await withStoredVolumes(client, withChoices(atHome, adoption?.choices));
    const isUnderDocker = adoption !== undefined && adoption.phase !== 'adopted';
    const isChosen = (service: string): boolean =>
      chosen?.includes(service) ?? (isUnderDocker || enabled.services.has(service));
    const named = unlessInvalid(() => {
      const services = serviceMounts(project);
      const { holdings, owners } = planMounts(project, services);
      const own = serviceMounts({
        ...project,
        services: new Map([...project.services].filter(([name]) => isChosen(name))),
      });
      const used = planMounts(project, own).holdings.map(({ volume }) => volume);
      const isUsed = (owner: string): boolean =>
        holdings.some(({ task, volume }) => task === owner && used.includes(volume));
      const tasks = [
        ...own.map(({ taskName }) => taskName),
        ...owners.flatMap(({ name }) => name ?? []).filter((name) => own.length === services.length || isUsed(name)),
      ];
      const deleted = holdings.filter(
        (one) => used.includes(one.volume) && (isUnderDocker || keptName(one) === undefined),
      );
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

/** Asks before data is deleted that Docker would keep, or that the trash cannot take. Returns true if there is any of the latter. */
export async function confirmDeletion(
  client: ApiClient,
  options: LoadOptions,
  named: NamedData | undefined,
  yes: boolean | undefined,
): Promise<true | undefined> {
  const name = findProjectName(options);
  const isDeleted = (volume: string): boolean => named?.volumes.includes(volume) ?? true;
  const identity = await fetchIdentity(client, name);
  const unprotected = identity?.unprotected.filter(isDeleted) ?? [];
  const stored = yes ? [] : (await projectVolumes(client, name)).filter(isDeleted);
  const binds = keptByDocker(name, stored, options, identity?.volumes);
  const warnings: string[] = [];
  if (binds.length > 0)
    warnings.push(`unlike Docker, this also deletes the cluster's data of ${binds.join(', ')}, with its backups`);
  if (unprotected.length > 0)
    warnings.push(
      `the data of ${shortList(unprotected, 10)} has no backups, so it is deleted for good, without the trash`,
    );
  printWarnings(warnings);
  if (warnings.length > 0) await confirm('Delete it?', yes);
  return unprotected.length > 0 || undefined;
}
