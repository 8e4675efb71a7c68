import { mkdir, readdir, readFile, realpath, rm, writeFile } from 'node:fs/promises';
import { basename, dirname, isAbsolute, join, normalize, relative, resolve } from 'node:path';
import { liveMounts } from '#adapters/host/mounts.ts';
import type { ApiClient } from '#client/api-client.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { quoteWord } from '#model/shell-words.ts';
import { unpackFiles, whatIsAt } from '#services/archive/unpack.ts';
import { note, print, printWarnings } from '#terminal/output.ts';
import { mountedHere, realDirectory } from '#features/data/live-folders/client.ts';
import { CHECKOUT_FILE } from '#model/compose-file-names.ts';
import { isEmptySeed, isLiveSeed } from '#features/data/project-volumes/document.ts';
import type { ProjectView, StoredProject } from '../files-schemas.ts';
import { loadProject, settingsOptions } from '../loader/load-project.ts';
import { storedOptions } from '../stored-project.ts';
import { fetchProject, unlessInvalid } from './project.ts';

const NEVER = new AbortController().signal;

/** How a secret or config is delivered if the permissions of its file are unknown. */
const READABLE_BY_ALL = { mode: 0o444, uid: 0, gid: 0 };

/** Writes a stored project into `target`, which must be missing or contain nothing but live folders. */
export async function checkout(client: ApiClient, name: string, target: string, revision?: number): Promise<void> {
  const root = resolve(target);
  const real = await realpath(root).catch(() => root);
  const present = await readdir(root).catch((error: NodeJS.ErrnoException) =>
    error.code === 'ENOENT' ? [] : [error.code],
  );
  // An `rm -r` of the project's folder leaves its live folders, whose files are the application's.
  const isLive = (name = ''): boolean => liveMounts().includes(join(real, name));
  if (present.some((name) => !isLive(name)))
    throw new TaskOrgError('invalid_input', `${target} is not an empty directory`, { hint: 'name a new one' });
  const view = await fetchProject(client, name, revision);
  const { directory: _, files, resources, binds: _binds, deployed: _deployed, ...kept } = view.project;
  const permissions = Object.keys(resources).map((path) => [path, kept.permissions?.[path] ?? READABLE_BY_ALL]);
  const settings = { ...kept, permissions: Object.fromEntries(permissions) };
  const directory = projectDirectory(root, view.project);
  await mkdir(directory, { recursive: true });
  const notes: string[] = [];
  const place = (path: string) => placeIn(root, resolve(directory, path));
  const write = async (path: string, data: string | Buffer, mode: number): Promise<void> => {
    const file = await place(path);
    if (file === undefined) return void notes.push(`${path} is not written: it would be outside ${target}`);
    // A copied bind may contain the same file. Rewriting the file would change its mode, and so the bind.
    const isFile = (await readdir(dirname(file), { withFileTypes: true })).some(
      (one) => one.name === basename(file) && one.isFile(),
    );
    if (isFile && (await readFile(file)).equals(Buffer.from(data))) return;
    await rm(file, { force: true });
    await writeFile(file, data, { mode, flag: 'wx' });
  };
  try {
    notes.push(...(await writeBinds(client, view, place)));
    for (const [path, data] of Object.entries(resources)) await write(path, Buffer.from(data, 'base64'), 0o600);
    await write(CHECKOUT_FILE, `${JSON.stringify({ name, ...settings }, null, 2)}\n`, 0o600);
    for (const { path, role, text } of files)
      await write(path, text, (role === 'compose' && kept.permissions?.[path]?.mode) || 0o600);
  } catch (error) {
    // The partial checkout is removed, because `up` could deliver an empty bind from it.
    for (const entry of (await readdir(root).catch(ignoreEnoent)) ?? [])
      if (!isLive(entry)) await rm(join(root, entry), { recursive: true });
    throw error;
  }
  printWarnings([...notes, ...leftOut(name, view.project, directory)]);
  const variables = Object.keys(settings.variables);
  if (variables.length > 0)
    note(`${CHECKOUT_FILE} has the shell's variables ${variables.join(', ')}; they win over .env`);
  note("what the services wrote is not copied; it stays in the cluster's volumes");
  print(
    `revision ${view.revision} of ${name} is in ${quoteWord(relative('.', directory) || '.')}; run task-org up there`,
  );
}

/** Nests the project so that its `../` paths stay inside `root`. Those paths identify the data of its binds. */
function projectDirectory(root: string, { directory, files, resources, binds }: StoredProject): string {
  const paths = [...files.map(({ path }) => path), ...Object.keys(resources), ...Object.values(binds)];
  const depth = Math.max(...paths.map((path) => normalize(path).split('/').lastIndexOf('..') + 1));
  const names = [...Array<string>(depth).fill('project'), ...resolve(directory).split('/').filter(Boolean)];
  return join(root, ...names.slice(names.length - depth));
}

/** Creates the parents of `path`. Returns undefined if the path is outside `root` or behind a symbolic link. */
async function placeIn(root: string, path: string): Promise<string | undefined> {
  if (!isWithin(path, root)) return undefined;
  const names = relative(root, path).split('/').slice(0, -1);
  for (const depth of names.keys()) {
    const kind = await whatIsAt(root, names.slice(0, depth + 1));
    if (kind === 'other') return undefined;
    if (kind === 'nothing') await mkdir(join(root, ...names.slice(0, depth + 1)));
  }
  return path;
}

/** Writes each bind as it was uploaded, so that `up` finds nothing to deliver. Returns what it left out. */
async function writeBinds(
  client: ApiClient,
  { project, seeds }: ProjectView,
  place: (path: string) => Promise<string | undefined>,
): Promise<string[]> {
  const notes: string[] = [];
  const written: string[] = [];
  const live = (await mountedHere(client)).map(({ directory }) => directory);
  for (const [volume, path] of Object.entries(project.binds).sort(([, a], [, b]) => a.length - b.length)) {
    const seed = seeds[volume];
    if (isEmptySeed(seed ?? project.deployed?.seeds[volume])) continue;
    const to = isAbsolute(path) ? undefined : await place(path);
    if (to === undefined) notes.push(`${path} is not written: it is outside the project`);
    else if (seed === undefined) notes.push(`${path} is not written: the cluster does not have its files`);
    else if (isLiveSeed(seed)) notes.push(`${path} is a live folder, which up mounts`);
    // The upload is older than the volume's files, and would replace them.
    else if (live.includes(await realDirectory(to)))
      notes.push(`${path} is not written: up gives it the cluster's present files`);
    else if (!written.some((outer) => isWithin(to, outer))) {
      const archive = await client.stream('GET', `/v1/mounts/seeds/${seed}`);
      const owner = process.getuid?.() === 0 ? 'kept' : 'self';
      await unpackFiles(archive, dirname(to), { top: basename(to), owner, allTimes: true }, NEVER);
      written.push(to);
    }
  }
  return notes;
}

/** Returns a warning for everything that the project uses and the checkout lacks. */
function leftOut(name: string, stored: StoredProject, directory: string): string[] {
  const project = unlessInvalid(() => loadProject(storedOptions(name, stored)));
  if (project === undefined) return [];
  const { model, services, sources, relativePaths } = project;
  const { files, envFiles } = settingsOptions(stored, stored.directory);
  const values = Object.values({ ...model.secrets, ...model.configs }).flatMap(({ file }) => file ?? []);
  const isAbsolutePath = (path: string): boolean =>
    !relativePaths.has(path) && ![...project.files, ...files, ...envFiles].includes(path) && basename(path) !== '.env';
  return [
    ...[...services].flatMap(([service, { build }]) =>
      build ? `the build context of ${service} is not stored; up uses the image that the cluster has` : [],
    ),
    ...Object.entries(stored.hostPaths).map(
      ([path, host]) => `${path} is not written: the services go on using ${host} of their machine`,
    ),
    ...[...sources.keys(), ...values]
      .filter(isAbsolutePath)
      .map(
        (path) =>
          `the project names ${path} by its absolute path; if it is missing, copy it there from ${resolve(directory, relative(stored.directory, path))}`,
      ),
  ];
}
