import { hash } from 'node:crypto';
import {
  lstat,
  mkdir,
  readdir,
  readFile,
  readlink,
  rename,
  rm,
  stat,
  symlink,
  unlink,
  writeFile,
} from 'node:fs/promises';
import { join } from 'node:path';
import { type Static, Type } from 'typebox';
import { Compile } from 'typebox/compile';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { type DataPart, LAYER_PARTS } from '#model/backups.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import { keepsLayer } from '#model/task-spec.ts';
import { volumeDirectory } from './container-data.ts';
import { isRunning, LABEL, LAYER_VOLUME, type Owner, volumeName } from './container-spec.ts';
import { type Beginning, giveMemory, noteWhyNot, type Program, saveMemory, wordsIn } from './container-memory.ts';
import { mountOptions } from './containerd-api.ts';
import { dockerClient } from './docker-client.ts';
import { type EngineApi, EngineError } from './engine-api.ts';
import { inspectImage } from './images/engine-images.ts';
import { completeInspection } from './images/incomplete-image.ts';

// A container's writable layer as data of its slot: the upper directory of its overlay, deletions included.
//
// Without a container it stands in a volume of its own, its home, where it is restored, set aside and backed up as other data is. A
// container that was created and never started gets it by one rename, and gives it back by one before it is removed; meanwhile a link
// stands in its place, so that snapshots find it. So it costs nothing to keep, however large it is, and at each instant it is in one
// place: a crash in between leaves it in the container, whose removal brings it home.
//
// The engine's own way in (PUT archive) would copy all of it at each start, and has no word for a deletion.

const UPPER = 'upperdir=';
/** States of a container that the engine is removing. */
const GOING = ['removing', 'dead'];
const NEVER = new AbortController().signal;
const CONTAINERD_SOCKET = '/run/containerd/containerd.sock';
const CONTAINERD_NAMESPACE = 'moby';
const OVERLAY_SETTINGS = '/sys/module/overlay/parameters';

/** Which image a layer says the difference from: its name, and a digest of its layers, the same in every engine. */
const LayerOf = Type.Object({ image: Type.String(), layers: Type.String() });
const layerOfCheck = Compile(LayerOf);

interface Container extends Program {
  /** Id of its image. */
  readonly Image: string;
  readonly Driver: string;
  readonly State: { readonly Status: string };
  readonly Config?: Program['Config'] & { readonly Labels: Readonly<Record<string, string>> | null };
  readonly GraphDriver?: { readonly Data?: { readonly UpperDir?: string } | null } | null;
}
interface Info {
  readonly DriverStatus?: readonly (readonly string[])[] | null;
  readonly Containerd?: { readonly Address?: string; readonly Namespaces?: { readonly Containers?: string } };
}

/** Brings it home from containers that have ended, and says where that is. */
export async function layerParts(
  api: EngineApi,
  owner: Owner,
  replica: DesiredReplica,
  signal: AbortSignal,
): Promise<DataPart[]> {
  if (!keepsLayer(replica.spec)) return [];
  await expectWholeLayers();
  const dir = await volumeDirectory(api, owner, replica, LAYER_VOLUME, signal);
  const label = `${LABEL.layer}=${volumeName(owner, replica, LAYER_VOLUME)}`;
  const query = { all: true, filters: JSON.stringify({ label: [label] }) };
  const had = await dockerClient(api, { signal }).listContainers(query);
  for (const { Id, State } of had) if (!isRunning(State)) await takeLayerBack(api, Id);
  const parts = LAYER_PARTS.map((name) => ({ name, path: join(dir, name) }));
  // One that is there stays as it is, a link too.
  for (const { path } of parts) if ((await kindOf(path)) === 'nothing') await mkdir(path);
  return parts;
}

/**
 * Into a container that was created and never started, and its memory with it, if there is any. Throws image_missing where it belongs
 * to another image.
 */
export async function giveLayer(api: EngineApi, replica: DesiredReplica, id: string): Promise<Beginning> {
  const container = await inspect(api, id);
  const dir = container && (await homeOf(api, container));
  if (container === undefined || dir === undefined) throw new TaskOrgError('aborted', 'the container is gone');
  const upper = await upperOf(api, container);
  const home = join(dir, 'layer');
  if ((await kindOf(home)) === 'link')
    throw new TaskOrgError('busy', `the container before this one of ${replica.spec.name} has not ended yet`, {
      retryable: true,
    });
  if ((await stat(dir)).dev !== (await stat(upper)).dev)
    throw new TaskOrgError(
      'runtime_failed',
      `the engine keeps containers (${upper}) and volumes (${dir}) on two disks`,
      {
        hint: 'a writable layer is kept only where both are on one; leave `layer` out of backup.what, or write into a volume',
      },
    );
  await expectItsImage(api, container.Image, replica, dir);
  if ((await readdir(home).catch(() => [])).length > 0) {
    await rm(upper, { recursive: true });
    await rename(home, upper);
  } else await rm(home, { recursive: true, force: true });
  await symlink(upper, home);
  return await giveMemory(api, container, join(dir, 'memory'));
}

/**
 * Leaves a running container paused, with its memory beside its layer: to be killed. False: it is to be resumed, and the next one will say
 * why it begins anew.
 */
export async function stopWithMemory(api: EngineApi, id: string, signal: AbortSignal): Promise<boolean> {
  const container = await inspect(api, id);
  if (container?.Config?.Labels?.[LABEL.layer] === undefined || !isRunning(container.State.Status)) return false;
  const dir = await homeOf(api, container);
  if (dir === undefined) return false;
  const memory = join(dir, 'memory');
  try {
    await dockerClient(api, { signal }).getContainer(id).pause();
    await saveMemory(api, container, memory, signal);
    await expectPaused(api, id);
    return true;
  } catch (error) {
    signal.throwIfAborted();
    await noteWhyNot(memory, error);
    return false;
  }
}

/** Else its data would be of another instant. */
async function expectPaused(api: EngineApi, id: string): Promise<void> {
  if ((await inspect(api, id))?.State.Status !== 'paused')
    throw new TaskOrgError('refused', 'the engine does not leave it paused meanwhile');
}

/** Of a paused container, which stays so. Returns where it stands; not where the layer's own memory is, which only an end leaves. */
export async function saveMemoryOf(api: EngineApi, id: string, signal: AbortSignal): Promise<string> {
  const container = await inspect(api, id);
  const dir = container && (await homeOf(api, container));
  if (container === undefined || dir === undefined) throw new TaskOrgError('refused', 'its layer is not kept');
  const at = join(dir, 'memory-now');
  await saveMemory(api, container, at, signal);
  await expectPaused(api, id);
  return at;
}

/** Whether what it writes into its own file system is kept. */
export const hasOwnLayer = async (api: EngineApi, id: string): Promise<boolean> =>
  (await inspect(api, id))?.Config?.Labels?.[LABEL.layer] !== undefined;

/** Ends the container and takes out what it wrote. False, and nothing happens, where that is not kept, or the container is gone. */
export async function takeLayerBack(api: EngineApi, id: string): Promise<boolean> {
  const container = await inspect(api, id);
  if (container?.Config?.Labels?.[LABEL.layer] === undefined) return false;
  if (isRunning(container.State.Status)) {
    await unlessRefused(dockerClient(api).getContainer(id).kill());
    await unlessRefused(dockerClient(api).getContainer(id).wait({ condition: 'not-running' }));
  }
  const dir = await homeOf(api, container);
  if (dir === undefined) return false;
  const home = join(dir, 'layer');
  const kind = await kindOf(home);
  // It never left, or is home already: it is taken out before the engine is told to remove the rest.
  if (kind === 'directory' || GOING.includes(container.State.Status)) return true;
  const upper = await upperOf(api, container);
  // That of a later container.
  if (kind === 'link' && (await readlink(home)) !== upper) return true;
  if (kind === 'link') await unlink(home);
  if ((await kindOf(upper)) === 'directory') await rename(upper, home);
  return true;
}

/**
 * A layer says what differs from an image, and is nonsense on another. One of another name was chosen by whoever changed the task: it
 * begins with a new layer, as containers do. Another one of the same name is an accident.
 */
async function expectItsImage(api: EngineApi, id: string, { spec }: DesiredReplica, dir: string): Promise<void> {
  const now = { image: spec.image, layers: await layersDigestOf(api, id) };
  const file = join(dir, 'image', 'image.json');
  const was = readImage(await wordsIn(file));
  if (was?.layers === now.layers && was.image === now.image) return;
  if (was !== undefined && was.layers !== now.layers) {
    if (was.image === now.image)
      throw new TaskOrgError(
        'image_missing',
        `the writable layer of ${spec.name} belongs to another ${spec.image} than this machine has`,
        {
          hint: `task-org image push ${spec.image} NODE, on the machine it ran on; a new version under a tag of its own begins with a new layer`,
        },
      );
    // Until the next change of image, and in the backups.
    const before = join(dir, 'image', 'before');
    await rm(before, { recursive: true, force: true });
    await rename(join(dir, 'layer'), before);
    await rm(join(dir, 'memory'), { recursive: true, force: true });
  }
  await rm(file, { force: true });
  await writeFile(file, `${JSON.stringify(now)}\n`, { flag: 'wx', flush: true });
}

/** Identifies an image's files. It is the same in every engine. */
export async function layersDigestOf(api: EngineApi, imageId: string): Promise<string> {
  const layers = (await completeInspection(api, await inspectImage(api, imageId, NEVER)))?.RootFS?.Layers ?? [];
  return hash('sha256', layers.join('\n'));
}

function readImage(words: string | undefined): Static<typeof LayerOf> | undefined {
  const value = parseJson(words);
  return layerOfCheck.Check(value) ? value : undefined;
}

/** With these settings the kernel leaves parts of changed files and directories in the image, and only notes where. */
async function expectWholeLayers(): Promise<void> {
  for (const name of ['metacopy', 'redirect_dir']) {
    const value = await readFile(join(OVERLAY_SETTINGS, name), 'utf8').catch(() => 'N');
    if (value.trim() === 'Y')
      throw new TaskOrgError(
        'runtime_failed',
        `the kernel's overlay has ${name}=on: a writable layer is not whole then`,
        {
          hint: `echo N > ${join(OVERLAY_SETTINGS, name)} and restart the engine, or leave \`layer\` out of backup.what`,
        },
      );
  }
}

/** The directory of a container's writable layer. */
export async function upperOf(api: EngineApi, container: { readonly Id: string }): Promise<string> {
  const { Id, Driver, GraphDriver } = container as Container;
  const told = GraphDriver?.Data?.UpperDir;
  if (told !== undefined) return told;
  const info: Info = await dockerClient(api).info();
  if (info.DriverStatus?.some(([, value]) => value?.startsWith('io.containerd.snapshotter')) === true) {
    const socketPath = info.Containerd?.Address ?? CONTAINERD_SOCKET;
    const namespace = info.Containerd?.Namespaces?.Containers ?? CONTAINERD_NAMESPACE;
    const options = await mountOptions({ socketPath, namespace, snapshotter: Driver, key: Id });
    const found = options.find((option) => option.startsWith(UPPER));
    if (found !== undefined) return found.slice(UPPER.length);
  }
  throw new TaskOrgError('runtime_failed', `the engine's storage driver ${Driver} has no writable layers to keep`, {
    hint: 'overlay2 and overlayfs have; leave `layer` out of backup.what, or write into a volume',
  });
}

async function inspect(api: EngineApi, id: string): Promise<Container | undefined> {
  return await unlessRefused(dockerClient(api).getContainer(id).inspect() as Promise<Container>);
}

/** Directory of the volume that is the layer's home; undefined when somebody removed it. */
async function homeOf(api: EngineApi, { Config }: Container): Promise<string | undefined> {
  const volume = dockerClient(api).getVolume(`${Config?.Labels?.[LABEL.layer]}`);
  return (await unlessRefused(volume.inspect()))?.Mountpoint;
}

/** Undefined where there is no such thing, or it is so already. */
async function unlessRefused<T>(answer: Promise<T>): Promise<T | undefined> {
  try {
    return await answer;
  } catch (error) {
    if (error instanceof EngineError && (error.status === 404 || error.status === 409)) return undefined;
    throw error;
  }
}

async function kindOf(path: string): Promise<'nothing' | 'link' | 'directory'> {
  const found = await lstat(path).catch(ignoreEnoent);
  if (found === undefined) return 'nothing';
  return found.isSymbolicLink() ? 'link' : 'directory';
}
