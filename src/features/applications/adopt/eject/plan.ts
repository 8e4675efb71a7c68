import { lstat, opendir, realpath, stat } from 'node:fs/promises';
import { dirname, join } from 'node:path';
import { createImageCatalog } from '#adapters/docker/images/image-catalog.ts';
import type { ApiClient } from '#client/api-client.ts';
import type { DataSetId } from '#model/backups.ts';
import { imageVolumeAt } from '#model/data-paths.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { isDataPath } from '#model/host-paths.ts';
import { formerImageName } from '#model/image-reference.ts';
import { isImageVolumePart } from '#model/image-volumes.ts';
import { quoteWord } from '#model/shell-words.ts';
import { isOnLan } from '#model/task-network.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { bytes } from '#terminal/output.ts';
import { loadProjectTools, type Project } from '#features/applications/compose/client.ts';
import { realDirectory } from '#features/data/live-folders/client.ts';
import { isLiveFolder, prepareMounts } from '#features/data/project-volumes/client.ts';
import type { MountPlan } from '#features/data/project-volumes/document.ts';
import { engine } from '../docker/containers.ts';
import { spaceAt } from '../plan/space.ts';
import { absentDisks } from './disks.ts';
import type { StoredVolume, Survey } from './schemas.ts';
import type { TakenDirectories } from './taken-directories.ts';

// Matches the cluster's data with the mounts of the project's files. Changes nothing.

export type Destination =
  | { readonly kind: 'path'; readonly path: string; readonly onlyMissing: boolean }
  | { readonly kind: 'volume'; readonly name: string }
  /** `target` is the mount path. It is undefined for a volume that only the image declares. */
  | {
      readonly kind: 'anonymous';
      readonly service: string;
      readonly slot: number;
      readonly target: string | undefined;
    };

export interface PlannedCopy {
  readonly label: string;
  readonly from: StoredVolume;
  readonly to: Destination;
}

export interface EjectPlan {
  readonly layout: string;
  readonly copies: readonly PlannedCopy[];
  /** If another local image has the name `image` now, that image is renamed to `formerAs`. */
  readonly images: readonly { readonly task: string; readonly image: string; readonly formerAs?: string }[];
  /** Paths of the machine that services bind, and that are not written back. */
  readonly hostPaths: readonly string[];
  readonly warnings: readonly string[];
  /** As in `EjectMove`. */
  readonly live: DataSetId[];
  readonly givenUp: DataSetId[];
}

/** Data or a service that Docker would start without. The user accepts the loss with `--leave NAME`. */
interface Obstacle {
  readonly name: string;
  readonly reason: string;
}

export const unmounted = ({ set, path, sizeBytes }: StoredVolume): Obstacle => ({
  name: `${set}/${path}`,
  reason: `has ${bytes(sizeBytes)} that these files do not mount; use the files and profiles that were deployed`,
});

export const refusalFor = (obstacles: readonly Obstacle[]): TaskOrgError =>
  new TaskOrgError('refused', 'Docker would start without some of what the stack has, so it stays in the cluster', {
    details: obstacles.map(({ name, reason }) => ({ path: name, message: reason })),
    hint: `to go on without it, add ${obstacles.map(({ name }) => `--leave ${quoteWord(name)}`).join(' ')}`,
  });

/** Whether the path is a file, or a directory with entries. */
export async function hasContent(path: string): Promise<boolean> {
  const found = await lstat(path).catch(ignoreEnoent);
  if (!found?.isDirectory()) return found !== undefined;
  for await (const _ of await opendir(path)) return true;
  return false;
}

export async function planEject(
  client: ApiClient,
  project: Project,
  { leave, giveUpCopy = false }: { readonly leave: readonly string[]; readonly giveUpCopy?: boolean },
  taken: TakenDirectories,
  dataDir: string,
): Promise<EjectPlan> {
  const { serviceMounts, translateProject, stackRoute } = await loadProjectTools();
  const draft = translateProject(project);
  const specs = draft.tasks.flatMap(({ spec }) => (spec.service === undefined ? [] : spec));
  const isCopied = (name: string): boolean => draft.holdings.some(({ volume, isData }) => volume === name && !isData);
  const { holdings } = await prepareMounts(project, serviceMounts(project), isCopied);
  const binds = holdings.flatMap(({ volume, seed, isData }) => (isData || !seed ? [] : { volume, seed }));
  const found = await client.json<Survey>('POST', `${stackRoute(project.name)}/ejection/survey`, {
    binds,
    ...(giveUpCopy && { live: true }),
  });
  if (found.tasks.length + found.volumes.length === 0)
    throw new TaskOrgError('not_found', `the cluster has no stack ${project.name}, and no data of it`, {
      hint: 'task-org compose ls lists the stacks; name one with -p',
    });
  const obstacles = await findUnsaved(found, specs, holdings);
  const copies = new Map<string, PlannedCopy>();
  for (const from of [...found.volumes.filter(({ volume }) => !isCopied(volume)), ...found.seeds]) {
    // After an `up` with the new named volume, the cluster has that volume as well as the adopted volume.
    const hasOwn = (name: string): boolean =>
      holdings.some(
        ({ dockerName, volume }) => dockerName === name && found.volumes.some((one) => one.volume === volume),
      );
    const { name, reason } = taken.get(from.volume) ?? {};
    const usual =
      name && !hasOwn(name) ? ({ kind: 'volume', name } as const) : destinationOf(from, project, specs, holdings);
    const to = reason || leave.includes(unmounted(from).name) ? undefined : usual;
    if (to === undefined && !from.isEmpty) obstacles.push({ ...unmounted(from), ...(reason && { reason }) });
    const key = JSON.stringify([to, to?.kind === 'anonymous' && from.volume]);
    if (to !== undefined && !copies.has(key)) copies.set(key, { label: labelOf(to, from), from, to });
  }
  const open = obstacles.filter(({ name }) => !leave.includes(name));
  if (open.length > 0) throw refusalFor([...new Map(open.map((one) => [one.name, one])).values()]);
  for (const { to } of copies.values())
    for (const point of to.kind === 'path' ? absentDisks(await realDirectory(to.path)) : [])
      throw new TaskOrgError(
        'refused',
        `${point} is not mounted, so its disk would hide the files after the next boot`,
        {
          hint: `run mount ${quoteWord(point)}, or remove its line from /etc/fstab; nothing was changed`,
        },
      );
  const { live = [] } = found;
  const dispensable = live.flatMap(({ set, hasCopy }) => (giveUpCopy && hasCopy ? set : []));
  const givenUp = await findSpace([...copies.values()], dispensable, dataDir);
  const warnings = obstacles.map(({ name }) => `Docker starts without ${name}`);
  if (found.tasks.length === 0)
    warnings.push('the stack is down, so it is not known which versions of its images it ran');
  for (const { service } of specs.filter((spec) => spec.domains ?? (spec.address && !isOnLan(spec))))
    warnings.push(`the cluster will no longer serve the domains or the floating address of ${service}`);
  const images = new Map<string, EjectPlan['images'][number]>();
  for (const { name: task, image } of specs.filter((spec) => !images.has(spec.image))) {
    const { fingerprint } = found.tasks.find((one) => one.name === task && one.image === image) ?? {};
    const here = await createImageCatalog().identify(image, AbortSignal.timeout(30_000));
    images.set(image, {
      task,
      image,
      ...(here && fingerprint && here.fingerprint !== fingerprint && { formerAs: formerImageName(image, here.id) }),
    });
  }
  const hostPaths = specs.flatMap(({ binds = [] }) => binds.map(({ source }) => source));
  const sets = { live: live.map(({ set }) => set), givenUp };
  return {
    layout: found.layout,
    copies: [...copies.values()],
    images: [...images.values()],
    hostPaths,
    warnings,
    ...sets,
  };
}

function destinationOf(
  { volume, task, slot, path }: StoredVolume,
  { model }: Project,
  specs: readonly TaskSpec[],
  holdings: MountPlan['holdings'],
): Destination | undefined {
  const holding = holdings.find((one) => one.volume === volume);
  const folder = holding?.path ?? holding?.importedFrom ?? holding?.adoptedFrom;
  if (folder !== undefined) return { kind: 'path', path: folder, onlyMissing: !holding?.isData };
  const name = holding?.dockerName;
  if (name !== undefined && Object.values(model.volumes ?? {}).some((one) => one.name === name))
    return { kind: 'volume', name };
  const spec = specs.find((one) => (holding ? one.volumes.some(({ name }) => name === volume) : one.name === task));
  if (spec?.service === undefined || slot >= spec.replicas || path === 'layer') return undefined;
  const target = spec.volumes.find(({ name }) => name === volume)?.path;
  const isCovered = spec.volumes.some((one) => imageVolumeAt(one.path).name === volume);
  return target === undefined && (isCovered || !isImageVolumePart(`volume/${volume}`))
    ? undefined
    : { kind: 'anonymous', service: spec.service, slot, target };
}

function labelOf(to: Destination, { volume, target }: StoredVolume): string {
  if (to.kind === 'anonymous') return `${to.target ?? target ?? volume} of ${to.service}-${to.slot + 1}`;
  return to.kind === 'path' ? to.path : `volume ${to.name}`;
}

/** Finds the data that no backup or local path has, and the services whose image differs from the local Compose files. */
async function findUnsaved(
  { tasks }: Survey,
  specs: readonly TaskSpec[],
  holdings: MountPlan['holdings'],
): Promise<Obstacle[]> {
  const obstacles: Obstacle[] = [];
  const noBackup = 'is in no backup; give its service x-task-org: {backup: {}}, and run task-org up first';
  for (const { name, service, image, unsaved, containerData = [], elsewhere } of tasks) {
    const spec = specs.find((one) => one.name === name);
    if (service !== undefined && spec?.image !== image)
      obstacles.push({
        name,
        reason: `runs ${image}, but these files ${spec ? `name ${spec.image}` : 'and profiles lack it'}`,
      });
    for (const path of unsaved) obstacles.push({ name: `${name}:${path}`, reason: noBackup });
    for (const path of containerData)
      obstacles.push({
        name: `${name}:${path}`,
        reason: 'is outside its volumes; copy it out with task-org compose cp',
      });
    for (const { path, machine } of elsewhere)
      obstacles.push({
        name: path,
        reason: `is on ${machine}; eject there, or run task-org up --import-binds there first`,
      });
  }
  for (const { volume, isData, backedUp } of tasks.length === 0 ? holdings : [])
    if (isData && !backedUp) obstacles.push({ name: volume, reason: noBackup });
  for (const { source } of specs.flatMap(({ binds = [] }) => binds))
    if (
      isDataPath(source) &&
      !obstacles.some(({ name }) => name === source) &&
      !(await realpath(source).catch(ignoreEnoent))
    )
      obstacles.push({ name: source, reason: 'is a host path that this machine lacks; eject where it is' });
  return obstacles;
}

/** Throws unless the copies fit. Returns those of the `dispensable` volumes whose copies on this machine must make room. */
export async function findSpace(
  copies: readonly PlannedCopy[],
  dispensable: readonly DataSetId[],
  dataDir: string,
): Promise<DataSetId[]> {
  const { DockerRootDir } = (await engine().info()) as { DockerRootDir: string };
  const sizeOf = (set: DataSetId): number =>
    copies.reduce((sum, { from }) => sum + (from.set === set ? from.sizeBytes : 0), 0);
  const [spare, givenUp] = [dispensable.toSorted((a, b) => sizeOf(b) - sizeOf(a)), [] as DataSetId[]];
  const neededByDevice = new Map<number, number>();
  for (const { from, to } of copies) {
    let path = to.kind === 'path' ? to.path : join(DockerRootDir, 'volumes');
    while (!(await realpath(path).catch(ignoreEnoent)) || (await isLiveFolder(path))) path = dirname(path);
    const [{ dev }, { freeBytes, roomBytes }] = [await stat(path), await spaceAt(path)];
    const needed = (neededByDevice.get(dev) ?? 0) + from.sizeBytes;
    neededByDevice.set(dev, needed);
    const hasCopies = dev === (await stat(dataDir)).dev;
    const freed = (): number => (hasCopies ? givenUp.reduce((sum, set) => sum + sizeOf(set), 0) : 0);
    while (hasCopies && needed > roomBytes + freed() && spare.length > 0) givenUp.push(spare.shift() as DataSetId);
    if (needed <= freeBytes + freed()) continue;
    const flag = hasCopies && givenUp.length === 0 ? "add --give-up-copy if a replicated volume's copy takes it, " : '';
    throw new TaskOrgError(
      'disk_full',
      `the disk of ${path} has ${bytes(freeBytes + freed())} free, and needs at least ${bytes(needed)}`,
      { hint: `free some space, ${flag}or eject on another machine; nothing was changed` },
    );
  }
  return givenUp;
}
