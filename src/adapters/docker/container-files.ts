import { link, mkdir, readdir, rename, rm } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import type Docker from 'dockerode';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { ignoreEnoent } from '#model/errors.ts';
import { ownContainers } from './container-listing.ts';
import type { ContainerRemovals } from './container-removal.ts';
import { isRunning, LABEL, type Owner, readLabels } from './container-spec.ts';
import { dockerClient } from './docker-client.ts';
import { type EngineApi, ignoreMissing } from './engine-api.ts';
import type { ContainerRuntimeState } from './engine-state.ts';
import type { ContainerBody } from './image-health.ts';
import { packOwnFiles, unpackOwnFiles } from './layer-archive.ts';
import { examineOwnFiles, readableLayerOf } from './own-files.ts';
import type { StoppedContainers } from './stopped-containers.ts';

// A service that starts again on its machine keeps its container's files, logs and host name.
//
// The container itself is new. An engine cannot change a container's labels, environment, mounts or shared namespaces, and those
// carry the generation (a fencing token), the address, the secrets and the data directories of this start.
//
// Logs are linked, then the writable layer is moved by one rename, and after the start the old container is removed. After a crash
// at any point, the oldest container that still has a layer has both. A layer that the peer cannot reach is copied (layer-archive.ts).

/** Where the `local` logging driver writes, in a container's directory. `json-file` writes to `ID-json.log*`. */
const LOCAL_LOGS = 'local-logs';

export interface InheritanceDependencies {
  readonly api: EngineApi;
  /** The engine's data directory. */
  readonly rootDir: string;
  readonly owner: Owner;
  readonly state: ContainerRuntimeState;
  readonly stopped: StoppedContainers;
  readonly removals: ContainerRemovals;
}

export interface Inheritance {
  /** Adds the earlier host name to a create request, unless the task sets or shares one. */
  withHostname(body: ContainerBody): ContainerBody;
  /** Into a container that has never started. Returns a note for the user if it starts without the files. Throws if data was not moved. */
  moveInto(id: string): Promise<string | undefined>;
  /** Removes the earlier containers, if the new one has taken their place. */
  finish(): void;
  /** Instead of `finish`, if the new container is to be removed: returns the files. It needs no engine. */
  undo(): Promise<void>;
}

interface Taken {
  readonly note?: string;
  /** The earlier container that stays, because it has files. */
  readonly branch?: string;
  /** The directory that was renamed. */
  readonly layer?: { readonly source: string; readonly target: string };
}

/** Undefined if this machine keeps no earlier container of the replica's slot. */
export async function findInheritance(
  deps: InheritanceDependencies,
  replica: DesiredReplica,
  signal: AbortSignal,
): Promise<Inheritance | undefined> {
  const { api, owner, state, stopped, removals } = deps;
  if (!stopped.keeps(replica)) return undefined;
  const replicaId = formatReplicaId(replica);
  const ofSlot = { [LABEL.task]: replica.taskId, [LABEL.slot]: String(replica.slot) };
  const earlier: string[] = [];
  // The engine lists the newest first.
  for (const { Id, Labels, State } of (await ownContainers(api, owner, signal, ofSlot)).toReversed()) {
    const name = readLabels(Labels)?.replicaId;
    if (name === undefined) continue;
    if (name === replicaId && isRunning(State) && !state.ended.has(Id) && !removals.has(Id)) return undefined;
    stopped.register(Id, name);
    if (await stopped.keep(Id)) earlier.push(Id);
  }
  const [oldest] = earlier;
  if (oldest === undefined) return undefined;
  const { Hostname } = (await dockerClient(api, { signal }).getContainer(oldest).inspect()).Config;
  let taken: Taken | undefined;
  return {
    withHostname: (body) => {
      if (sharesHostname(body) || replica.spec.hostname !== undefined || replica.hostname === Hostname) return body;
      // Its slot may not have recorded this name yet.
      return { ...body, Hostname, Labels: { ...(body.Labels as object), [LABEL.hostname]: '' } };
    },
    moveInto: async (id) => {
      taken = await takeFiles(deps, earlier, id, signal);
      stopped.register(id, replicaId);
      return taken.note;
    },
    finish: () => {
      for (const old of taken === undefined ? [] : earlier.filter((one) => one !== taken?.branch)) {
        for (const cache of [state.startedAt, state.ended, state.stopSignals]) cache.delete(old);
        void removals.discard(old);
      }
    },
    undo: async () => {
      const layer = taken?.layer;
      taken = undefined;
      if (layer !== undefined) await rename(layer.target, layer.source);
    },
  };
}

function sharesHostname({ HostConfig }: ContainerBody): boolean {
  const { NetworkMode = '', UTSMode } = HostConfig as { NetworkMode?: string; UTSMode?: string };
  return NetworkMode === 'host' || NetworkMode.startsWith('container:') || UTSMode === 'host';
}

/** `earlier`: oldest first. */
async function takeFiles(
  { api, rootDir, stopped }: InheritanceDependencies,
  earlier: readonly string[],
  id: string,
  signal: AbortSignal,
): Promise<Taken> {
  const docker = dockerClient(api);
  const next = await docker.getContainer(id).inspect();
  const target = await readableLayerOf(api, next);
  const found = await findSource(api, earlier, target !== undefined);
  if (found === undefined) return withoutFiles('they are gone');
  const { old, source } = found;
  if (old.Image !== next.Image) {
    // Docker's restart would also keep what does not look like data, such as an edited configuration file.
    const { hasFiles } = await examineOwnFiles(api, old.Id, signal);
    if (hasFiles) await stopped.makeBranch(old.Id);
    return { ...withoutFiles('its image has changed'), ...(hasFiles && { branch: old.Id }) };
  }
  if (source !== undefined && target !== undefined) {
    await linkLogs(join(rootDir, 'containers'), old.Id, id).catch(ignoreEnoent);
    await replaceLayer(target, source);
    return { layer: { source, target } };
  }
  const { hasFiles, dataPaths } = await examineOwnFiles(api, old.Id, signal);
  if (dataPaths.length > 0) await unpackOwnFiles(api, id, packOwnFiles(api, old.Id, signal), signal);
  else if (hasFiles) return withoutFiles("they are temporary, and the peer cannot reach the engine's directory");
  return {};
}

const withoutFiles = (reason: string): Taken => ({
  note: `started without the files of its previous container: ${reason}`,
});

/** There are several only after an interrupted start. It may have taken the layer already, or have copied a part of it. */
async function findSource(
  api: EngineApi,
  earlier: readonly string[],
  hasLayers: boolean,
): Promise<{ readonly old: Docker.ContainerInspectInfo; readonly source?: string } | undefined> {
  const inspected = earlier.map((id) => dockerClient(api).getContainer(id).inspect().catch(ignoreMissing));
  const containers = (await Promise.all(inspected)).filter((one) => one !== undefined);
  if (!hasLayers) {
    const old = containers.findLast(({ State }) => State.Status !== 'created') ?? containers[0];
    return old && { old };
  }
  for (const old of containers) {
    const source = await readableLayerOf(api, old);
    if (source !== undefined) return { old, source };
  }
  return undefined;
}

/** Makes the directory `source` the layer `target` of a container that has never started. */
export async function replaceLayer(target: string, source: string): Promise<void> {
  const unused = `${target}-unused`;
  await rename(target, unused);
  try {
    await rename(source, target);
  } catch (error) {
    await rename(unused, target);
    throw error;
  }
  await rm(unused, { recursive: true, force: true });
}

async function linkLogs(containers: string, from: string, to: string): Promise<void> {
  const names = await readdir(join(containers, from));
  const files = names.filter((name) => name.startsWith(`${from}-json.log`));
  if (names.includes(LOCAL_LOGS))
    for (const name of await readdir(join(containers, from, LOCAL_LOGS))) files.push(join(LOCAL_LOGS, name));
  for (const file of files) {
    const target = join(containers, to, file.replace(from, to));
    await mkdir(dirname(target), { recursive: true, mode: 0o700 });
    await rm(target, { force: true });
    await link(join(containers, from, file), target);
  }
}
