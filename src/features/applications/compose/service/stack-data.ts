import { documentWorker } from '#adapters/worker/documents.ts';
import { whyNotRunnable } from '#core/state/adoptions.ts';
import { dataSetsOf } from '#core/state/apply-data.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { dataSetOf, volumesAmong } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isImageVolumePart } from '#model/image-volumes.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { ApiContext } from '#services/api/context.ts';
import { survey } from '#features/applications/host-access/service.ts';
import { isProjectVolume, type KnownVolumes } from '#features/data/project-volumes/document.ts';
import type { LocalVolume, VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { findLeftData, isHostPath, serviceDataOf } from './left-data.ts';
import type { PlanStep } from '../core/plan.ts';
import { IDENTITY_VERSION, type ServiceData, type StoredProject } from '../files-schemas.ts';
import { dataOwnersOf, stacks, stackTasks } from '../model.ts';
import type { DeployRequest, DeployView } from '../schemas.ts';
import type { composeReaders } from '../worker.ts';
import { findStored } from './stored-files.ts';
import { isInTrash } from './trashed-data.ts';

// Checks a deployment against the data that the cluster and Docker have, so that no service starts empty beside it.

const READ_INDEX_MS = 120_000;
const read = documentWorker<typeof composeReaders>('compose');

type LeftData = NonNullable<DeployView['leftData']>;

/** The stack's named volumes. Until every machine is upgraded there are none, since an earlier release stores each under its key. */
export async function knownVolumes(api: ApiContext, stack: string): Promise<KnownVolumes> {
  if (!clusterSupports(api.driver.peer.state(), IDENTITY_VERSION)) return {};
  const project = findStored(api, stack)?.project;
  if (project === undefined) return {};
  const known = project.deployed?.volumes ?? (await read('volumes', { name: stack, stored: project }));
  return Object.fromEntries(Object.entries(known).filter(([volume]) => isProjectVolume(stack, volume)));
}

/** The names that the volumes, networks, secrets and configs of these files have in a project of this name. */
export const declaredNames = (name: string, stored: StoredProject): Promise<string[]> =>
  read('names', { name, stored });

/** The services that run, and those that ran and are down. */
export function servicesOf(api: ApiContext, stack: string): ServiceData[] {
  const live = serviceDataOf(stackTasks(api.driver.peer.state(), stack).map(({ spec }) => spec));
  const stored = findStored(api, stack)?.project.deployed?.services ?? [];
  return [...live, ...stored.filter(({ service }) => !live.some((one) => one.service === service))];
}

/** The volumes that exist only on the machines that ran them. The backup service deletes those that have had backups. */
export function unprotectedVolumes(api: ApiContext, stack: string): LocalVolume[] {
  // A test stack's machine deletes its data.
  if (stackTasks(api.driver.peer.state(), stack).some(({ spec }) => isInTestStack(spec))) return [];
  const all = servicesOf(api, stack)
    .filter(({ holder, isUnprotected }) => isUnprotected && !hasBackups(api, holder))
    .flatMap(({ holder, mounts }) => mounts.map(({ volume }) => ({ task: holder, volume })));
  return all.filter(({ volume }) => !isHostPath(volume));
}

/** Whether a stack that is down has data outside the trash. */
export function hasKeptData(api: ApiContext, stack: string): boolean {
  const state = api.driver.peer.state();
  const hasData = (owner: string): boolean =>
    dataSetsOf(state, owner).length > 0 || activeVolume(state, dataSetOf(owner, 0)) !== undefined;
  return dataOwnersOf(state, stack).some(hasData) || unprotectedVolumes(api, stack).length > 0;
}

/** The volumes of a stack that have data, and by task those of its image. An import may have left data for the tasks in `planned`. */
async function storedData(
  api: ApiContext,
  volumes: VolumeTransfers,
  stack: string,
  services: readonly ServiceData[],
  planned: readonly string[] = [],
) {
  const state = api.driver.peer.state();
  const signal = AbortSignal.timeout(READ_INDEX_MS);
  const withData = new Set<string>();
  const imageVolumes = new Map<string, string[]>();
  const removed: ServiceData[] = [];
  for (const name of new Set([...dataOwnersOf(state, stack), ...planned])) {
    if (state.taskNames.has(name)) continue;
    const parts = await volumes.partsOf(name, signal);
    for (const volume of volumesAmong(parts)) withData.add(volume);
    imageVolumes.set(name, volumesAmong(parts.filter(isImageVolumePart)));
    const own = volumesAmong(parts).filter((volume) => isProjectVolume(stack, volume));
    const mounts = own.map((volume) => ({ target: `volume/${volume}`, volume }));
    removed.push({ service: name, task: name, holder: name, image: '', mounts });
  }
  for (const { task, holder, mounts } of services) {
    const live = taskNamed(state, task);
    if (live?.imageVolumes)
      imageVolumes.set(
        task,
        live.imageVolumes.map(({ name }) => name),
      );
    // A replicated volume may be in no backup.
    const hasVolume =
      activeVolume(state, dataSetOf(holder, 0)) !== undefined && !state.dataSets.has(dataSetOf(holder, 0));
    if (live !== undefined || hasVolume) for (const { volume } of mounts) if (!isHostPath(volume)) withData.add(volume);
  }
  return { withData, imageVolumes, removed };
}

/** Of the host paths that this deployment adds or drops, those in which a machine has files. */
async function pathsWithFiles(
  api: ApiContext,
  stack: string,
  before: readonly ServiceData[],
  after: readonly ServiceData[],
) {
  const pathsOf = (services: readonly ServiceData[]): Set<string> =>
    new Set(services.flatMap(({ mounts }) => mounts.map(({ volume }) => volume)).filter(isHostPath));
  const former = pathsOf(before.filter(({ service }) => after.some((one) => one.service === service)));
  const dropped = [...former].filter((path) => !pathsOf(after).has(path));
  if (dropped.length === 0) return [];
  const paths = [...dropped, ...[...pathsOf(after)].filter((path) => !former.has(path))];
  const machines = await survey(api, stack, paths);
  return paths.filter((path) => machines.some(({ states }) => states?.get(path)?.kind === 'data'));
}

/** Under Docker, projects that name the same volume share it. A second stack would get a separate, outdated copy. */
async function whyShared(api: ApiContext, volumes: VolumeTransfers, stack: string, names: readonly string[]) {
  const state = api.driver.peer.state();
  for (const other of names.length === 0 ? [] : [...stacks.all(state).keys()].sort()) {
    if (other === stack || whyNotRunnable(state, other) !== undefined) continue;
    const shared = Object.entries(await knownVolumes(api, other)).filter(([, { name }]) => names.includes(name));
    if (shared.length === 0) continue;
    const { withData } = await storedData(api, volumes, other, servicesOf(api, other));
    const [, found] = shared.find(([volume]) => withData.has(volume)) ?? [];
    if (found === undefined) continue;
    if (api.permit !== undefined) return `the volume ${found.name} belongs to another stack; give it another name`;
    return `the stack ${other} has the data of the volume ${found.name}, and stacks cannot share a volume; put the services that use it into one project, with name: ${other} in its Compose file, or give this volume another name`;
  }
  return undefined;
}

/** Docker's data for the volumes and services that have none in the cluster. */
async function leftInDocker(
  volumes: VolumeTransfers,
  stack: string,
  fresh: readonly KnownVolumes[string][],
  services: readonly string[],
): Promise<LeftData> {
  if (fresh.length + services.length === 0) return [];
  const names = fresh.map(({ name }) => name);
  const found = await volumes.findInDocker(stack, names);
  const inDocker = found
    .filter(({ isEmpty, isUnknown }) => !isEmpty && !isUnknown)
    .filter(({ service }) => service === undefined || services.includes(service))
    .map(({ name, service, machine }) => ({
      dockerVolume: name,
      message: `${service ?? `the volume ${name}`} would start without the data that Docker has for it on ${machine}; to use that, run sudo task-org adopt ${stack} there, or sudo task-org up --import-volumes in the project's folder; if it is outdated, docker volume rm ${name}`,
    }));
  const missing = fresh
    .filter(({ name, isExternal }) => isExternal && !found.some((one) => one.name === name))
    .map(({ name }) => ({
      dockerVolume: name,
      message: `the external volume ${name} would start empty, because no machine that answers has it; check its name with docker volume ls`,
    }));
  const unknown = found
    .filter(({ isUnknown }) => isUnknown)
    .map(({ name, machine }) => ({
      dockerVolume: name,
      message: `the volume ${name} could start without its data, because Docker does not answer on ${machine}; try again once docker ps answers there`,
    }));
  return [...inDocker, ...unknown, ...missing];
}

/** Changes nothing. `request.services` is set for every Compose project; plain task documents are not checked. */
export async function checkStackData(
  api: ApiContext,
  volumes: VolumeTransfers,
  stack: string,
  steps: readonly PlanStep[],
  request: DeployRequest,
): Promise<{ leftData: LeftData; importable?: string[]; blocked?: string | undefined }> {
  const { services } = request;
  const changesMounts = ({ action, changed }: PlanStep): boolean =>
    action === 'create' || changed.includes('volumes') || changed.includes('binds');
  if (services === undefined || !steps.some(changesMounts)) return { leftData: [] };
  const kept = steps.filter(({ action }) => action !== 'remove');
  const specs = kept.map(({ spec }) => spec);
  const before = servicesOf(api, stack);
  const after = serviceDataOf(specs);
  const holders = after.map(({ holder }) => holder);
  const { withData, imageVolumes, removed } = await storedData(api, volumes, stack, before, holders);
  const fresh = Object.entries(request.volumes ?? {}).flatMap(([volume, one]) =>
    !withData.has(volume) && after.some(({ mounts }) => mounts.some((mount) => mount.volume === volume)) ? one : [],
  );
  const names = fresh.map(({ name }) => name);
  const blocked = await whyShared(api, volumes, stack, names);
  if (blocked !== undefined && !request.dryRun)
    throw new TaskOrgError('refused', `stack ${stack} was not changed: ${blocked}`);
  // An adoption brings Docker's data along.
  if (blocked !== undefined || request.adoption !== undefined) return { leftData: [], blocked };

  const seedsOf = (spec: PlanStep['spec']): string => spec.volumes.flatMap(({ seed }) => seed ?? []).join();
  const onlyRemounted = kept.flatMap(({ task, spec, changed }) =>
    task && changed.every((field) => field === 'volumes' || field === 'binds') && seedsOf(task.spec) === seedsOf(spec)
      ? spec.name
      : [],
  );
  const known = await knownVolumes(api, stack);
  const inUse = [
    ...Object.keys(request.volumes ?? {}),
    ...specs.flatMap((spec) => spec.volumes.map(({ name }) => name)),
  ];
  const unused = removed.map((one) => ({ ...one, mounts: one.mounts.filter(({ volume }) => !inUse.includes(volume)) }));
  const inCluster = findLeftData({
    // If no stored files say where the services of a stack that is down had their data, only its backups do.
    before: before.length > 0 ? before : unused,
    after,
    services,
    withData: new Set([...withData, ...(await pathsWithFiles(api, stack, before, after))]),
    imageVolumes,
    seeded: new Set(specs.flatMap((spec) => spec.volumes.flatMap(({ name, seed }) => (seed ? name : [])))),
    onlyRemounted,
    volumes: { ...known, ...request.volumes },
    binds: findStored(api, stack)?.project.binds ?? {},
  });
  const added = after
    .filter(({ service, holder }) => !before.some((one) => one.service === service) && !hasBackups(api, holder))
    .map(({ service }) => service);
  const inDocker = await leftInDocker(volumes, stack, fresh, added);
  const leftData = [...inCluster.map((message) => ({ message })), ...inDocker];
  if (leftData.length > 0 && !request.dryRun && !request.mayLeaveData)
    throw new TaskOrgError('refused', `stack ${stack} was not changed: ${leftData[0]?.message}`, {
      hint: 'to deploy without that data, use up --yes, or mayLeaveData in the API',
    });
  // Docker's files may be older than data that the stack has had, and that was deleted.
  if (isInTrash(api.driver.peer.state(), stack)) return { leftData };
  const candidates = new Set([...names, ...inDocker.flatMap(({ dockerVolume }) => dockerVolume ?? [])]);
  const former = new Set(Object.values(known).map(({ name }) => name));
  return { leftData, importable: [...candidates].filter((name) => !former.has(name)) };
}

const hasBackups = ({ driver }: ApiContext, task: string): boolean =>
  driver.peer.state().dataSets.has(dataSetOf(task, 0));
