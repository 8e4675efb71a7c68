import { basename, dirname, join, relative, resolve } from 'node:path';
import type { AdoptionChoices, FolderLink } from '#core/state/adoptions.ts';
import { TaskOrgError } from '#model/errors.ts';
import { SourceScalar } from '#model/schema-coerce.ts';
import type { KnownVolumes } from '#features/data/project-volumes/document.ts';
import type { Permissions, ProjectSettings, ProjectView } from '../files-schemas.ts';
import { Diagnostics } from './diagnostics.ts';
import type { ComposeFile, Service } from './file-schema.ts';
import { interpolate, type Variables } from './interpolate.ts';
import { addKindLines, checkMountKinds } from './mount-kinds.ts';
import {
  addContainerDependencies,
  addDefaults,
  resolveEnvFiles,
  resolveResources,
  selectServices,
} from './normalize.ts';
import { ProjectReader, type ReadFile, type Source } from './read-files.ts';
import { isMap } from './readers.ts';
import { seccompFile } from './seccomp.ts';
import { COMPOSE_FILE_NAMES } from '#model/compose-file-names.ts';

export interface LoadOptions {
  readonly cwd: string;
  readonly environment: Readonly<Record<string, string | undefined>>;
  readonly readFile: ReadFile;
  /** Reads the files of secrets and configs, in place of the file system. */
  readonly readBytes?: (path: string) => Uint8Array | undefined;
  /** Absent where there is no folder. The permissions are then those in `kept`. */
  readonly permissionsOf?: (path: string) => Permissions | undefined;
  /** By volume: the binds that keep these seeds, and whose directories are not read. */
  readonly seeds?: ReadonlyMap<string, string>;
  /** By volume: where the files of binds and adopted folders are read, in place of their own paths. */
  readonly bindSources?: ReadonlyMap<string, string>;
  readonly files?: readonly string[] | undefined;
  readonly name?: string | undefined;
  readonly directory?: string | undefined;
  readonly envFiles?: readonly string[] | undefined;
  readonly profiles?: readonly string[] | undefined;
  /** The values of `--storage`. */
  readonly storage?: readonly string[] | undefined;
  /** How the project was deployed, if these files come from the cluster. */
  readonly kept?: ProjectSettings;
  /** Set if there is no folder, so that everything comes from the cluster. */
  readonly stored?: ProjectView;
  /** Limit on the expanded project, in characters. */
  readonly maxSize?: number;
  /** Only these services and their dependencies, whatever their profiles. */
  readonly services?: readonly string[] | undefined;
}

export interface Project {
  readonly name: string;
  readonly directory: string;
  readonly files: readonly string[];
  /** In Docker's long form, with only the selected services and the resources that they use. */
  readonly model: ComposeFile;
  /** The selected services, each after its dependencies. */
  readonly services: ReadonlyMap<string, Service>;
  /** Also those that are not selected. */
  readonly allServices: ReadonlyMap<string, Service>;
  readonly variables: Variables;
  readonly relativePaths: ReadonlySet<string>;
  /** All files that were read, by path. */
  readonly sources: ReadonlyMap<string, Source>;
  /** Of those files, and of the files of secrets and configs, where they are known. */
  readonly permissions: ReadonlyMap<string, Permissions>;
  /** The files with its variables, unless that is only the `.env` in its directory. */
  readonly envFiles: readonly string[];
  /** The values of `--storage` that apply. */
  readonly storage: readonly string[];
  /** Where relative binds that are not copied were deployed, by their path in this directory. */
  readonly hostPaths: ReadonlyMap<string, string>;
  /** Host paths that are volumes in the cluster. The loader does not know them. */
  readonly importedBinds?: readonly string[];
  /** The named volumes that the cluster has of this project. The loader does not know them. */
  readonly knownVolumes?: KnownVolumes;
  /** The cluster's shared folders that it may mount. The loader does not know them. */
  readonly folderLinks?: readonly FolderLink[];
  /** The devices that every machine of the cluster has. The loader does not know them. */
  readonly commonDevices?: readonly string[];
  /** Of an adopted project. The loader does not know them either. */
  readonly choices?: AdoptionChoices;
  readonly diagnostics: Diagnostics;
}

const OVERRIDE_NAMES = [
  'compose.override.yml',
  'compose.override.yaml',
  'docker-compose.override.yml',
  'docker-compose.override.yaml',
];

/** Throws invalid_input with the file and line of every mistake. */
export function loadProject(options: LoadOptions): Project {
  const { reader, ...located } = locateProject(options);
  const { files, directory, variables, name } = located;
  const { diagnostics, relativePaths, sources } = reader;
  const model = reader.read(files, { directory, variables, trail: [] }, () => '--file');
  diagnostics.dropResolvedErrors(model);
  diagnostics.throwErrors();
  if (Object.keys(model).length === 0) throw new TaskOrgError('invalid_input', `${files[0]} is empty`);
  const allServices = new Map(Object.entries(model.services ?? {}));
  for (const service of allServices.values()) addDefaults(service, directory);
  addContainerDependencies(allServices);
  const profiles = options.profiles?.length ? options.profiles : splitList(variables.get('COMPOSE_PROFILES'), ',');
  const services = selectServices(allServices, profiles, options.services ?? [], diagnostics);
  for (const [key, service] of services)
    resolveEnvFiles(service, reader, reader.includedVariables.get(key) ?? variables);
  for (const { security_opt: options = [] } of services.values())
    for (const path of options.flatMap((option) => seccompFile(option, directory) ?? [])) reader.keepFile(path);
  model.name = name;
  model.services = Object.fromEntries(services);
  delete model.version;
  resolveResources(model, diagnostics);
  const storage = [...(options.storage ?? [])];
  addKindLines({ allServices, diagnostics }, storage);
  for (const flag of options.kept?.storage ?? [])
    try {
      addKindLines({ allServices, diagnostics }, [flag]);
      if (!storage.includes(flag)) storage.push(flag);
    } catch (error) {
      // The files have dropped that mount, or give it a kind themselves.
      if (!(error instanceof TaskOrgError)) throw error;
    }
  const hostPaths = new Map(
    Object.entries(options.kept?.hostPaths ?? {}).map(([path, host]) => [resolve(directory, path), host]),
  );
  checkMountKinds({ allServices, diagnostics });
  diagnostics.throwErrors();
  const valueFiles = [model.secrets, model.configs]
    .flatMap((all) => Object.values(all ?? {}))
    .flatMap(({ file }) => file ?? []);
  const permissions = readPermissions(options, directory, [...sources.keys(), ...valueFiles]);
  return {
    ...located,
    model,
    services,
    allServices,
    relativePaths,
    sources,
    permissions,
    storage,
    hostPaths,
    diagnostics,
  };
}

function readPermissions({ permissionsOf, kept }: LoadOptions, directory: string, paths: readonly string[]) {
  const permissions = new Map<string, Permissions>();
  for (const path of paths) {
    const found = permissionsOf ? permissionsOf(path) : kept?.permissions?.[relative(directory, path)];
    if (found) permissions.set(path, found);
  }
  return permissions;
}

/** The services to name, so that those which were deployed by name or in another profile are updated too. Empty if there are none. */
export function servicesToUpdate(options: LoadOptions, deployed: readonly { readonly service?: string }[]): string[] {
  const { services, allServices } = loadProject(options);
  const others = deployed.flatMap(({ service = '' }) =>
    allServices.has(service) && !services.has(service) ? service : [],
  );
  return others.length === 0 ? [] : [...services.keys(), ...others];
}

/** Needs no file if the name is given, and otherwise reads only `name`, so that `down` works on a project with mistakes. */
export function findProjectName(options: LoadOptions): string {
  const given = options.name || options.environment.COMPOSE_PROJECT_NAME;
  return given ? checkName(given) : locateProject(options).name;
}

/** The options for reading a stored project in `directory`. */
export function settingsOptions(settings: ProjectSettings, directory: string) {
  const absolute = (paths: readonly string[]): string[] => paths.map((path) => resolve(directory, path));
  const { composeFiles, envFiles, profiles } = settings;
  return { directory, files: absolute(composeFiles), envFiles: absolute(envFiles), profiles, kept: settings };
}

/** False only if no Compose file is named or found. */
export function hasComposeFile(options: LoadOptions): boolean {
  try {
    return locateProject(options).files.length > 0;
  } catch (error) {
    return !(error instanceof NoComposeFile);
  }
}

class NoComposeFile extends TaskOrgError {}

const splitList = (text: string | undefined, separator: string): string[] =>
  (text ?? '')
    .split(separator)
    .map((item) => item.trim())
    .filter(Boolean);

function locateProject(options: LoadOptions) {
  const { cwd, environment } = options;
  const reader = new ProjectReader(options.readFile, new Diagnostics(cwd, options.maxSize));
  const absolute = (paths: readonly string[]): string[] => paths.map((path) => resolve(cwd, path));
  const shell = new Map(
    Object.entries(environment).filter((entry): entry is [string, string] => entry[1] !== undefined),
  );
  const envFiles = absolute(
    options.envFiles?.length ? options.envFiles : splitList(environment.COMPOSE_ENV_FILES, ','),
  );
  const isEnvDisabled = envFiles.length === 0 && /^(1|true)$/i.test(environment.COMPOSE_DISABLE_ENV_FILE ?? '');
  const withEnvFiles = (outer: Map<string, string>, directory: string): Map<string, string> =>
    isEnvDisabled ? outer : reader.variables(outer, directory, envFiles, () => '--env-file');
  let files = absolute(options.files ?? []);
  const start = resolve(cwd, options.directory ?? dirname(files[0] ?? '.'));
  // This first .env can itself name the files.
  let variables = withEnvFiles(shell, start);
  if (files.length === 0)
    files = absolute(splitList(variables.get('COMPOSE_FILE'), variables.get('COMPOSE_PATH_SEPARATOR') || ':'));
  if (files.length === 0) files = discoverFiles(start, options.readFile);
  const directory = resolve(cwd, options.directory ?? dirname(files[0] ?? '.'));
  if (directory !== start) variables = withEnvFiles(variables, directory);
  const declared = declaredName(reader, files, variables);
  reader.diagnostics.throwErrors();
  const name = checkName(
    options.name || variables.get('COMPOSE_PROJECT_NAME') || normalizeName(declared || basename(directory)),
  );
  const hasOuterEnv = directory !== start && envFiles.length === 0 && reader.sources.has(join(start, '.env'));
  if (hasOuterEnv)
    envFiles.push(...[directory, start].map((one) => join(one, '.env')).filter((one) => reader.sources.has(one)));
  return { reader, files, envFiles, directory, name, variables: variables.set('COMPOSE_PROJECT_NAME', name) };
}

export function discoverFiles(start: string, readFile: ReadFile): string[] {
  for (let directory = start; ; directory = dirname(directory)) {
    const [main, override] = [COMPOSE_FILE_NAMES, OVERRIDE_NAMES].map((names) =>
      names.map((name) => join(directory, name)).find((path) => readFile(path) !== undefined),
    );
    if (main !== undefined) return override === undefined ? [main] : [main, override];
    if (dirname(directory) === directory)
      throw new NoComposeFile('invalid_input', `there is no compose.yaml in ${start} or above it`, {
        hint: 'name the file with -f, or a deployed project with -p',
      });
  }
}

function declaredName(reader: ProjectReader, files: readonly string[], variables: Variables): string | undefined {
  const name = files
    .flatMap((file) => reader.documents(file, () => '--file'))
    .map(({ value }) => (isMap(value) ? value.name : undefined))
    .findLast(Boolean);
  if (typeof name !== 'string') return name instanceof SourceScalar ? name.text : undefined;
  return reader.diagnostics.attempt(
    () => 'name',
    () => interpolate(name, { get: (key) => reader.diagnostics.variable(variables, key), onUnset: () => {} }),
  );
}

const normalizeName = (name: string): string =>
  name
    .toLowerCase()
    .replace(/[^a-z0-9_-]/g, '')
    .replace(/^[_-]+/, '');

function checkName(name: string): string {
  if (name !== '' && name.length <= 63 && name === normalizeName(name)) return name;
  throw new TaskOrgError('invalid_input', name ? `'${name}' is not a valid project name` : 'the project has no name', {
    hint: 'set name: in the file, or use -p: up to 63 lowercase letters, digits, - and _, the first a letter or digit',
  });
}
