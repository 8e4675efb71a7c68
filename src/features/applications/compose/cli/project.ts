import { existsSync, statSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import type { Command } from 'commander';
import { readInput, readTextFile } from '#adapters/host/text-file.ts';
import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { CHECKOUT_FILE } from '#model/compose-file-names.ts';
import { didYouMean } from '#model/suggest.ts';
import type { Permissions, ProjectSettings, ProjectView } from '../files-schemas.ts';
import { unlessInvalid } from '../loader/diagnostics.ts';
import {
  discoverFiles,
  findProjectName,
  hasComposeFile,
  type LoadOptions,
  settingsOptions,
} from '../loader/load-project.ts';
import type { ServiceView, StackDetail, StackView } from '../schemas.ts';

export interface ProjectFlags {
  readonly file: readonly string[];
  readonly projectName?: string;
  readonly projectDirectory?: string;
  readonly profile?: readonly string[];
  readonly envFile?: readonly string[];
}

/** Undefined for a pipe, and outside Linux, where Docker does not pass a file's owner on. */
function permissionsOf(path: string): Permissions | undefined {
  const stat = process.platform === 'linux' && existsSync(path) ? statSync(path) : undefined;
  return stat?.isFile() ? { mode: stat.mode & 0o777, uid: stat.uid, gid: stat.gid } : undefined;
}

/** `checkout` writes secrets and configs for its user alone. Until their mode or owner is changed, they stand for the originals. */
function permissionsInCheckout(directory: string, { permissions }: ProjectSettings, path: string) {
  const actual = permissionsOf(path);
  if (actual?.mode !== 0o600 || actual.uid !== permissionsOf(join(directory, CHECKOUT_FILE))?.uid) return actual;
  return permissions && (permissions[relative(directory, path)] ?? actual);
}

/** `texts`: files that were read already. Each file is read once, because it may be a pipe. */
export function folderOptions(flags: ProjectFlags, texts: Readonly<Record<string, string>> = {}): LoadOptions {
  const cache = new Map(Object.entries(texts).map(([path, text]) => [resolve(path), text]));
  return {
    cwd: process.cwd(),
    environment: process.env,
    files: flags.file,
    name: flags.projectName,
    directory: flags.projectDirectory,
    envFiles: flags.envFile,
    profiles: flags.profile,
    permissionsOf,
    readFile: (path) => {
      // A directory called .env is often a Python environment.
      if (!cache.has(path) && existsSync(path) && !statSync(path).isDirectory()) cache.set(path, readTextFile(path));
      return cache.get(path);
    },
  };
}

/** These differ between shells by themselves, and often end up in paths. */
const AMBIENT = /^(PWD|OLDPWD|HOME|USER|LOGNAME|UID|GID|HOSTNAME|PATH|SHELL|LANG|TERM|XDG_\w+)$/;

/** Stored variables, unless this shell sets them on purpose. */
const withShell = (stored: Readonly<Record<string, string>>): LoadOptions['environment'] => ({
  ...stored,
  ...Object.fromEntries(Object.entries(process.env).filter(([name]) => !(name in stored && AMBIENT.test(name)))),
});

/** The project's folder, if `checkout` wrote it. */
export function findCheckout(options: LoadOptions): string | undefined {
  const { files = [], readFile } = options;
  const start = resolve(options.directory ?? dirname(files[0] ?? '.'));
  const hasSettings = (directory: string): boolean => existsSync(join(directory, CHECKOUT_FILE));
  const isNamed = files.length > 0 || options.directory !== undefined;
  const above = () => (isNamed ? undefined : unlessInvalid(() => dirname(discoverFiles(start, readFile)[0] ?? start)));
  const directory = hasSettings(start) ? start : above();
  return directory !== undefined && hasSettings(directory) ? directory : undefined;
}

/** In a folder that `checkout` wrote, the stack's name and options are the defaults. */
export function withCheckout(
  options: LoadOptions,
  directory: string,
  settings: ProjectSettings & { name: string },
): LoadOptions {
  const { files = [], envFiles = [], profiles = [] } = options;
  const environment = withShell({ ...settings.variables, COMPOSE_PROJECT_NAME: settings.name });
  // Another stack must not get this one's host paths.
  const isOther = (options.name || environment.COMPOSE_PROJECT_NAME) !== settings.name;
  return {
    ...options,
    ...settingsOptions(isOther ? { ...settings, hostPaths: {} } : settings, directory),
    environment,
    permissionsOf: (file) => permissionsInCheckout(directory, settings, file),
    ...(files.length > 0 && { files }),
    ...(envFiles.length > 0 && { envFiles }),
    ...(profiles.length > 0 && { profiles }),
  };
}

/** A second read would be empty, and the project would then take the folder's name. */
let standardInput: Promise<string> | undefined;

export async function loadOptions(compose: Command): Promise<LoadOptions> {
  const flags = compose.opts<ProjectFlags>();
  const options = folderOptions(
    flags,
    flags.file.includes('-') ? { '-': await (standardInput ??= readInput('-')) } : {},
  );
  const directory = findCheckout(options);
  if (directory === undefined) return options;
  // Loading the schemas would take as long as the rest of `ps`.
  return withCheckout(options, directory, (await import('./checkout-settings.ts')).readSettings(directory));
}

/** With `-p` alone, where no Compose file is found: the files that the cluster has. */
export async function optionsOrStored(compose: Command, connect: () => ApiClient): Promise<LoadOptions> {
  const options = await loadOptions(compose);
  const { name, envFiles = [], profiles = [] } = options;
  if (!name || hasComposeFile(options)) return options;
  const stored = await fetchProject(connect(), name).catch(ignoreNotFound);
  if (stored === undefined) return options;
  const own = (await import('../stored-project.ts')).storedOptions(name, stored.project);
  const local = envFiles.map((path) => resolve(path));
  return {
    ...own,
    stored,
    environment: withShell(stored.project.variables),
    readFile: (path) => (local.includes(path) ? options : own).readFile(path),
    ...(local.length > 0 && { envFiles: local }),
    ...(profiles.length > 0 && { profiles }),
  };
}

export { unlessInvalid };

export const projectName = async (compose: Command): Promise<string> => findProjectName(await loadOptions(compose));
export const stackRoute = (name: string): string => `/v1/stacks/${encodeURIComponent(name)}`;

/** Whether the stack is a test stack, which has nothing to do with the files here. A failure shows in the request that follows. */
export async function isTestStack(client: ApiClient, name: string): Promise<boolean> {
  const listing = await client.get<{ items: StackView[] }>('/v1/stacks').catch(() => undefined);
  return listing?.items.some((stack) => stack.name === name && stack.copyOf !== undefined) === true;
}

export const fetchProject = (client: ApiClient, name: string, revision?: number): Promise<ProjectView> =>
  client.get(`${stackRoute(name)}/project${queryString({ revision })}`);

/** Without estimates and the state of its copies, for which the peer would ask other machines. */
export const fetchStack = (client: ApiClient, name: string): Promise<StackDetail> =>
  client.get(`${stackRoute(name)}?quick=true`);

/** The named services of a deployed stack, or all. */
export const fetchServices = async (
  client: ApiClient,
  stack: string,
  names: readonly string[],
): Promise<ServiceView[]> => servicesOf(await fetchStack(client, stack), names);

export function servicesOf({ name: stack, tasks }: StackDetail, names: readonly string[]): ServiceView[] {
  const known = tasks.map(({ service }) => service).filter(Boolean);
  const unknown = names.find((name) => !known.includes(name));
  if (unknown !== undefined)
    throw new TaskOrgError('not_found', `stack ${stack} has no service ${unknown}${didYouMean(unknown, known)}`);
  return tasks.filter(({ service }) => (names.length === 0 ? known : names).includes(service));
}

/** All services. A project that is not deployed has none, as in Docker. */
export const fetchAllServices = async (client: ApiClient, stack: string): Promise<ServiceView[]> =>
  (await fetchServices(client, stack, []).catch(ignoreNotFound)) ?? [];
