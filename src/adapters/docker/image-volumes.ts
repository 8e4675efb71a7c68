import { hash } from 'node:crypto';
import { join, posix } from 'node:path';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { type DataPart, dataSetOf } from '#model/backups.ts';
import { imageVolumeAt } from '#model/data-paths.ts';
import { TaskOrgError } from '#model/errors.ts';
import { imageFor } from '#model/image-pin.ts';
import { MAX_IMAGE_VOLUMES, type Volume } from '#model/image-volumes.ts';
import { copyOnce } from '../data-dir/copy-once.ts';
import { engineVolumeDirectory, replicatedDirectory } from './container-data.ts';
import {
  type ContainerSummary,
  type ImageMount,
  isRunning,
  type Owner,
  readLabels,
  volumeLabels,
} from './container-spec.ts';
import { dockerClient } from './docker-client.ts';
import { type EngineApi, ignoreMissing, imageMissing } from './engine-api.ts';
import { completeInspection } from './images/incomplete-image.ts';
import { cleanPath, hostMountTargets, tmpfsPath } from '#model/task-container.ts';

// The engine gives each VOLUME of an image an anonymous volume, which the next container does not get. We mount a named
// volume there instead. It is keyed by task id: as in Docker, a new task never inherits one just by reusing a name.
//
// Containers of the first release do have anonymous volumes. These are used where they are, so nothing is copied and the
// container keeps running. The engine cannot rename or relabel a volume, so an empty pointer volume records which one it is.

const SOURCE_LABEL = 'org.task-org.source';
const ANONYMOUS = /^[0-9a-f]{64}$/;

type Slot = Pick<DesiredReplica, 'taskId' | 'slot'>;

const normalize = (path: string): string => posix.resolve('/', path);
const pointerName = (volume: string): string => `${volume}-pointer`;

export const imageVolumePrefix = ({ isolated, nodeId, clusterId }: Owner, { taskId, slot }: Slot): string =>
  `taskorg-${isolated ? nodeId : clusterId.slice(0, 8)}-${hash('sha256', taskId).slice(0, 16)}.${slot}-`;

/** The image's paths that need a volume. A volume at a parent directory does not cover one: the engine mounts over it. */
export function volumesToAdopt(escapedReferences: readonly string[], declared: readonly Volume[]): Volume[] {
  const paths = new Set(escapedReferences.map(normalize));
  for (const { path } of declared) paths.delete(normalize(path));
  if (paths.size > MAX_IMAGE_VOLUMES)
    throw new TaskOrgError(
      'invalid_input',
      `the image has ${paths.size} VOLUME paths; at most ${MAX_IMAGE_VOLUMES} are adopted`,
      {
        hint: 'name the others in the volumes of the task',
      },
    );
  return [...paths].sort().map(imageVolumeAt);
}

/** Finds, creates and rescues the image volumes of one machine's containers. */
export class ImageVolumes {
  readonly #api: EngineApi;
  readonly #owner: Owner;
  /** Anonymous volumes by the name that they stand in for. `docker volume prune` may remove a pointer at any time. */
  readonly #rescued = new Map<string, string>();

  constructor(api: EngineApi, owner: Owner) {
    this.#api = api;
    this.#owner = owner;
  }

  /** Undefined when the image is not on this machine. An existing container is asked instead: its tag may have moved since. */
  async of({ spec }: DesiredReplica, signal: AbortSignal, containerId?: string): Promise<Volume[] | undefined> {
    const reference = imageFor(spec, process.arch).split('/').map(encodeURIComponent).join('/');
    const docker = dockerClient(this.#api, { signal });
    const inspection: Promise<{ Config?: { Volumes?: object | null } | null }> =
      containerId === undefined ? docker.getImage(reference).inspect() : docker.getContainer(containerId).inspect();
    const image = await completeInspection(this.#api, await inspection.catch(ignoreMissing), signal);
    const mounted = [...hostMountTargets(spec), ...(spec.tmpfs ?? []).map(tmpfsPath)];
    const paths = Object.keys(image?.Config?.Volumes ?? {}).filter((path) => !mounted.includes(cleanPath(path)));
    return image && volumesToAdopt(paths, spec.volumes);
  }

  /** What a new container mounts besides its declared volumes. Throws image_missing. */
  async mounts(replica: DesiredReplica, signal: AbortSignal): Promise<ImageMount[]> {
    const volumes = await this.of(replica, signal);
    if (volumes === undefined) throw imageMissing(replica.spec.image, undefined);
    const mounts: ImageMount[] = [];
    for (const { name, path } of volumes) {
      const directory = await this.#inGroup(replica, name, signal);
      mounts.push({ name, source: await this.#source(replica, name, signal), path, ...(directory && { directory }) });
    }
    return mounts;
  }

  /** Directories of the image's volumes, and of the `retained` parts, which an earlier image may have declared. */
  async parts(replica: DesiredReplica, retained: readonly string[], signal: AbortSignal): Promise<DataPart[]> {
    const names = new Set(retained.map((part) => posix.basename(part)));
    for (const { name } of (await this.of(replica, signal)) ?? []) names.add(name);
    for (const { name } of replica.spec.volumes) names.delete(name);
    const parts: DataPart[] = [];
    for (const name of [...names].sort()) {
      const path =
        (await this.#inGroup(replica, name, signal)) ??
        (await replicatedDirectory(replica, name)) ??
        (await engineVolumeDirectory(this.#api, this.#owner, await this.#source(replica, name, signal), signal));
      parts.push({ name: `volume/${name}`, path });
    }
    return parts;
  }

  /** Adopts the anonymous volumes of listed containers (newest first). A running container wins over stopped ones. */
  async rescue(containers: readonly ContainerSummary[], signal: AbortSignal): Promise<void> {
    for (const { Labels, Mounts, State } of containers)
      for (const { Name = '', Destination } of Mounts ?? []) {
        const slot = ANONYMOUS.test(Name) ? readLabels(Labels) : undefined;
        if (slot === undefined) continue;
        const volume = this.#engineName(slot, imageVolumeAt(normalize(Destination)).name);
        const known = this.#rescued.get(volume) ?? (await this.#readPointer(volume, signal));
        const source = known === undefined || isRunning(State) ? Name : known;
        this.#rescued.set(volume, source);
        // A full disk must not fail the listing. The pointer is written again whenever the volume is used.
        await this.#writePointer(volume, source, signal).catch(() => {});
      }
  }

  /** A member's volume in its group's data. It begins as a copy of the engine's volume, which is not used afterwards. */
  async #inGroup(replica: DesiredReplica, name: string, signal: AbortSignal): Promise<string | undefined> {
    if (replica.memberRoot === undefined) return undefined;
    // A test stack has the folders of the real members.
    const member = replica.spec.copyOf?.task ?? replica.spec.name;
    const directory = join(replica.memberRoot, dataSetOf(member, replica.slot), name);
    const findInEngine = async (): Promise<string | undefined> => {
      const volume = dockerClient(this.#api, { signal }).getVolume(await this.#source(replica, name, signal));
      return (await volume.inspect().catch(ignoreMissing))?.Mountpoint;
    };
    await copyOnce(directory, findInEngine, signal);
    return directory;
  }

  #engineName(slot: Slot, name: string): string {
    return `${imageVolumePrefix(this.#owner, slot)}${name}`;
  }

  async #source(slot: Slot, name: string, signal: AbortSignal): Promise<string> {
    const volume = this.#engineName(slot, name);
    const source = this.#rescued.get(volume) ?? (await this.#readPointer(volume, signal));
    if (source === undefined) return volume;
    this.#rescued.set(volume, source);
    await this.#writePointer(volume, source, signal);
    return source;
  }

  async #readPointer(volume: string, signal: AbortSignal): Promise<string | undefined> {
    const pointer = dockerClient(this.#api, { signal }).getVolume(pointerName(volume));
    return (await pointer.inspect().catch(ignoreMissing))?.Labels?.[SOURCE_LABEL];
  }

  async #writePointer(volume: string, source: string, signal: AbortSignal): Promise<void> {
    const before = await this.#readPointer(volume, signal);
    if (before === source) return;
    const Name = pointerName(volume);
    if (before !== undefined) await dockerClient(this.#api, { signal }).getVolume(Name).remove();
    const body = { Name, Labels: { ...volumeLabels(this.#owner), [SOURCE_LABEL]: source } };
    await dockerClient(this.#api, { signal }).createVolume(body);
  }
}
