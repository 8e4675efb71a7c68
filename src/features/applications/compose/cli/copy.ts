import { lstat, mkdir, readlink, realpath } from 'node:fs/promises';
import { dirname, join, resolve } from 'node:path';
import { PassThrough } from 'node:stream';
import { pipeline } from 'node:stream/promises';
import type { ApiClient } from '#client/api-client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { packFiles, readFiles } from '#services/archive/pack.ts';
import { unpackFiles } from '#services/archive/unpack.ts';
import { note, printError, printWarnings } from '#terminal/output.ts';
import type { PathView } from '#features/applications/container-tools/schemas.ts';
import { type Found, parseLocation, placeCopy, sourceName } from './copy-paths.ts';
import { fetchServices, fetchStack } from './project.ts';
import { isRunning, type Replica, replicaRoute, replicasAt, runningReplicas } from './replicas.ts';

export interface CopyFlags {
  readonly index?: number;
  readonly all?: boolean;
  readonly archive?: boolean;
  readonly followLink?: boolean;
}

const MAX_LINKS = 40;

export async function copy(
  client: ApiClient,
  stack: string,
  from: string,
  to: string,
  flags: CopyFlags,
): Promise<void> {
  const [source, destination] = [parseLocation(from), parseLocation(to)];
  const service = source.service ?? destination.service;
  if (service === undefined || (source.service && destination.service) || !source.path || !destination.path)
    throw new TaskOrgError('invalid_input', 'expected one SERVICE:PATH and one path of this machine', {
      hint: 'write a local path that has a colon as ./NAME',
    });
  const tasks = await fetchServices(client, stack, [service]);
  const hint = `start it, or reach its volumes with task-org volume cp and ${tasks[0]?.group ?? tasks[0]?.name}:PATH`;
  const detail = flags.all && !flags.index ? await fetchStack(client, stack) : undefined;
  const oneOffs = detail?.oneOffs?.filter((task) => task.service === service) ?? [];
  const replicas = runningReplicas([...tasks, ...oneOffs], flags.index, hint);
  if (source.service !== undefined) return await copyOut(client, replicas[0], source.path, destination.path, flags);
  const skipped = replicasAt(tasks, flags.index).filter((one) => !isRunning(one));
  printWarnings(skipped.map(({ name, state }) => `${name} is ${state}, and does not get the files`));
  if (source.path !== '-') {
    for (const replica of replicas) await copyIn(client, replica, source.path, destination.path, flags);
    return;
  }
  await copyInput(client, replicas, destination.path, flags);
}

async function findRemote(client: ApiClient, replica: Replica, path: string, followLink: boolean): Promise<Found> {
  const { kind, target } = await client.get<PathView>(replicaRoute(replica, 'files/stat', { path }));
  return kind === 'link' && followLink ? await findRemote(client, replica, target, false) : { path, kind };
}

/** Follows up to `links` symbolic links, also one whose target does not exist yet. */
async function findLocal(path: string, links: number): Promise<Found> {
  const stat = await lstat(path).catch((cause: NodeJS.ErrnoException) => {
    if (cause.code !== 'ENOENT') throw new TaskOrgError('refused', `cannot use ${path}: ${cause.message}`, { cause });
  });
  if (!stat) return { path, kind: 'missing' };
  if (!stat.isSymbolicLink())
    return { path, kind: stat.isDirectory() ? 'directory' : stat.isFile() ? 'file' : 'other' };
  if (links === 0) return { path, kind: 'link' };
  return await findLocal(resolve(await realpath(dirname(path)), await readlink(path)), links - 1);
}

async function copyOut(client: ApiClient, replica: Replica, from: string, to: string, flags: CopyFlags): Promise<void> {
  const source = await findRemote(client, replica, from, flags.followLink === true);
  if (source.kind === 'missing') throw new TaskOrgError('not_found', `there is no ${source.path} in ${replica.name}`);
  const archiveOf = (path: string) => download(client, replicaRoute(replica, 'files', { path }));
  if (to === '-') return await pipeline(archiveOf(source.path), process.stdout, { end: false });
  const { directory, name } = placeCopy({ ...source, path: from }, await findLocal(to, MAX_LINKS));
  if ((await findLocal(directory, MAX_LINKS)).kind !== 'directory')
    throw new TaskOrgError('not_found', `there is no directory ${directory}`, { hint: 'create it first' });
  // A new directory gets the mode of the source, which only an archive of the directory itself applies.
  const isNewFromContents = name !== '.' && source.path.endsWith('/.');
  const { path } = isNewFromContents
    ? await findRemote(client, replica, source.path.slice(0, -2) || '/', true)
    : source;
  const isContents = sourceName(path) === '.';
  const into = join(await realpath(directory), isContents ? name : '.');
  await mkdir(into, { recursive: true });
  // With `top`, every entry lands below that one name, whatever the archive calls it.
  await unpackFiles(
    archiveOf(path),
    into,
    { owner: 'self', mayBlock: true, ...(!isContents && { top: name }) },
    new AbortController().signal,
  );
  note(`copied ${replica.name}:${from} to ${to}`);
}

async function* download(client: ApiClient, route: string): AsyncGenerator<Uint8Array> {
  const response = await client.stream('GET', route);
  try {
    yield* response as AsyncIterable<Uint8Array>;
  } catch (cause) {
    throw new TaskOrgError('unreachable', 'the transfer was interrupted before its end', {
      cause,
      hint: 'run it again; a transfer also ends when the replica stops, or when nothing is read for a minute',
    });
  }
}

/** Returns the real path of what it has copied, and its place in the container. */
async function copyIn(client: ApiClient, replica: Replica, from: string, to: string, flags: CopyFlags): Promise<void> {
  const source = await findLocal(from, flags.followLink ? MAX_LINKS : 0);
  if (source.kind === 'missing') throw new TaskOrgError('not_found', `there is no ${source.path} on this machine`);
  if (source.kind === 'other') throw new TaskOrgError('refused', `${from} is not a file, a directory or a link`);
  const { directory, name } = placeCopy({ ...source, path: from }, await findRemote(client, replica, to, true));
  const root = source.kind === 'directory' ? await realpath(source.path) : source.path;
  const files = readFiles(root, name, {
    onSkipped: (path) => printWarnings([`${path} is a pipe, socket or device, and is not copied`]),
  });
  // The entry of `.` is left out, so that the destination keeps its owner and mode.
  const archive = packFiles(files, (path) => (path === '.' ? '' : path));
  try {
    await upload(client, replica, directory, archive, flags);
  } finally {
    archive.destroy();
  }
  note(`copied ${from} to ${replica.name}:${to}`);
}

/** Standard input can be read only once, so all replicas get it at the same time. */
async function copyInput(client: ApiClient, replicas: readonly Replica[], to: string, flags: CopyFlags): Promise<void> {
  const targets: { replica: Replica; directory: string }[] = [];
  for (const replica of replicas) {
    const { path, kind } = await findRemote(client, replica, to, true);
    if (kind !== 'directory')
      throw new TaskOrgError('refused', `${replica.name}:${to} must be a directory to take an archive`);
    targets.push({ replica, directory: path });
  }
  process.stdin.setMaxListeners(0);
  const uploads = targets.map(async ({ replica, directory }) => {
    const archive = new PassThrough();
    process.stdin.on('error', (error) => archive.destroy(error));
    process.stdin.pipe(archive);
    try {
      await upload(client, replica, directory, archive, flags);
      note(`copied standard input to ${replica.name}:${to}`);
    } catch (error) {
      note(`not copied to ${replica.name}:`);
      process.exitCode = printError(error);
    } finally {
      process.stdin.unpipe(archive);
    }
  });
  await Promise.all(uploads);
  process.stdin.destroy();
}

async function upload(
  client: ApiClient,
  replica: Replica,
  directory: string,
  archive: AsyncIterable<Uint8Array>,
  flags: CopyFlags,
): Promise<void> {
  const route = replicaRoute(replica, 'files', { path: directory, asUser: `${flags.archive === true}` });
  await (await client.stream('PUT', route, { 'content-type': 'application/x-tar' }, archive)).toArray();
}
