import { realpath } from 'node:fs/promises';
import type { ApiClient } from '#client/api-client.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import type { OnProgress } from '#model/progress.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import type { Packable } from '#services/archive/pack.ts';
import type { ChoiceRequest, ChoiceView } from './bind-routes.ts';
import {
  baseSeed,
  type DeployedTask,
  importSeed,
  MOUNTED,
  type MountPlan,
  type MountProject,
  planMounts,
  type ServiceMounts,
  storedVolumes,
} from './document.ts';
import { isLiveFolder, resolveSource } from './host-files.ts';
import { DIRECTORY, directoryTree, type Manifest, manifestDigest, readManifest } from './manifest.ts';
import type { BindPreview, PreviewRequest } from './preview.ts';
import type { ConflictView, Missing } from './routes.ts';
import { uploadAll } from './upload.ts';

export { recordHomes } from './edits/client.ts';
export { type EngineFindings, type FoundVolume, ignoreUnavailable, inspectEngine, locate } from './engine-findings.ts';
export {
  askLocalEngine,
  checkImportable,
  expectUnused,
  hasChangedSince,
  isLiveFolder,
} from './host-files.ts';
export { bytesIn } from './manifest.ts';
export { copyMetadata } from './metadata.ts';
export { Shipment } from './shipment.ts';
export { expectCopyable, expectImportable, hasImportRoute, importVolumes } from './volume-import.ts';

// The side of `compose up` that reads the project directory and the local engine.

/** `manifests`: by the path of each bind. */
export type PreparedMounts = MountPlan & { readonly manifests: ReadonlyMap<string, Manifest> };

/** A live folder counts as missing, which leaves its mount alone. */
const sourceOf = async (path: string) => ((await isLiveFolder(path)) ? undefined : await resolveSource(path));

const noFiles = (): Manifest => new Map([['', { content: DIRECTORY, mode: 0o755 }]]);

async function readBind(path: string, isWritten: boolean): Promise<{ digest: string; manifest: Manifest }> {
  try {
    const source = await (isWritten ? sourceOf : resolveSource)(path);
    const digest = (await isLiveFolder(path)) ? MOUNTED : '';
    if (source === undefined) return { digest, manifest: noFiles() };
    const manifest = await readManifest(directoryTree(source), source);
    if (manifest.size === 0) throw new Error('it is neither a file nor a directory');
    return { digest: manifestDigest(manifest), manifest };
  } catch (cause) {
    if (cause instanceof TaskOrgError) throw cause;
    throw new TaskOrgError('invalid_input', `cannot read the bind ${path}: ${(cause as Error).message}`, {
      cause,
      hint: 'files that a container wrote may need sudo; a socket or device needs an absolute bind',
    });
  }
}

/**
 * Plans the mounts with the files as they are now. Needs no peer. Only the seeds of volumes that `reads` accepts are valid. `bindSources`
 * maps volumes to the paths that are read in place of their own. `livePaths` are the real paths that have the cluster's own files.
 */
export async function prepareMounts(
  project: MountProject & {
    readonly bindSources?: ReadonlyMap<string, string> | undefined;
    readonly livePaths?: ReadonlySet<string> | undefined;
  },
  services: readonly ServiceMounts[],
  reads: (volume: string) => boolean = () => true,
): Promise<PreparedMounts> {
  const [digests, manifests] = [new Map<string, string>(), new Map<string, Manifest>()];
  for (const { path, adoptedFrom, volume, isData } of planMounts(project, services).holdings) {
    const [own, source] = [path ?? adoptedFrom, project.bindSources?.get(volume) ?? path];
    if (own === undefined || source === undefined || digests.has(own) || !reads(volume)) continue;
    const isLive = isData && project.livePaths?.has(await realpath(source).catch(() => source));
    const { digest, manifest } = isLive ? { digest: MOUNTED, manifest: noFiles() } : await readBind(source, isData);
    digests.set(own, digest);
    manifests.set(source, manifest);
  }
  return { ...planMounts(project, services, digests), manifests };
}

/** Empty without a peer, so that a dry run still has a plan. */
export async function deployedTasksOf(client: ApiClient, project: string): Promise<DeployedTask[]> {
  try {
    return (await client.get<{ items: DeployedTask[] }>(`${projectRoute(project)}/tasks`)).items;
  } catch (error) {
    if (hasCode(error, 'unreachable')) return [];
    throw error;
  }
}

export const projectVolumes = async (client: ApiClient, project: string): Promise<string[]> =>
  (await client.get<{ items: string[] }>(projectRoute(project))).items;

/** Uploads what the cluster lacks. Call it before the tasks are submitted; running ones are not affected. */
export async function deliverMounts(
  client: ApiClient,
  { project, holdings, manifests }: MountPlan & Partial<PreparedMounts>,
  { progress = () => {}, movesVolumes = true }: { progress?: OnProgress; movesVolumes?: boolean } = {},
): Promise<void> {
  if (holdings.length === 0) return;
  const sources = new Map(holdings.flatMap(({ seed, path }) => (seed && path ? [[seed, path]] : [])));
  const volumes = movesVolumes ? storedVolumes(holdings) : [];
  const missing = await client.json<Missing>('POST', projectRoute(project), { seeds: [...sources.keys()], volumes });
  for (const [seed, path] of [...sources].filter(([one]) => missing.seeds.includes(one)))
    if (holdings.some((one) => one.seed === seed && one.isMounted))
      await uploadAll(client, `seeds/${seed}`, new Map([[SEED_CONTENT, undefined]]), () => {});
    else await uploadSeed(client, seed, path, manifests?.get(path), (text) => progress(`${path}: ${text}`));
}

/** Leaves out the contents that the bind's last upload has. */
async function uploadSeed(
  client: ApiClient,
  seed: string,
  path: string,
  files: Manifest | undefined,
  progress: OnProgress,
): Promise<void> {
  const content = new Map([[SEED_CONTENT, await sourceOf(path)]]);
  // Whatever is wrong with the last upload, a whole one does not need it.
  const base = await client.get<{ items: string[] }>(`/v1/mounts/seeds/${seed}/base`).catch(() => undefined);
  const known = new Set(base?.items);
  const placeholderFor = (file: Packable): Packable | undefined => {
    const { content: target = '', sizeBytes } = files?.get(file.path.slice(SEED_CONTENT.length + 1)) ?? {};
    return known.has(target) && sizeBytes === file.sizeBytes ? { ...file, target, extents: [] } : undefined;
  };
  const uploadWhole = () => uploadAll(client, `seeds/${seed}`, content, progress);
  if (known.size === 0) await uploadWhole();
  else
    await uploadAll(client, `seeds/${seed}/changes`, content, progress, false, { placeholderFor }).catch((error) =>
      hasCode(error, 'not_found', 'unreachable') ? uploadWhole() : Promise.reject(error),
    );
}

/** Uploads the files that the volume of an imported host path starts with, in place of those of an attempt that failed. */
export async function uploadImport(
  client: ApiClient,
  project: string,
  path: string,
  progress: OnProgress,
): Promise<void> {
  const content = new Map([[SEED_CONTENT, await resolveSource(path)]]);
  await uploadAll(client, `seeds/${importSeed(project, path)}`, content, (message) => progress(`${path}: ${message}`));
}

export const previewBind = (client: ApiClient, project: string, volume: string, request: PreviewRequest) =>
  client.json<BindPreview>('POST', `${projectRoute(project)}/binds/${volume}/preview`, request);

/**
 * Compares the files at `path` with an adopted folder that has no seed. `change` is absent if the folder has no backup. If the folder
 * needs none of the files, `uploadBase` makes them the base of its first merge, which restarts nothing.
 */
export async function previewAdopted(client: ApiClient, project: string, volume: string, path: string) {
  const [seed, { manifest }] = [baseSeed(project, volume), await readBind(path, true)];
  const request = { seed, writable: true, choice: 'merge' as const, files: [...manifest] };
  const { change, changesFiles = false } = await previewBind(client, project, volume, request);
  return { change, changesFiles, uploadBase: () => uploadSeed(client, seed, path, manifest, () => {}) };
}

/** A limited token records no choice. A merge needs none. */
export async function chooseForBind(
  client: ApiClient,
  project: string,
  volume: string,
  request: ChoiceRequest,
): Promise<ChoiceView> {
  const route = `${projectRoute(project)}/binds/${encodeURIComponent(volume)}/choice`;
  return await client.json<ChoiceView>('POST', route, request).catch((error: unknown) => {
    if (request.choice !== 'merge' || request.undoes || !hasCode(error, 'forbidden')) throw error;
    return { isRecorded: false, restarted: [] };
  });
}

export const listDeliveries = (client: ApiClient): Promise<ConflictView[]> => client.get('/v1/mounts/conflicts');

/** The last deliveries of these files. A report that an earlier release recorded has only conflicts. */
export async function deliveryReports(client: ApiClient, { holdings }: MountPlan) {
  if (holdings.every(({ seed }) => seed === undefined)) return [];
  const none = { count: 0, sizeBytes: 0, paths: [] };
  return (await listDeliveries(client)).flatMap(({ seed, volume, paths, count, delivery }) => {
    const path = holdings.find((holding) => holding.seed === seed)?.path;
    const conflict = { id: '', withheld: 'conflict' as const, deleted: none, overwritten: none };
    return path ? { volume, path, delivery: delivery ?? { ...conflict, conflicts: { ...none, count, paths } } } : [];
  });
}

/** For `down -v`, after the tasks are removed. */
export async function removeProjectFiles(client: ApiClient, project: string): Promise<void> {
  await client.json('DELETE', projectRoute(project));
}

const projectRoute = (project: string): string => `/v1/mounts/projects/${encodeURIComponent(project)}`;
