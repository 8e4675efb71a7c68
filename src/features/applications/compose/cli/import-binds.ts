import { once } from 'node:events';
import { createInterface } from 'node:readline';
import type { ApiClient } from '#client/api-client.ts';
import { importCandidates } from '#model/bind-imports.ts';
import { hasCode, ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import { allowCommand, isWithin } from '#model/host-access.ts';
import { isDataPath, overlaps, usesPath } from '#model/host-paths.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { confirm } from '#terminal/confirm.ts';
import { type Listing, note, printWarnings } from '#terminal/output.ts';
import { inspectPath } from '#features/applications/host-access/client.ts';
import {
  checkImportable,
  expectUnused,
  hasChangedSince,
  isLiveFolder,
  uploadImport,
} from '#features/data/project-volumes/client.ts';
import { importSeed } from '#features/data/project-volumes/document.ts';
import type { Project } from '../loader/load-project.ts';
import type { DeployView } from '../schemas.ts';
import type { ImportSource } from '../service/bind-imports.ts';
import { pathsToImport } from '../translate/mount-kinds.ts';
import { sortMounts } from '../translate/mounts.ts';
import { type StackDraft, translateProject } from '../translate/stack.ts';
import { pathsToImportByDefault } from './default-imports.ts';
import { stackRoute } from './project.ts';
import { checkForUp, isStrict, type UpFlags } from './up-flags.ts';

// Turns host paths into volumes: those of the kind `replicated`, new ones that are not allowed as host paths, or with `up --import-binds` all that are written.
// Later deployments learn from the cluster which paths those are.

export interface BindImport extends ImportSource {
  /** The binds at and below its path. */
  readonly sources: readonly string[];
  readonly isMissing: boolean;
  /** Nobody has asked for the import, so a missing folder is created, as under Docker. */
  readonly isByDefault?: boolean;
  /** Absent if its files could not be read. */
  readonly bytes?: number;
}

/** The project as the cluster runs it, with its imported paths as volumes. */
export async function withImportedBinds(client: ApiClient, project: Project): Promise<Project> {
  const binds = [...sortMounts(project).values()].flatMap((one) => one.binds);
  if (!binds.some(({ source }) => isDataPath(source))) return project;
  const { items } = await client
    .get<{ items: string[] }>(`${stackRoute(project.name)}/imported-binds`)
    .catch((error: unknown) => {
      // Without a peer, only a dry run gets any further.
      if (hasCode(error, 'unreachable')) return { items: [] };
      throw error;
    });
  const imported = { ...project, importedBinds: items };
  for (const [service, { binds: left }] of sortMounts(imported))
    for (const { source } of left.filter((bind) => isDataPath(bind.source)))
      for (const path of items.filter((one) => overlaps(one, source)))
        printWarnings([`${service} binds ${source} of its machine, where ${path} is outdated since its import`]);
  return imported;
}

export async function importedAt(client: ApiClient, project: string, path: string): Promise<number | undefined> {
  const route = `/v1/backups?task=${importSeed(project, path)}`;
  return (await client.get<Listing<BackupView>>(route).catch(ignoreNotFound))?.items[0]?.at;
}

/** An import is not repeated, so it must not succeed while an original has newer files than its volume started with. */
export async function expectOriginalsUnchanged(
  client: ApiClient,
  { name, importedBinds = [] }: Pick<Project, 'name' | 'importedBinds'>,
): Promise<void> {
  for (const path of importedBinds) {
    const at = (await isLiveFolder(path)) ? undefined : await importedAt(client, name, path);
    // Another machine may not have the path.
    if (at && (await hasChangedSince(Buffer.from(path), at).catch(() => false)))
      throw new TaskOrgError('refused', `nothing was imported: ${path} has changed since its import`, {
        hint: "to continue with the cluster's data, leave out --import-binds; to import again, first run task-org compose -p PROJECT down -v, which deletes all data of the stack",
      });
  }
}

/** Decides what to import, and checks all that can be checked while the services run. Changes nothing. */
export async function planImports(
  client: ApiClient,
  project: Project,
  selected: readonly string[],
  flags: UpFlags,
): Promise<BindImport[]> {
  const declared = pathsToImport(project, selected);
  const hasHostPaths = [...sortMounts(project).values()].some(({ binds }) => binds.length > 0);
  if (declared.length === 0 && !flags.importBinds && !(flags.mayImport && hasHostPaths)) return [];
  if (declared.length > 0 && !flags.mayImport)
    throw new TaskOrgError('refused', `${declared[0]} is to be replicated, but is still a path of the machine`, {
      hint: 'run task-org up, which imports it',
    });
  const { tasks } = translateProject(project);
  const specs = tasks.map(({ spec }) => spec);
  const isSelected = (service: string | undefined): boolean => selected.includes(service ?? '');
  const byDefault =
    flags.importBinds || !flags.mayImport
      ? []
      : (await pathsToImportByDefault(client, project, specs, selected)).filter((path) => !declared.includes(path));
  if (declared.length + byDefault.length === 0 && !flags.importBinds) return [];
  const candidates = importCandidates(specs).filter(({ path }) =>
    flags.importBinds
      ? specs.some((spec) => isSelected(spec.service) && usesPath(spec, path))
      : declared.includes(path) || byDefault.includes(path),
  );
  const skip = (path: string, why: string): void => {
    if (declared.some((one) => isWithin(one, path)))
      throw new TaskOrgError('refused', `${path} cannot be replicated: ${why}`, { hint: 'give it another kind' });
    printWarnings([`${path} is not imported: ${why}`]);
  };
  // An import is known by its absolute path, so another clone would import its own files.
  for (const path of declared.filter((one) => project.relativePaths.has(one)))
    skip(path, 'adopt left it on the machine; to import it, bind it by its absolute path');
  for (const path of declared.filter((one) => !candidates.some((root) => isWithin(one, root.path))))
    skip(path, 'that needs a path which a service writes to, and which is in no other bind and on no shared storage');
  const paths = candidates.flatMap(({ path, obstacle }) => (obstacle === undefined ? path : []));
  const question = { tasks: tasks.map(({ document }) => document), paths, bindsOn: flags.bindsOn };
  const located = await client
    .json<{ items: ImportSource[] }>('POST', `${stackRoute(project.name)}/import-sources`, question)
    .catch((error: unknown) => {
      if (!isStrict(flags) && hasCode(error, 'unreachable'))
        return { items: paths.map((path): ImportSource => ({ path, users: [] })) };
      throw error;
    });
  for (const { path, obstacle } of [...candidates, ...located.items]) if (obstacle !== undefined) skip(path, obstacle);
  const imports: BindImport[] = [];
  for (const source of located.items.filter(({ obstacle }) => obstacle === undefined)) {
    const isByDefault = byDefault.includes(source.path);
    // It is a host path of the stack already, or was.
    if (isByDefault && (source.users.length > 0 || source.machine || source.question)) continue;
    const local = await inspectPath(source.path);
    if ((local.mount?.isNetwork && !declared.includes(source.path)) || local.failure === 'unmounted') {
      skip(source.path, 'it is on a share, which needs no import to fail over');
      continue;
    }
    if (local.kind === 'special') {
      skip(source.path, 'it is a socket or device');
      continue;
    }
    const binds = specs.flatMap((spec) => spec.binds ?? []).filter((bind) => isWithin(bind.source, source.path));
    let one: BindImport = {
      ...source,
      sources: binds.map((bind) => bind.source),
      isMissing: local.kind === 'missing',
      isByDefault,
    };
    await checkForUp(flags, async () => {
      expectSource(one, local.identity, isSelected, project.name);
      one = { ...one, bytes: await checkImportable(one.path, one.sources) };
    });
    imports.push(one);
  }
  if (imports.length === 0 && byDefault.length === 0) note('there is no host path to import');
  return imports;
}

/** Throws unless this machine has the files that the services use, and all of those services are deployed again now. */
export function expectSource(
  { path, question, machine, identity, users }: ImportSource,
  localIdentity: string,
  isSelected: (service: string) => boolean,
  stack: string,
): void {
  const refusal = (message: string, hint: string) => new TaskOrgError('refused', message, { hint });
  if (question !== undefined)
    throw refusal(question, 'run this on the machine whose files count, and name it with --binds-on NODE');
  if (machine !== undefined && identity === undefined)
    throw refusal(
      `the files of ${path} are on ${machine}, which does not answer or does not allow that path`,
      `on ${machine}, run ${allowCommand([path], '--stack', stack)} and then this command`,
    );
  if (machine !== undefined && identity !== localIdentity)
    throw refusal(`the files of ${path} are on ${machine}, not on this machine`, `run this command on ${machine}`);
  const other = users.find(({ service }) => !isSelected(service));
  if (other !== undefined)
    throw refusal(
      `${other.service} uses ${path} too, and would keep the machine's files`,
      'deploy it in the same command, or remove it first',
    );
}

/** Throws for a volume that would have no backup, because it could not fail over. */
export function expectBackedUp({ holdings }: Pick<StackDraft, 'holdings'>, imports: readonly BindImport[]): void {
  const exposed = holdings.find((one) => !one.backedUp && imports.some(({ path }) => path === one.importedFrom));
  if (exposed !== undefined)
    throw new TaskOrgError('refused', `${exposed.importedFrom} cannot be imported: ${exposed.task} has backup: off`, {
      hint: 'turn its backups on, so that the volume can fail over',
    });
}

/**
 * Stops the services that use the paths, uploads the files, and calls `deploy`. The peer keeps them stopped only while this command
 * is connected, and refuses the deployment if they have run since.
 */
export async function importAndDeploy<T>(
  client: ApiClient,
  project: string,
  imports: readonly BindImport[],
  { yes, start }: UpFlags,
  deploy: (replacement?: string) => Promise<T>,
): Promise<T> {
  if (imports.length === 0) return await deploy();
  const absent = imports
    .filter(({ isMissing, machine, isByDefault }) => isMissing && machine === undefined && !isByDefault)
    .map(({ path }) => path);
  if (absent.length > 0) {
    printWarnings([`this machine has no ${absent.join(', ')}; if another one has the files, run this there`]);
    await confirm('Start with empty volumes?', yes);
  }
  const users = imports.flatMap((one) => one.users);
  const namesOf = (list: typeof users): string[] => [...new Set(list.map(({ service }) => service))];
  const running = namesOf(users.filter(({ isRunning }) => isRunning));
  const order = { services: namesOf(users) };
  const connection = new AbortController();
  try {
    if (running.length > 0) note(`stopping ${running.join(', ')} for the import`);
    // Also those that were told to stop earlier, and may not have ended yet.
    const replacement = users.length === 0 ? undefined : await stopForImport(client, project, order, connection.signal);
    await expectUnused(imports.map(({ path }) => path));
    for (const { path } of imports) await uploadImport(client, project, path, note);
    // A container that was started meanwhile would have written after the copy.
    await expectUnused(imports.map(({ path }) => path));
    const result = await deploy(replacement);
    if (start === false && users.length > 0) await client.json('POST', `${stackRoute(project)}/stop`, order);
    for (const { path } of imports) note(`${path} is imported`);
    return result;
  } catch (error) {
    if (running.length > 0) note(`starting ${running.join(', ')} again`);
    throw error;
  } finally {
    connection.abort();
  }
}

async function stopForImport(
  client: ApiClient,
  project: string,
  order: { readonly services: readonly string[] },
  signal: AbortSignal,
): Promise<string | undefined> {
  const route = `${stackRoute(project)}/stop-for-import`;
  const input = await client.stream(
    'POST',
    route,
    { 'content-type': 'application/json' },
    JSON.stringify(order),
    signal,
  );
  // An error after the first line needs no handling: the deployment is refused then.
  const [line] = await once(
    createInterface({ input }).on('error', () => {}),
    'line',
  );
  return (JSON.parse(line) as { replacement?: string }).replacement;
}

/** For a dry run. */
export function describeImports(
  { tasks }: StackDraft,
  imports: readonly BindImport[],
  flags: UpFlags,
  shares: DeployView['shares'] = [],
): string[] {
  if (flags.importBinds || imports.length > 0)
    return imports.map(({ path, machine, users, isMissing }) => {
      const stopped = users.filter(({ isRunning }) => isRunning).map(({ service }) => service);
      const from = isMissing && machine === undefined ? 'as an empty volume' : `from ${machine ?? 'this machine'}`;
      return `Would import ${path} ${from}${stopped.length > 0 ? `, after stopping ${stopped.join(', ')}` : ''}.`;
    });
  const paths = importCandidates(tasks.map(({ spec }) => spec)).flatMap(({ path, obstacle }) =>
    obstacle || shares.some(({ source }) => source === path) ? [] : path,
  );
  if (paths.length === 0) return [];
  return [`up --import-binds turns ${paths.join(', ')} into volumes that fail over.`];
}
