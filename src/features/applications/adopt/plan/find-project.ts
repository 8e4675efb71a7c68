import { existsSync } from 'node:fs';
import { dirname, join, resolve } from 'node:path';
import type Docker from 'dockerode';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { quoteWord } from '#model/shell-words.ts';
import { didYouMean } from '#model/suggest.ts';
import { type LoadOptions, loadProjectTools } from '#features/applications/compose/client.ts';
import type { AdoptFlags } from '../cli/adopt-flags.ts';
import { composeFileOf } from '../docker/compose-file.ts';
import { COMPOSE, engine, isOurs } from '../docker/containers.ts';
import { givenNameOf, inspectAll, isServiceOf, nameOf, projectOf, type ServiceContainer } from '../docker/inventory.ts';

// Finds a project's files and containers, given its name or the working directory.

export interface FoundProject {
  readonly name: string;
  readonly options: LoadOptions;
  readonly containers: readonly ServiceContainer[];
  /** A Compose file for containers that have none. The file is written when the adoption begins. */
  readonly generated?: { readonly path: string; readonly text: string; readonly differences: readonly string[] };
}

type Files = Pick<AdoptFlags, 'file' | 'envFile'>;

const UNKNOWN_HOME = '/nonexistent/home';

const labelOf = (info: Docker.ContainerInfo | undefined, key: string): string =>
  info?.Labels[`${COMPOSE}project.${key}`] ?? '';
const asName = (text: string): string =>
  text
    .toLowerCase()
    .replace(/[^a-z0-9_-]/g, '-')
    .slice(0, 63);

export const projectsIn = (all: readonly Docker.ContainerInfo[]): string[] =>
  [...new Set(all.flatMap((info) => (isOurs(info) ? [] : (projectOf(info) ?? []))))].sort();

/** `wanted` names a project or a container. By default, the project of the working directory is used. */
export async function findProject(
  all: readonly Docker.ContainerInfo[],
  wanted: string | undefined,
  files: Files,
): Promise<FoundProject> {
  const { localOptions } = await loadProjectTools();
  const name = wanted ?? (await nameOfThisFolder(all, files));
  const own = all.filter((info) => isServiceOf(name, info));
  if (own.length > 0) return await withFiles(name, own, files);
  const single = all.find(
    (info) =>
      !isOurs(info) &&
      ([nameOf(info), givenNameOf(info)].includes(name) || (name.length >= 12 && info.Id.startsWith(name))),
  );
  if (single !== undefined && wanted !== undefined) {
    const project = projectOf(single);
    if (project !== undefined)
      throw new TaskOrgError('invalid_input', `${name} is a container of the project ${project}`, {
        hint: `task-org adopt ${quoteWord(project)}`,
      });
    const own = asName(givenNameOf(single));
    return await withGeneratedFile(own, await inspectAll([single], own), files);
  }
  // After `docker compose down` only the folder and the volumes are left.
  if (wanted !== undefined && files.file.length === 0 && (await nameOfThisFolder([], files).catch(() => '')) !== name) {
    const known = [...projectsIn(all), ...all.filter((info) => !isOurs(info) && !projectOf(info)).map(nameOf)];
    throw new TaskOrgError('not_found', `Docker has no project or container ${name}${didYouMean(name, known)}`, {
      hint: 'docker compose ls -a lists the projects; for one without containers, name its file with -f',
    });
  }
  return { name, options: localOptions({ ...files, projectName: name }), containers: [] };
}

/** Runs `load`, and gives its error the hint unless the error names fields of a Compose file. */
export function withHint<T>(hint: string, load: () => T): T {
  try {
    return load();
  } catch (cause) {
    if (!(cause instanceof TaskOrgError) || cause.details.length > 0) throw cause;
    throw new TaskOrgError(cause.code, cause.message, { cause, hint });
  }
}

/** The containers' labels take precedence over the Compose file, because the project may have been started with `-p` or `-f`. */
export async function nameOfThisFolder(all: readonly Docker.ContainerInfo[], files: Files): Promise<string> {
  const { findProjectName, localOptions } = await loadProjectTools();
  const directory = files.file[0] === undefined ? process.cwd() : dirname(resolve(files.file[0]));
  const here = projectsIn(all.filter((info) => labelOf(info, 'working_dir') === directory));
  if (here.length > 1)
    throw new TaskOrgError('invalid_input', `Docker has several projects from this folder: ${here.join(', ')}`, {
      hint: 'name one: task-org adopt PROJECT',
    });
  if (here[0] !== undefined) return here[0];
  const hint = "run this in the project's folder, or name the project: task-org adopt PROJECT";
  const name = withHint(hint, () => findProjectName(localOptions(files)));
  const elsewhere = labelOf(
    all.find((info) => isServiceOf(name, info)),
    'working_dir',
  );
  if (elsewhere !== '' && !isWithin(directory, elsewhere) && existsSync(elsewhere))
    throw new TaskOrgError(
      'invalid_input',
      `Docker's project ${name} was started in ${elsewhere}, not in this folder`,
      {
        hint: `to adopt that one: task-org adopt ${name}`,
      },
    );
  return name;
}

async function withFiles(name: string, own: readonly Docker.ContainerInfo[], files: Files): Promise<FoundProject> {
  const { localOptions } = await loadProjectTools();
  const containers = await inspectAll(own);
  // The labels of the newest container name the files of the last `up`.
  const newest = own.toSorted((a, b) => b.Created - a.Created)[0];
  const directory = labelOf(newest, 'working_dir');
  const listed = (key: string): string[] =>
    labelOf(newest, key)
      .split(',')
      .flatMap((path) => (path ? resolve(directory, path) : []));
  const [file, envFile] = [
    listed('config_files'),
    files.envFile.length > 0 ? files.envFile : listed('environment_file'),
  ];
  if (files.file.length > 0)
    return {
      name,
      containers,
      options: await withEarlierHome(localOptions({ ...files, projectName: name }), containers),
    };
  if (file.length === 0 || !file.every((path) => existsSync(path)))
    return await withGeneratedFile(name, containers, files);
  const options = localOptions({ file, envFile, projectName: name, projectDirectory: directory });
  return {
    name,
    containers,
    options: await withEarlierHome(await withEarlierPwd(options, directory, containers), containers),
  };
}

/**
 * `${PWD}` in a Compose file was the directory in which Compose ran, which Docker does not record. That is the project's folder,
 * unless the containers' binds only agree with this shell's value.
 */
export async function withEarlierPwd(
  options: LoadOptions,
  directory: string,
  containers: readonly ServiceContainer[],
): Promise<LoadOptions> {
  const { loadProject, unlessInvalid } = await loadProjectTools();
  const mounted = new Set(containers.flatMap(({ container }) => container.Mounts.map(({ Source }) => resolve(Source))));
  const agreement = (one: LoadOptions): number =>
    [...(unlessInvalid(() => loadProject(one))?.services.values() ?? [])]
      .flatMap(({ volumes = [] }) => volumes)
      .filter(({ type, source = '' }) => type === 'bind' && mounted.has(resolve(source))).length;
  const inFolder = { ...options, environment: { ...options.environment, PWD: directory } };
  return agreement(options) > agreement(inFolder) ? options : inFolder;
}

/** `~` was the home directory of whoever ran Compose, while `adopt` runs as root. The containers' binds tell which one that was. */
export async function withEarlierHome(
  options: LoadOptions,
  containers: readonly ServiceContainer[],
): Promise<LoadOptions> {
  const { loadProject, unlessInvalid } = await loadProjectTools();
  const withHome = (HOME: string): LoadOptions => ({ ...options, environment: { ...options.environment, HOME } });
  const project = unlessInvalid(() => loadProject(withHome(UNKNOWN_HOME)));
  const homes = new Set<string>();
  for (const { service, container } of containers)
    for (const { source = '', target } of project?.allServices.get(service)?.volumes ?? []) {
      const mount = container.Mounts.find(({ Destination }) => Destination === resolve('/', target));
      if (mount === undefined || !isWithin(source, UNKNOWN_HOME)) continue;
      const mounted = resolve(mount.Source);
      const below = resolve(source).slice(UNKNOWN_HOME.length);
      if (mounted.endsWith(below)) homes.add(mounted.slice(0, mounted.length - below.length) || '/');
    }
  const [home, ...others] = homes;
  return home === undefined || others.length > 0 ? options : withHome(home);
}

/** A file from an earlier attempt is used as it is, since the user may have corrected it. */
async function withGeneratedFile(
  name: string,
  containers: readonly ServiceContainer[],
  files: Files,
): Promise<FoundProject> {
  const { localOptions } = await loadProjectTools();
  const path = join(process.cwd(), name, 'compose.yaml');
  const flags = { ...files, file: files.file.length > 0 ? files.file : [path], projectName: name };
  if (files.file.length > 0 || existsSync(path)) return { name, containers, options: localOptions(flags) };
  const context = { info: await engine().info(), networks: await engine().listNetworks() };
  const generated = { path, ...composeFileOf(name, containers, context) };
  return { name, containers, generated, options: localOptions(flags, { [path]: generated.text }) };
}
