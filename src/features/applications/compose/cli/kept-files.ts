import { existsSync, readFileSync, statSync } from 'node:fs';
import { hostname } from 'node:os';
import { basename, relative, resolve } from 'node:path';
import type { ApiClient } from '#client/api-client.ts';
import { sameValue } from '#core/state/stable.ts';
import { formatTime } from '#model/dates.ts';
import { ignoreNotFound } from '#model/errors.ts';
import { plainText } from '#model/plain-text.ts';
import { printWarnings } from '#terminal/output.ts';
import { ignoreUnavailable } from '#features/data/project-volumes/client.ts';
import type { MountPlan } from '#features/data/project-volumes/document.ts';
import type { RevisionList, StoredProject } from '../files-schemas.ts';
import { discoverFiles, type LoadOptions, loadProject, type Project } from '../loader/load-project.ts';
import { isFromGit, mountSettings, storedOptions } from '../stored-project.ts';
import { projectValues } from '../translate/values.ts';
import { fetchProject, stackRoute, unlessInvalid } from './project.ts';
import { confirmUp, type UpFlags } from './up-flags.ts';

// Collects the project files that the cluster stores, and checks them against edits made in the page.

type ReadBytes = (path: string) => Uint8Array | string | undefined;

/** Returns undefined if the peer is unreachable, or refuses the token. */
export const fetchRevisions = (client: ApiClient, name: string): Promise<RevisionList | undefined> =>
  client.get<RevisionList>(`${stackRoute(name)}/revisions`).catch(ignoreUnavailable);

export const regularFile = (path: string): Buffer | undefined => {
  try {
    return statSync(path).isFile() ? readFileSync(path) : undefined;
  } catch {
    return undefined;
  }
};

/** Returns the text with its original line endings and byte order mark, which the loader has removed. */
function asWritten(path: string, text: string): string {
  const raw = regularFile(path)?.toString();
  return raw !== undefined && plainText(raw) === text ? raw : text;
}

/** Builds the project to store. `values` has the secrets and configs read so far, since a pipe can be read only once. */
export function captureProject(
  options: LoadOptions,
  project: Project,
  plan: MountPlan,
  { values, replication }: { values: ReadonlyMap<string, ReturnType<ReadBytes>>; replication: UpFlags['replication'] },
): StoredProject {
  const { directory } = project;
  // The files of all profiles are stored, so that another profile can be enabled later.
  const all = unlessInvalid(() => loadProject({ ...options, services: [], profiles: ['*'] })) ?? project;
  const resources = { ...options.stored?.project.resources };
  const keep: ReadBytes = (path) => {
    const value = values.get(path) ?? (options.stored ? undefined : (options.readBytes ?? regularFile)(path));
    if (value !== undefined) resources[relative(directory, path)] = Buffer.from(value).toString('base64');
    return '';
  };
  unlessInvalid(() => projectValues(all, keep, 'warn'));
  const nameOf = (path: string): string =>
    relative(directory, basename(path) === '-' ? resolve(directory, 'standard-input.yaml') : path);
  const position = (path: string): number => (project.files.includes(path) ? project.files.indexOf(path) : 1000);
  const files = [...new Map([...project.sources, ...all.sources])]
    .sort(([a], [b]) => position(a) - position(b))
    .map(([path, { role, text }]) => ({
      path: nameOf(path),
      role,
      text: options.stored ? text : asWritten(path, text),
    }));
  const used = [project, all].flatMap(({ diagnostics }) => [...diagnostics.usedVariables]);
  const variables = [...used, 'COMPOSE_PROFILES', 'COMPOSE_DISABLE_ENV_FILE'].flatMap((name) => {
    const value = name === 'COMPOSE_PROJECT_NAME' ? undefined : options.environment[name];
    return typeof value === 'string' ? [[name, value] as const] : [];
  });
  const permissions = {
    ...options.stored?.project.permissions,
    ...Object.fromEntries([...project.permissions, ...all.permissions].map(([path, one]) => [nameOf(path), one])),
  };
  // A cluster that knows no volumes has members that would refuse this field.
  const keepsPermissions = project.knownVolumes !== undefined && Object.keys(permissions).length > 0;
  const usual = unlessInvalid(() => discoverFiles(directory, options.readFile));
  const isUsual = sameValue(usual, project.files) && !project.variables.has('COMPOSE_FILE');
  return {
    directory,
    files: [...new Map([...(options.stored?.project.files ?? []), ...files].map((file) => [file.path, file])).values()],
    resources,
    ...(keepsPermissions && { permissions }),
    variables: Object.fromEntries(variables),
    composeFiles: isUsual ? [] : project.files.map(nameOf),
    envFiles: project.envFiles.map(nameOf),
    profiles: [...(options.profiles ?? [])],
    storage: [...project.storage],
    ...(replication && { replication }),
    ...mountSettings(project, plan),
  };
}

const textsOf = ({ files }: StoredProject) => Object.fromEntries(files.map(({ path, text }) => [path, text]));

const composeTextsOf = ({ files }: StoredProject): string[] =>
  files.flatMap(({ role, text }) => (role === 'compose' ? plainText(text) : []));

/** Names the files of variables and the variables that the cluster has and `local` lacks, as a fresh clone lacks its `.env`. */
export async function lostValues(client: ApiClient, project: Project, local: StoredProject): Promise<string[]> {
  const stored = (await fetchProject(client, project.name).catch(ignoreNotFound))?.project;
  if (stored === undefined) return [];
  const before = unlessInvalid(() => loadProject(storedOptions(project.name, stored)));
  const isLost = (path: string): boolean => !(path in textsOf(local) || existsSync(resolve(local.directory, path)));
  return [
    ...stored.files.flatMap(({ role, path }) => (role === 'env' && isLost(path) ? `the file ${path}` : [])),
    ...[...project.diagnostics.unsetVariables.keys()].flatMap((name) =>
      before?.variables.get(name) ? `the variable ${name}` : [],
    ),
  ];
}

/**
 * Returns a check that asks, once for each edit in the page, if `local` would undo it.
 * The check resolves to the edit if `local` includes it.
 */
export function editCheck(client: ApiClient, name: string, options: LoadOptions, local: StoredProject, flags: UpFlags) {
  let answered: number | undefined;
  return async (): Promise<StoredProject['edit']> => {
    const { edit: last } = (await fetchRevisions(client, name)) ?? {};
    if (last === undefined || last.at === answered) return undefined;
    const { project, revision } = await fetchProject(client, name);
    const { edit = last } = project;
    const folder = `${hostname()}:${local.directory}`;
    if (options.kept?.edit?.at === edit.at) return edit;
    const isSame = sameValue([textsOf(local), local.variables], [textsOf(project), project.variables]);
    if (isSame || project.edit?.folder === folder) return { ...edit, folder };
    // A clone has variables of its own, so only its Compose files can be outdated.
    if (isFromGit(edit.by) && sameValue(composeTextsOf(local), composeTextsOf(project))) return undefined;
    answered = edit.at;
    const when = formatTime(edit.at, { unit: 'minute' });
    printWarnings([
      isFromGit(edit.by)
        ? `${name} has the Compose files of ${edit.by} since ${when}, and these differ from them`
        : `${edit.by} edited ${name} in the page or through the API at ${when} (revision ${edit.revision}), and these files lack that edit`,
      `to get it: task-org compose -p ${name} checkout DIR --revision ${revision}`,
    ]);
    await confirmUp('Deploy these files, and undo that edit?', flags);
    return undefined;
  };
}
