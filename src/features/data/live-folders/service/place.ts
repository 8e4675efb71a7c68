import { posix } from 'node:path';
import { adoptionPhase } from '#core/state/adoptions.ts';
import { renamedStacks, renamedTask } from '#core/state/renamed-stacks.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf, hasBackups } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isWithin } from '#model/host-access.ts';
import { holdsVolume, isReproducible } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskAt } from '#model/task-update.ts';
import type { ApiContext } from '#services/api/context.ts';
import type { Folder, Place } from '../model.ts';

// Finds the task under whose name the cluster keeps a live folder's files, also if that task has been removed.

export interface StackLookups {
  /** The task whose backups have the present version of a volume that none of the stack's tasks mounts. */
  locateVolume(stack: string, volume: string): Promise<string | undefined>;
  isStackData(state: ClusterState, stack: string, task: string): boolean;
}

/** The cluster no longer has the folder's present files. */
export class DataGone extends TaskOrgError {
  readonly reason: 'deleted' | 'ejected';
  constructor(reason: DataGone['reason']) {
    super('refused', reason === 'deleted' ? 'its data has been deleted' : 'its stack has been ejected to Docker');
    this.reason = reason;
  }
}

const holderOf = (spec: TaskSpec, { from }: TaskSpec['volumes'][number]): string => from ?? spec.group ?? spec.name;

/** Returns the place of a task's `path`. Throws invalid_input. */
export function findVolume(spec: TaskSpec, path: string): Place {
  const refusal = (problem: string, hint: string) =>
    new TaskOrgError('invalid_input', `${spec.name}:${path} ${problem}`, { hint });
  const [mount] = spec.volumes.filter((one) => isWithin(path, one.path)).sort((a, b) => b.path.length - a.path.length);
  const paths = spec.volumes.map((one) => one.path).join(', ');
  if (mount === undefined || posix.resolve(path) !== path)
    throw refusal('is not in a volume', paths ? `name a directory at or below ${paths}` : 'give the task a volume');
  if (isReproducible(mount)) throw refusal('is a read-only copy of project files', 'mount it without :ro');
  const holder = holderOf(spec, mount);
  if (spec.mode === 'global' || (spec.replicas > 1 && holder === spec.name))
    throw refusal('has other files in each replica', 'use a task with one replica');
  return { holder, volume: mount.name, subPath: posix.join(mount.subPath ?? '', posix.relative(mount.path, path)) };
}

/** The task whose data a task's mount of `volume` is. Undefined if it has no such mount. */
export function holderFor(spec: TaskSpec, volume: string): string | undefined {
  const mount = spec.volumes.find((one) => one.name === volume && !isReproducible(one));
  return mount && holderOf(spec, mount);
}

/** The holder that a present task names. */
function liveHolder(state: ClusterState, { stack, task, place }: Folder, volume: string): string | undefined {
  const specs = [...state.tasks.values()].map(({ spec }) => spec);
  const users = specs.filter((spec) => (stack === undefined ? spec.name === task : spec.stack === stack));
  // Tasks of a stack that was deployed from documents can each have a volume of the same name.
  const ownFirst = users.toSorted((a, b) => Number(b.name === task) - Number(a.name === task));
  const [named] = ownFirst.flatMap((spec) => holderFor(spec, volume) ?? []);
  // A folder task outlasts the stacks that use it.
  return named ?? specs.find((spec) => spec.name === place?.holder && holdsVolume(spec, volume))?.name;
}

/** The folder with the place that its present task names, if any. */
export function withPlace(state: ClusterState, folder: Folder): Folder {
  const { volume, subPath = '' } = folder;
  const spec = taskNamed(state, folder.task)?.spec;
  if (volume !== undefined) {
    const holder = liveHolder(state, folder, volume);
    return holder === undefined ? folder : { ...folder, place: { holder, volume, subPath } };
  }
  try {
    return spec === undefined ? folder : { ...folder, place: findVolume(spec, folder.path) };
  } catch {
    return folder;
  }
}

/** The folder under the new name of its stack. Undefined unless that was renamed. */
export function afterRename(state: ClusterState, folder: Folder): Folder | undefined {
  const { stack, task, volume, place } = folder;
  const renamed = stack === undefined ? undefined : renamedStacks.get(state, stack);
  if (stack === undefined || renamed === undefined) return undefined;
  const { to, volumes } = renamed;
  const holder = place && renamedTask(stack, to, place.holder);
  return {
    ...folder,
    stack: to,
    task: renamedTask(stack, to, task),
    ...(volume !== undefined && { volume: volumes[volume] ?? volume }),
    ...(place && holder && { place: { ...place, holder, volume: volumes[place.volume] ?? place.volume } }),
  };
}

const isEjected = (state: ClusterState, { stack }: Folder): boolean =>
  stack !== undefined && adoptionPhase(state, { stack }) === 'ejected';

/** Whether the records show at a glance that the folder's files are no longer at `place`. */
export function hasLeft(state: ClusterState, folder: Folder, { holder, volume }: Place): boolean {
  const set = dataSetOf(holder, 0);
  const isKept = state.taskNames.has(holder) || state.dataSets.has(set) || activeVolume(state, set) !== undefined;
  return !isKept || isEjected(state, folder) || (liveHolder(state, folder, volume) ?? holder) !== holder;
}

async function lookUp(state: ClusterState, stacks: StackLookups, folder: Folder): Promise<Place | DataGone> {
  const { stack } = folder;
  if (isEjected(state, folder)) return new DataGone('ejected');
  if (afterRename(state, folder) !== undefined)
    throw new TaskOrgError('busy', `stack ${stack} has just been renamed`, { retryable: true });
  const task = taskNamed(state, folder.task);
  if (folder.volume === undefined && task !== undefined) return findVolume(taskAt(task, 0).spec, folder.path);
  const { volume, subPath = '' } = folder.volume === undefined ? (folder.place ?? {}) : folder;
  if (volume === undefined) throw new TaskOrgError('not_found', `there is no task ${folder.task}`);
  const holder = liveHolder(state, folder, volume) ?? (stack && (await stacks.locateVolume(stack, volume)));
  if (holder) return { holder, volume, subPath };
  const former = folder.place?.holder ?? folder.task;
  const set = dataSetOf(former, 0);
  // The stack's backups were searched above. If one of them has the volume, that version is outdated.
  const hasData = hasBackups(state.dataSets.get(set))
    ? stack === undefined || !stacks.isStackData(state, stack, former)
    : activeVolume(state, set) !== undefined;
  return hasData ? { holder: former, volume, subPath } : new DataGone('deleted');
}

/** Throws `DataGone` only if the records are current. */
export async function findPlace({ driver }: ApiContext, stacks: StackLookups, folder: Folder): Promise<Place> {
  const first = await lookUp(driver.peer.state(), stacks, folder);
  if (!(first instanceof DataGone)) return first;
  if (!(await driver.readCurrent()).ok) throw new TaskOrgError('no_quorum', 'no master answers', { retryable: true });
  const second = await lookUp(driver.peer.state(), stacks, folder);
  if (second instanceof DataGone) throw second;
  return second;
}
