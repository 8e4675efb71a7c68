import { adoptionPhase } from '#core/state/adoptions.ts';
import { whyFoldersStay } from '#core/state/groups.ts';
import { TRASHED_PARTS_VERSION, trashContents } from '#core/state/trash.ts';
import { partsOfDataSet } from '#model/backups.ts';
import { ignoreNotFound, TaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import { shortList } from '#model/short-list.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { type ApiContext, expectVersion, proposeCommand, untilApplied } from '#services/api/context.ts';
import { stopForTrash, trashRefAt } from '#services/api/move-to-trash.ts';
import type { TrashRef } from '#services/api/schemas-trash.ts';
import { stopInOrder, whyMayStillRun } from '#services/api/stop-task.ts';
import { seedPrefix } from '#features/data/project-volumes/document.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { removeServiceData, removeStack } from '../core/removal.ts';
import { isHolder, stopWaves } from '../core/start-plan.ts';
import { stackTasks } from '../model.ts';
import { joinerWarnings } from './joined-container.ts';
import { orderStop } from './lifecycle.ts';
import type { DownRequest, NamedData, StackRemoval } from './lifecycle-schemas.ts';
import { type Selection, selectNamedData } from './named-data.ts';
import { removeServices } from './remove-services.ts';
import { servicesOf, unprotectedVolumes } from './stack-data.ts';

/** Chooses the data to delete once the tasks have stopped. `unsaved` are the tasks whose last writes may be in no backup. */
type SelectData = (unsaved: readonly string[]) => Promise<Selection | 'all'>;

function lastEntryOf({ driver }: ApiContext, stack: string): TrashRef | undefined {
  const last = trashContents(driver.peer.state()).findLast(({ kind, name }) => kind === 'stack' && name === stack);
  return last && { id: last.id, name: stack };
}

/** Stops the services in order, so that their last writes are backed up, and removes them. Deleted data goes to the trash. */
export async function takeDown(
  api: ApiContext,
  name: string,
  data: boolean | SelectData,
  timeout?: number,
): Promise<StackRemoval> {
  const tasks = stackTasks(api.driver.peer.state(), name);
  // A test stack has nothing to save, and nothing of it goes to the trash.
  if (tasks.some(({ spec }) => isInTestStack(spec))) {
    await untilApplied(api, (await proposeCommand(api, `stack ${name}`, removeStack, { name, data: true })).index);
    return { tasks: tasks.map(({ spec }) => spec.name) };
  }
  const isInUse = whyFoldersStay(api.driver.peer.state(), tasks);
  if (isInUse !== undefined) throw new TaskOrgError('refused', isInUse);
  const warnings = joinerWarnings(api.driver.peer.state(), tasks);
  // The holders of an adoption have a partial copy, which needs no backup.
  const isAdopting = adoptionPhase(api.driver.peer.state(), { stack: name }) === 'copying';
  const unsaved: string[] = [];
  async function stop(running: TaskRecord): Promise<void> {
    // A one-off task, or the holder of its volumes, may have been removed meanwhile.
    await orderStop(api, running, timeout).catch(ignoreNotFound);
    const task = { ...running, desired: 'stopped' } as const;
    const isForTrash = data !== false && !isAdopting;
    const problems = await (isForTrash
      ? stopForTrash(api, task)
      : stopInOrder(api, task, data === false && !isAdopting));
    if (problems.length > 0) unsaved.push(task.spec.name);
    warnings.push(...problems);
  }
  for (const wave of stopWaves(tasks)) await Promise.all(wave.map(stop));

  const chosen = typeof data === 'function' ? await data(unsaved) : data && 'all';
  const some = typeof chosen === 'object' ? chosen : undefined;
  const sets = [...(some?.deleted ?? [])];
  warnings.push(...(some?.warnings ?? []));
  const trash = chosen !== false && {
    trash: { seedPrefix: seedPrefix(name), sets, ...(unsaved.length > 0 && { unsaved }) },
  };
  const { index } = await proposeCommand(api, `stack ${name}`, removeStack, { name, data: chosen === 'all', ...trash });
  await untilApplied(api, index);
  const mayRun = whyMayStillRun(api, tasks);
  if (mayRun !== undefined) warnings.push(mayRun);
  // A client repeats the request if the first answer was lost.
  const entry = trashRefAt(api, index) ?? (chosen === 'all' ? lastEntryOf(api, name) : undefined);
  return {
    tasks: tasks.map(({ spec }) => spec.name),
    ...(warnings.length > 0 && { warnings }),
    ...(entry && { trash: [entry] }),
    ...(some && { kept: [...some.kept] }),
    ...((some?.warnings.length || mayRun) && { isIncomplete: true }),
  };
}

interface Deletion {
  /** Undefined stands for all of the stack's data. */
  readonly named?: NamedData;
  readonly timeout?: number | undefined;
  /** Consent to delete the volumes that the trash cannot take. */
  readonly unprotected?: boolean | undefined;
}

/** `down -v`. */
export async function takeDownWithData(
  api: ApiContext,
  volumes: VolumeTransfers,
  stack: string,
  { named, timeout, unprotected }: Deletion,
): Promise<StackRemoval> {
  const services = servicesOf(api, stack);
  const local = unprotectedVolumes(api, stack).filter(({ volume }) => named?.volumes.includes(volume) ?? true);
  const select: SelectData | undefined =
    named && ((unsaved) => selectNamedData(api.driver.peer.state(), volumes, { ...named, stack, unsaved, services }));
  return await deleteUnprotected(volumes, await takeDown(api, stack, select ?? true, timeout), local, unprotected);
}

/** `down -v` of some services. As in Docker, a volume stays while another service uses it. */
export async function takeDownServices(
  api: ApiContext,
  volumes: VolumeTransfers,
  stack: string,
  { services: chosen = [], timeout, unprotected, ...wanted }: DownRequest,
): Promise<StackRemoval> {
  const { state } = api.driver.peer;
  expectVersion(api, TRASHED_PARTS_VERSION, 'down -v of only some services');
  const services = servicesOf(api, stack);
  const withoutBackups = unprotectedVolumes(api, stack);
  const before = stackTasks(state(), stack).map(({ spec }) => spec.name);
  const request = { services: chosen, stop: true, timeout };
  const removal: StackRemoval =
    chosen.length > 0 ? await removeServices(api, stack, request, async () => []) : { tasks: [] };

  const remaining = stackTasks(state(), stack);
  const volumesOf = (tasks: readonly TaskRecord[]): string[] =>
    tasks.flatMap(({ spec }) => spec.volumes.map(({ name }) => name));
  const inUse = volumesOf(remaining.filter((task) => !isHolder(remaining, task)));
  const unused = wanted.volumes.filter((volume) => !inUse.includes(volume));
  const grouped = unused.filter((volume) => volumesOf(remaining).includes(volume));
  const named = { tasks: wanted.tasks, volumes: unused.filter((volume) => !grouped.includes(volume)) };
  // The removal warns if last writes may be in no backup.
  const unsaved = removal.warnings?.length ? before : [];
  const selection = await selectNamedData(state(), volumes, { ...named, stack, unsaved, services, isPartial: true });
  const { deleted = [], warnings = [] } = selection === 'all' ? {} : selection;
  const trash: TrashRef[] = [];
  for (const [task, sets] of Map.groupBy(deleted, ({ set }) => partsOfDataSet(set).taskName)) {
    const { index } = await proposeCommand(api, `data of ${task}`, removeServiceData, { task, sets });
    await untilApplied(api, index);
    const entry = trashRefAt(api, index);
    if (entry) trash.push(entry);
  }
  const problems = [
    ...warnings,
    ...grouped.map(
      (volume) => `${volume} is not deleted, because it is stored together with the volumes of a service that stays`,
    ),
  ];
  const result = {
    ...removal,
    trash,
    warnings: [...(removal.warnings ?? []), ...problems],
    ...(problems.length > 0 && { isIncomplete: true }),
  };
  const local = withoutBackups.filter(({ volume }) => named.volumes.includes(volume));
  return await deleteUnprotected(volumes, result, local, unprotected);
}

/** Deletes volumes without backups if `unprotected` allows it, and adds those that may remain to `removal`. */
async function deleteUnprotected(
  volumes: VolumeTransfers,
  removal: StackRemoval,
  local: ReturnType<typeof unprotectedVolumes>,
  unprotected: boolean | undefined,
): Promise<StackRemoval> {
  if (local.length === 0) return removal;
  const machines = unprotected ? await volumes.deleteLocal(local) : ['the machines that ran it'];
  if (machines.length === 0) return removal;
  const names = shortList([...new Set(local.map(({ volume }) => volume))], 10);
  const warning = `the data of ${names} has no backups, so it is not in the trash; it may remain on ${machines.join(', ')}, where the next up would use it; see docker volume ls there`;
  return { ...removal, warnings: [...(removal.warnings ?? []), warning], isIncomplete: true };
}
