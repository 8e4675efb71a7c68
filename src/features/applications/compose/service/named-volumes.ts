import { posix } from 'node:path';
import { dataLocation } from '#core/state/data-location.ts';
import { dependentsOf } from '#core/state/groups.ts';
import { isSeedSet } from '#core/state/trash.ts';
import type { ClusterState } from '#core/state/types.ts';
import {
  type BackupRecord,
  type DataSetId,
  newestBackup,
  partsOfDataSet,
  snapshotsOf,
  volumesAmong,
} from '#model/backups.ts';
import { isBelow } from '#model/data-paths.ts';
import { isWithin } from '#model/host-access.ts';
import { HOST_PATH_PART, writtenDataBinds } from '#model/host-path-backups.ts';
import { MEMBER_VOLUMES, volumesOf } from '#model/image-volumes.ts';
import type { TaskRecord } from '#model/records.ts';
import { setNewest } from '#model/set-newest.ts';
import { isReproducible, SEED_CONTENT } from '#model/task-mounts.ts';
import type { ApiContext } from '#services/api/context.ts';
import { mountPointsOf, usersOf } from '#services/api/mount-points.ts';
import type { NamedVolume } from '#services/api/schemas-named-volumes.ts';
import { allSlotData, type SlotData } from '#services/api/views-data.ts';
import { isBindVolume, isProjectVolume } from '#features/data/project-volumes/document.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { currentVolumes, type StoredVolume, volumeNamed } from './volume-names.ts';
import type { StoredProject } from '../files-schemas.ts';
import { isStackData, stacks, stacksWithData } from '../model.ts';
import { isHostPath } from './left-data.ts';
import { findStored } from './stored-files.ts';
import { bindLabel } from './volume-labels.ts';

// Finds the volumes in the cluster's data sets, also those that no task mounts, and gives them their owners' names.

/** A listing waits this long for the machines that hold backups. After that it has only the volumes that the records name. */
const READ_ROOTS_MS = 3000;
const SEARCH_MS = 60_000;
const REMEMBERED_ROOTS = 4096;

type Mounts = NamedVolume['mounts'];
type ProjectOf = (stack: string) => StoredProject | undefined;

const mountOf = ({ spec }: TaskRecord, path: string): Mounts[number] => ({
  task: spec.name,
  ...(spec.service !== undefined && { service: spec.service }),
  path,
});

function mountsOf(state: ClusterState, holder: TaskRecord | undefined, volume: string): Mounts {
  if (holder === undefined) return [];
  const users = new Set([...usersOf(state, holder), ...dependentsOf(state, holder.spec.name)]);
  return [...users].flatMap((user) => {
    const isInGroup = user === holder || user.spec.group === holder.spec.name;
    const mounts = [
      ...(isInGroup ? volumesOf(user === holder ? user : { spec: user.spec }) : []),
      ...user.spec.volumes.filter(({ from }) => from === holder.spec.name),
    ];
    return mounts.filter(({ name }) => name === volume).map(({ path }) => mountOf(user, path));
  });
}

function stackOf(state: ClusterState, { id, task }: SlotData, volumes: readonly string[]): string | undefined {
  if (task !== undefined) return task.spec.stack;
  const { taskName } = partsOfDataSet(id);
  const isOwner = (stack: string): boolean => isStackData(state, stack, taskName, volumes);
  return stacksWithData(state, taskName)[0] ?? [...stacks.all(state).keys()].find(isOwner);
}

/** The image volumes of a group's members, which are folders in one volume of its owner. */
function memberVolumes(state: ClusterState, { task }: SlotData): Pick<StoredVolume, 'name' | 'path' | 'mounts'>[] {
  return usersOf(state, task).flatMap((user) =>
    mountPointsOf(state, task)
      .filter((point) => point.task === user.spec.name && isBelow(point.path, `volume/${MEMBER_VOLUMES}`))
      .map(({ at, path }) => ({ name: posix.basename(path), path, mounts: [mountOf(user, at)] })),
  );
}

/** `parts`: those of one of its backups, or undefined if they are unknown. */
function volumesIn(
  state: ClusterState,
  slot: SlotData,
  parts: readonly string[] | undefined,
  projectOf: ProjectOf,
): StoredVolume[] {
  const { id: set, task } = slot;
  // The owner of its group has the volumes of its image.
  if (task?.spec.group !== undefined && slot.set === undefined && dataLocation(state, task).leftBehind.length === 0)
    return [];
  const { taskName } = partsOfDataSet(set);
  const stack = stackOf(state, slot, volumesAmong(parts ?? []));
  const project = stack === undefined ? undefined : projectOf(stack);
  const record = stack === undefined ? undefined : stacks.get(state, stack);
  const { seeds = {}, services = [], volumes: known = {} } = project?.deployed ?? {};
  const deployed = services.flatMap(({ holder, mounts }) => mounts.map(({ volume }) => ({ holder, volume })));
  const declared = task === undefined ? [] : volumesOf(task);
  const former =
    task || parts ? [] : deployed.filter(({ holder, volume }) => holder === taskName && !isHostPath(volume));
  const isProjectFiles = (volume: string): boolean =>
    declared.some(({ name }) => name === volume)
      ? declared.every((one) => one.name !== volume || isReproducible(one))
      : services.length > 0 && seeds[volume] !== undefined && !deployed.some((one) => one.volume === volume);
  const names = [...declared.map(({ name }) => name), ...volumesAmong(parts ?? []), ...former.map((one) => one.volume)];
  const common = { set, ...(stack !== undefined && { stack }), isOfProject: false, rank: 0 };
  const found = [...new Set(names)].flatMap((storedAs): StoredVolume[] => {
    if (isProjectFiles(storedAs)) return [];
    const members = storedAs === MEMBER_VOLUMES ? memberVolumes(state, slot) : [];
    if (members.length > 0) return members.map((one) => ({ ...common, ...one, storedAs: one.name }));
    const own = declared.find(({ name }) => name === storedAs);
    if (storedAs === MEMBER_VOLUMES && own !== undefined) return [];
    const isOfProject = stack !== undefined && isProjectVolume(stack, storedAs);
    const isBind = own?.seed !== undefined || (isOfProject && !known[storedAs] && isBindVolume(stack, storedAs));
    const bind = own?.importedFrom ?? project?.binds[storedAs];
    const generation = newestBackup(slot.set)?.generation.g ?? 0;
    const holder = record?.volumeHolders?.[storedAs];
    const isDeleted = holder !== undefined && generation < (record?.holderDeletedAt ?? 0);
    const unusedRank = holder === taskName ? Number.MAX_SAFE_INTEGER : isDeleted ? -1 : generation;
    return [
      {
        ...common,
        name: known[storedAs]?.name ?? (bind === undefined ? storedAs : bindLabel(bind)),
        path: posix.join('volume', storedAs, isBind ? SEED_CONTENT : ''),
        mounts: mountsOf(state, task, storedAs),
        storedAs,
        isOfProject,
        rank: own === undefined ? unusedRank : Number.POSITIVE_INFINITY,
      },
    ];
  });
  if (found.length > 0 || (task !== undefined && slot.set === undefined)) return found;
  return [{ ...common, name: taskName, path: '', mounts: task === undefined ? [] : [mountOf(task, '')] }];
}

function hostPathVolume(state: ClusterState, set: DataSetId, path: string): StoredVolume {
  const users = [...state.tasks.values()].flatMap((task) =>
    writtenDataBinds(task.spec)
      .filter(({ source }) => isWithin(source, path))
      .map(({ target }) => ({ task, target })),
  );
  const [stack, ...others] = new Set(users.map(({ task }) => task.spec.stack));
  const mounts = users.map(({ task, target }) => mountOf(task, target));
  const owner = stack !== undefined && others.length === 0 && { stack };
  return { name: path, ...owner, set, path: HOST_PATH_PART, mounts, isOfProject: false, rank: 0 };
}

export class NamedVolumes {
  readonly #api: ApiContext;
  readonly #transfers: Pick<VolumeTransfers, 'partsIn'>;
  /** By the root of a backup. */
  readonly #parts = new Map<string, readonly string[]>();

  constructor(api: ApiContext, transfers: Pick<VolumeTransfers, 'partsIn'>) {
    this.#api = api;
    this.#transfers = transfers;
  }

  /** Whether a task or a data set has this name. */
  readonly isTask = (name: string): boolean => {
    const { taskNames, dataSets } = this.#api.driver.peer.state();
    return taskNames.has(name) || dataSets.has(name as DataSetId) || dataSets.has(`${name}.0` as DataSetId);
  };

  /** With the outdated copies. */
  async all(): Promise<StoredVolume[]> {
    const { peer } = this.#api.driver;
    const signal = AbortSignal.timeout(READ_ROOTS_MS);
    const projectOf = this.#projects();
    const found: StoredVolume[] = [];
    for (const slot of allSlotData(peer).filter(({ id }) => !isSeedSet(id))) {
      const hostPath = slot.set?.hostPath;
      if (hostPath !== undefined) found.push(hostPathVolume(peer.state(), slot.id, hostPath.path));
      else found.push(...volumesIn(peer.state(), slot, await this.#partsOf(newestBackup(slot.set), signal), projectOf));
    }
    return found;
  }

  /** A volume that only earlier backups have is returned with the last of them. Throws invalid_input if several have the name. */
  async find(name: string, all: readonly StoredVolume[]): Promise<StoredVolume | undefined> {
    return volumeNamed(currentVolumes(all), name) ?? (await this.#findEarlier(name, all));
  }

  async #findEarlier(name: string, all: readonly StoredVolume[]): Promise<StoredVolume | undefined> {
    const { peer } = this.#api.driver;
    const projectOf = this.#projects();
    const mayHave = (stack: string): boolean =>
      isProjectVolume(stack, name) ||
      Object.values(projectOf(stack)?.deployed?.volumes ?? {}).some((one) => one.name === name);
    const sets = new Set(all.flatMap(({ stack, set }) => (stack !== undefined && mayHave(stack) ? set : [])));
    const backups = allSlotData(peer)
      .flatMap((slot) =>
        sets.has(slot.id) && slot.set ? snapshotsOf(slot.set).map((backup) => ({ slot, backup })) : [],
      )
      .sort((a, b) => b.backup.at - a.backup.at);
    const signal = AbortSignal.timeout(SEARCH_MS);
    for (const { slot, backup } of backups) {
      const parts = await this.#partsOf(backup, signal);
      const found = parts && volumeNamed(volumesIn(peer.state(), slot, parts, projectOf), name);
      if (found?.storedAs !== undefined) return { ...found, backup: backup.root };
    }
    return undefined;
  }

  async #partsOf(backup: BackupRecord | undefined, signal: AbortSignal): Promise<readonly string[] | undefined> {
    if (backup === undefined) return undefined;
    const parts =
      this.#parts.get(backup.root) ?? (await this.#transfers.partsIn(backup, signal).catch(() => undefined));
    if (parts !== undefined) setNewest(this.#parts, backup.root, parts, REMEMBERED_ROOTS);
    return parts;
  }

  /** Decrypts each stack's files once. */
  #projects(): ProjectOf {
    const opened = new Map<string, StoredProject | undefined>();
    return (stack) => {
      try {
        if (!opened.has(stack)) opened.set(stack, findStored(this.#api, stack)?.project);
      } catch {
        // Files that cannot be read must not fail the list of volumes.
      }
      return opened.get(stack);
    };
  }
}
