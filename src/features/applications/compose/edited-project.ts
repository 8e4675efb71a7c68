import { resolve } from 'node:path';
import type { AdoptionChoices, FolderLink } from '#core/state/adoptions.ts';
import { TaskOrgError } from '#model/errors.ts';
import { overlaps } from '#model/host-paths.ts';
import {
  type DeployedTask,
  type KnownVolumes,
  namedVolumesOf,
  planMounts,
} from '#features/data/project-volumes/document.ts';
import { MAX_EXPANDED_SIZE, textStack } from './document.ts';
import type { StoredProject } from './files-schemas.ts';
import { loadProject, type Project, servicesToUpdate } from './loader/load-project.ts';
import type { StackNetwork } from './model.ts';
import { FROM_FOLDER, mountSettings, planStoredMounts, storedBytes, storedOptions } from './stored-project.ts';
import { withChoices } from './translate/adoption.ts';
import { joinDockerNetworks } from './translate/docker-networks.ts';
import { remainingTasks } from './translate/groups.ts';
import { HOW_TO_MOVE_OUT, pathsToImport, enclosingBindVolumes } from './translate/mount-kinds.ts';
import { sortMounts } from './translate/mounts.ts';
import { imageOf } from './translate/names.ts';
import { asksForReplication, setProjectReplication } from './translate/replication.ts';
import { serviceMounts } from './translate/stack.ts';

// Translates files that were pasted or edited in the page, without any I/O.

export interface EditedProject {
  readonly name: string;
  /** The deployed project, with the edited files and variables in place of its own. */
  readonly stored: StoredProject;
  readonly removeOrphans: boolean | undefined;
  readonly deployed: readonly DeployedTask[];
  readonly choices: AdoptionChoices | undefined;
  readonly importedBinds: readonly string[];
  readonly folderLinks?: readonly FolderLink[];
  readonly commonDevices?: readonly string[];
  /** The sources of the stack's present binds of host paths. */
  readonly hostBinds: readonly string[];
  readonly seeds: Readonly<Record<string, string>>;
  readonly knownVolumes: KnownVolumes;
  readonly images: readonly string[];
  readonly dockerNetworks: Readonly<Record<string, string>>;
}

export interface EditLookups {
  readonly networkOf: (name: string) => StackNetwork | undefined;
  /** The last upload of the bind that this seed belongs to. */
  readonly newestSeed: (seed: string) => string | undefined;
}

/** Translates the edited files into a stack. Throws invalid_input. */
export function stackFromFiles(edit: EditedProject, { networkOf, newestSeed }: EditLookups) {
  const { stored, seeds } = edit;
  const project = {
    ...withChoices(load(edit), edit.choices),
    importedBinds: edit.importedBinds,
    folderLinks: edit.folderLinks ?? [],
    commonDevices: edit.commonDevices ?? [],
    knownVolumes: edit.knownVolumes,
  };
  const { diagnostics, model } = project;
  for (const [name, service] of project.services)
    if (service.build && !edit.images.includes(imageOf(project, name)))
      diagnostics[service.image ? 'warn' : 'error'](
        diagnostics.locate(service, 'build'),
        `needs the project directory; name an image, or ${FROM_FOLDER}`,
      );
  checkHostPaths(project, edit);
  for (const [network, machine] of Object.entries(edit.dockerNetworks)) joinDockerNetworks(project, machine, [network]);
  const settings = model['x-task-org'] ?? {};
  if (
    stored.replication &&
    settings.replication &&
    asksForReplication(settings.replication) !== (stored.replication === 'sync')
  )
    diagnostics.warn(
      diagnostics.locate(settings, 'replication'),
      `is ignored, since the stack was deployed with --replication ${stored.replication}`,
    );
  setProjectReplication(project, stored.replication);
  const deployed = remainingTasks(project, edit.deployed, edit.removeOrphans);
  const planned = (): ReturnType<typeof planStoredMounts> =>
    planStoredMounts(
      project,
      deployed,
      (volume, empty) => seeds[volume] ?? newestSeed(empty),
      // A stored bind may start empty only if it was deployed empty, since its folder may have had files.
      (volume, empty) => !(volume in stored.binds) || stored.deployed?.seeds[volume] === empty,
    );
  const { plan, ...stack } = textStack(project, networkOf, planned, (path) => storedBytes(stored, path));
  return {
    ...stack,
    emptySeeds: plan.emptySeeds,
    project: { ...stored, ...mountSettings(project, plan), storage: [...project.storage] },
  };
}

/** Loads the project, including the services that were deployed by name or in another profile. */
function load({ name, stored, deployed }: EditedProject): Project {
  const options = { ...storedOptions(name, stored), maxSize: MAX_EXPANDED_SIZE };
  return loadProject({ ...options, services: servicesToUpdate(options, deployed) });
}

/** A bind's data is either at its path or in a volume, and only `up` can move it. */
function checkHostPaths(project: Project, { stored, hostBinds, seeds }: EditedProject): void {
  const { directory, diagnostics, relativePaths, hostPaths } = project;
  const [sorted, imports] = [sortMounts(project), pathsToImport(project)];
  const wasCopied = (path: string): boolean => enclosingBindVolumes(project, path).some((volume) => volume in seeds);
  for (const [service, { volumes = [] }] of project.services)
    for (const mount of volumes.filter(({ type }) => type === 'bind')) {
      const written = resolve(mount.source ?? '');
      const path = hostPaths.get(written) ?? written;
      const refuse = (message: string): void => diagnostics.error(diagnostics.locate(mount), message);
      const { binds = [], mounts = [] } = sorted.get(service) ?? {};
      if (imports.includes(path))
        refuse('needs the project directory; run task-org compose up on the machine with its files');
      else if (mounts.some(({ type, source }) => type === 'bind' && source === written)) {
        const onHost = [...hostBinds, ...Object.values(stored.hostPaths)];
        if (
          !wasCopied(written) &&
          onHost.some((one) => one === path || (isBelow(one, directory) && overlaps(one, path)))
        )
          refuse(`its data is in ${path} of a machine; keep its kind, or ${FROM_FOLDER}`);
      } else if (binds.some(({ source }) => source === path) && !hostBinds.includes(path) && !hostPaths.has(written)) {
        if (wasCopied(written)) refuse(`the cluster has its present data; keep its kind copied, or ${HOW_TO_MOVE_OUT}`);
        else if (relativePaths.has(written)) refuse('a path of the machine must be absolute here');
      }
    }
}

const isBelow = (path: string, directory: string): boolean => path.startsWith(`${directory}/`);

/** The named volumes of files that were stored without a list of them. Each is stored under its key. */
export function volumesOfFiles({ name, stored }: Pick<EditedProject, 'name' | 'stored'>): KnownVolumes {
  const options = { ...storedOptions(name, stored), maxSize: MAX_EXPANDED_SIZE };
  for (const profiles of [['*'], options.profiles])
    try {
      const project = loadProject({ ...options, profiles });
      return namedVolumesOf(planMounts(project, serviceMounts(project)));
    } catch (error) {
      if (!(error instanceof TaskOrgError)) throw error;
    }
  return {};
}

/** Empty if the files cannot be read. */
export function namesInFiles({ name, stored }: Pick<EditedProject, 'name' | 'stored'>): string[] {
  const options = { ...storedOptions(name, stored), maxSize: MAX_EXPANDED_SIZE };
  for (const profiles of [['*'], options.profiles])
    try {
      const { volumes, networks, secrets, configs } = loadProject({ ...options, profiles }).model;
      return [volumes, networks, secrets, configs].flatMap((all) =>
        Object.values(all ?? {}).flatMap((one) => one?.name ?? []),
      );
    } catch (error) {
      if (!(error instanceof TaskOrgError)) throw error;
    }
  return [];
}
