import { chmodSync, chownSync } from 'node:fs';
import { mkdir, mkdtemp, rm } from 'node:fs/promises';
import type { IncomingMessage } from 'node:http';
import { join, posix } from 'node:path';
import { type Call, ignoreMissing } from '#adapters/docker/engine-api.ts';
import { runProgram } from '#adapters/process/run-program.ts';
import { isWithin } from '#model/host-access.ts';
import { readTar, type TarEntry } from '#services/archive/tar-reader.ts';
import { unpackEntries } from '#services/archive/unpack.ts';
import { engine, engineApi } from './containers.ts';
import { givenNameOf, nameOf } from './inventory.ts';
import type Docker from 'dockerode';
import { MODE } from '#adapters/docker/container-access.ts';
import { bytesOfName, printableOf } from '#model/file-names.ts';
import { CHANGE, changesOf } from '#adapters/docker/own-files.ts';
import { isStandardDirectory, isTemporary } from '#model/own-files.ts';

// The files that a container has written outside its mounts. They exist only in that container.

const TIMEOUT_MS = 300_000;
/** A directory with more changed files than this counts as data, and its files are not examined. */
const MAX_EXAMINED = 20;
const NEVER = new AbortController().signal;

export interface OwnFiles {
  /** A directory, or a file that lies directly in one of the system's directories. */
  readonly path: string;
  /** `new` is a directory that the image lacks, and `mixed` is a directory that also has files of the image. */
  readonly kind: 'new' | 'mixed' | 'file';
  readonly files: readonly string[];
}

/** Sorts the engine's list of changes by the directory that could become a volume. Leaves out temporary files and logs. Pure. */
export function groupChanges(
  changes: readonly { Path: string; Kind: number }[],
  mounts: readonly string[],
): OwnFiles[] {
  const parents = new Set(changes.map(({ Path }) => posix.dirname(Path)));
  const added = new Set(changes.flatMap(({ Path, Kind }) => (Kind === CHANGE.added ? Path : [])));
  const files = changes.flatMap(({ Path: path, Kind }) =>
    Kind === CHANGE.deleted || parents.has(path) || isTemporary(path) || mounts.some((mount) => isWithin(path, mount))
      ? []
      : path,
  );
  const placeOf = (file: string): string => {
    let place = posix.dirname(file);
    if (isStandardDirectory(place)) return file;
    while (added.has(posix.dirname(place)) && !isStandardDirectory(posix.dirname(place))) place = posix.dirname(place);
    return place;
  };
  const places = new Set(files.map(placeOf));
  const outermostOf = (file: string): string => {
    let found = file;
    for (let path = file; path !== '/'; path = posix.dirname(path)) if (places.has(path)) found = path;
    return found;
  };
  return [...Map.groupBy(files, outermostOf)].map(([path, own]) => ({
    path,
    kind: own[0] === path ? 'file' : added.has(path) ? 'new' : 'mixed',
    files: own,
  }));
}

/** Returns undefined if the container lacks the path. `mode` has the bits of Go's `fs.FileMode`. */
async function statIn(id: string, path: string): Promise<{ size: number; mode: number } | undefined> {
  const answer = (await engine().getContainer(id).infoArchive({ path }).catch(ignoreMissing)) as
    | IncomingMessage
    | undefined;
  return (
    answer && JSON.parse(Buffer.from(`${answer.resume().headers['x-docker-container-path-stat']}`, 'base64').toString())
  );
}

export const isDirectoryIn = async (id: string, path: string): Promise<boolean> =>
  (await statIn(id, path).then((found) => found?.mode ?? 0)) >= MODE.directory;

const mountsOf = async (id: string): Promise<string[]> =>
  (await engine().getContainer(id).inspect()).Mounts.map(({ Destination }) => Destination);

const placesOf = async (id: string, taken: readonly string[]): Promise<OwnFiles[]> =>
  groupChanges(await changesOf(engine(TIMEOUT_MS).getContainer(id)), [...taken, ...(await mountsOf(id))]);

/** Finds non-empty files outside `taken`. A file also counts if the engine cannot examine it, as when a mount's source is missing. */
export async function findOwnFiles(id: string, taken: readonly string[] = []): Promise<OwnFiles[]> {
  const found: OwnFiles[] = [];
  for (const place of await placesOf(id, taken)) {
    const files = place.files.length > MAX_EXAMINED ? [...place.files] : [];
    for (const file of files.length > 0 ? [] : place.files) {
      const { size = 0, mode = 0 } = (await statIn(id, file).catch(() => ({ size: 1, mode: 0 }))) ?? {};
      if (size > 0 && (mode & MODE.anyType) === 0) files.push(file);
    }
    if (files.length > 0) found.push({ ...place, files });
  }
  return found;
}

/** Downloads an archive from the engine, unpacks the entries for which `accepts` is true, and flushes them. */
async function unpack(
  request: Pick<Call, 'path' | 'query'>,
  into: string,
  accepts: (entry: TarEntry) => boolean,
  signal: AbortSignal,
): Promise<void> {
  const archive = await engineApi().stream({ method: 'GET', ...request, signal, timeoutMs: TIMEOUT_MS });
  async function* entries(): AsyncGenerator<TarEntry> {
    for await (const entry of readTar(archive)) if (accepts(entry)) yield entry;
  }
  await unpackEntries(entries(), into, { owner: 'kept', allTimes: true }, signal);
  await runProgram(['sync', '--file-system', into]);
}

/** Copies a directory out of a container, with its owner and mode. Mounts below the directory are left out. */
export async function copyOut(id: string, path: string, into: string, signal: AbortSignal): Promise<void> {
  const mounts = (await mountsOf(id)).filter((mount) => isWithin(mount, path));
  const accepts = ({ name, uid, gid, mode }: TarEntry): boolean => {
    const place = posix.resolve(path, name);
    if (place !== path) return !mounts.some((mount) => isWithin(place, mount));
    chownSync(into, uid, gid);
    chmodSync(into, mode);
    return false;
  };
  await unpack({ path: `/containers/${id}/archive`, query: { path: `${path}/.` } }, into, accepts, signal);
}

/** Copies a stopped container's own files into a new directory below `directory`, even if the sources of its mounts are gone. */
export async function keepOwnFiles(
  info: Pick<Docker.ContainerInfo, 'Id' | 'Names'>,
  directory: string,
  say: (text: string) => void,
  taken: readonly string[] = [],
  signal = NEVER,
): Promise<void> {
  if ((await findOwnFiles(info.Id, taken)).length === 0) return;
  const wanted = new Set<string>();
  for (const file of (await placesOf(info.Id, taken)).flatMap(({ files }) => files))
    for (let path = file; path !== '/'; path = posix.dirname(path)) wanted.add(printableOf(path));
  await mkdir(directory, { recursive: true });
  const kept = await mkdtemp(join(directory, `${givenNameOf(info).slice(0, 60)}.files-`));
  let bytes = 0;
  const accepts = ({ name, sizeBytes }: TarEntry): boolean => {
    // The engine's list has no way to spell a name that is not UTF-8.
    const isWanted = wanted.has(posix.resolve('/', printableOf(bytesOfName(name).toString())));
    if (isWanted) bytes += sizeBytes;
    return isWanted;
  };
  await unpack({ path: `/containers/${info.Id}/export` }, kept, accepts, signal).catch(async (error: unknown) => {
    await rm(kept, { recursive: true, force: true });
    throw error;
  });
  if (bytes === 0) await rm(kept, { recursive: true });
  else say(`the files that only the container ${nameOf(info)} had are kept in ${kept}`);
}
