import { constants, existsSync } from 'node:fs';
import { access, lstat, readdir } from 'node:fs/promises';
import { posix } from 'node:path';
import type Docker from 'dockerode';
import { hasCode, hasErrno, ignoreEnoent } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { isDisposable, isTemporary, looksLikeData, MAX_DATA_PLACES, placeOfFile } from '#model/own-files.ts';
import type { OwnFiles } from '#ports/container-layers.ts';
import { upperOf } from './container-layer.ts';
import { dockerClient } from './docker-client.ts';
import type { EngineApi } from './engine-api.ts';

// Finds what a container has written outside its mounts. Its layer is read directly, which costs a few system calls for a container
// that has written little. The engine's own comparison may read the whole image.

/** A search reads at most this many directories. One that it has not reached counts as data. */
const MAX_DIRECTORIES = 2000;
/** The engine's `Kind` of a change. */
export const CHANGE = { added: 1, deleted: 2 };

/** Without changes the engine answers `null`, which the client library passes on as bytes. */
export async function changesOf(container: Docker.Container): Promise<{ Path: string; Kind: number }[]> {
  const answer: unknown = await container.changes();
  return Array.isArray(answer) ? answer : [];
}

/** Undefined if the peer may not read the layer, or the storage driver has none. */
export async function readableLayerOf(api: EngineApi, container: { readonly Id: string }): Promise<string | undefined> {
  try {
    const directory = await upperOf(api, container);
    await access(directory, constants.R_OK | constants.X_OK);
    return directory;
  } catch (error) {
    if (hasErrno(error, 'EACCES', 'ENOENT') || hasCode(error, 'runtime_failed')) return undefined;
    throw error;
  }
}

/** A power cut can bring back a container whose layer has gone to its successor. The engine cannot mount or compare it. */
async function hasPassedLayerOn(api: EngineApi, container: { readonly Id: string }): Promise<boolean> {
  const layer = await upperOf(api, container).catch(() => undefined);
  if (layer === undefined || !existsSync(posix.dirname(layer))) return false;
  return await lstat(layer).then(
    () => false,
    (error: unknown) => hasErrno(error, 'ENOENT'),
  );
}

export const mountsOf = ({ Mounts, HostConfig }: Docker.ContainerInspectInfo): string[] => [
  ...Mounts.map(({ Destination }) => Destination),
  ...Object.keys(HostConfig?.Tmpfs ?? {}),
];

export async function examineOwnFiles(api: EngineApi, id: string, signal: AbortSignal): Promise<OwnFiles> {
  const examine = await openOwnFiles(api, id, signal);
  return await examine();
}

/** Returns a function that examines the container as it is at each call. */
export async function openOwnFiles(api: EngineApi, id: string, signal: AbortSignal): Promise<() => Promise<OwnFiles>> {
  const container = await dockerClient(api, { signal }).getContainer(id).inspect();
  const mounts = mountsOf(container);
  const layer = await readableLayerOf(api, container);
  if (layer !== undefined) return () => searchLayer(layer, mounts);
  if (await hasPassedLayerOn(api, container)) return async () => ({ hasFiles: false, dataPaths: [] });
  return async () => judgeChanges(await changesOf(dockerClient(api).getContainer(id)), mounts);
}

/** Searches the upper directory of an overlay, shallow directories first. */
export async function searchLayer(layer: string, mounts: readonly string[]): Promise<OwnFiles> {
  const places: string[] = [];
  const queue = ['/'];
  let hasFiles = false;
  for (const [count, directory] of queue.entries()) {
    if (places.length >= MAX_DATA_PLACES) break;
    if (isInAny(directory, places) || (hasFiles && isTemporary(directory))) continue;
    if (count >= MAX_DIRECTORIES) {
      hasFiles = true;
      if (!isTemporary(directory)) places.push(directory);
      continue;
    }
    for (const entry of (await readdir(layer + directory, { withFileTypes: true }).catch(ignoreEnoent)) ?? []) {
      const path = posix.join(directory, entry.name);
      if (isDisposable(path) || isInAny(path, mounts)) continue;
      if (entry.isDirectory()) queue.push(path);
      if (entry.isDirectory() || entry.isSocket() || entry.isFIFO()) continue;
      hasFiles = true;
      if (!entry.isFile() || !looksLikeData(path) || isInAny(path, places)) continue;
      // A name that is not UTF-8 cannot be looked up, and counts as a file with content.
      if ((await lstat(layer + path).catch(ignoreEnoent))?.size !== 0) places.push(placeOfFile(path));
    }
  }
  return { hasFiles, dataPaths: places.slice(0, MAX_DATA_PLACES).sort() };
}

/** The engine's list has neither types nor sizes, so an empty file or directory counts too. */
function judgeChanges(changes: readonly { Path: string; Kind: number }[], mounts: readonly string[]): OwnFiles {
  const parents = new Set(changes.map(({ Path }) => posix.dirname(Path)));
  const own = changes.filter(({ Path }) => !parents.has(Path) && !isDisposable(Path) && !isInAny(Path, mounts));
  const data = own.filter(({ Path, Kind }) => Kind !== CHANGE.deleted && looksLikeData(Path));
  const places = new Set(data.map(({ Path }) => placeOfFile(Path)));
  return { hasFiles: own.length > 0, dataPaths: [...places].sort().slice(0, MAX_DATA_PLACES) };
}

const isInAny = (path: string, directories: readonly string[]): boolean =>
  directories.some((directory) => isWithin(path, directory));
