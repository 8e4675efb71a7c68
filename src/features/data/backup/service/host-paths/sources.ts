import { readdir } from 'node:fs/promises';
import { dirname, join, relative } from 'node:path';
import { type MountEntry, readMounts } from '#adapters/host/mounts.ts';
import { copyConstraintsOf, groupOwner } from '#core/state/groups.ts';
import { hostPathUses, isBackupRefused } from '#core/state/host-path-data.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { DataSetId, HostPathRecord } from '#model/backups.ts';
import { granteeOf, isWithin, mayHoldData } from '#model/host-access.ts';
import { hostPathSetOf } from '#model/host-path-backups.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { DEFAULT_TIERS } from '#model/retention.ts';
import { DEFAULT_BACKUP } from '#model/task-document-backup.ts';
import { REPLICATED_BACKUP_EVERY_MS } from '#model/task-replication.ts';
import { allowsTarget, examine, mayHangAt } from '#features/applications/host-access/service.ts';
import type { AllowList } from '#features/context.ts';
import { MAX_CONSTRAINTS } from '#features/data/backup/core-host-paths.ts';

// Finds the host paths that this machine backs up, and what each backup leaves out.

/** A file system of another type below a path, such as a share, a live folder or a tmpfs, is not backed up with it. */
const DISK_TYPE = /^(ext[234]|xfs|btrfs|zfs|f2fs|bcachefs|jfs|vfat|exfat|ntfs3?|fuseblk|fuse\.(mergerfs|shfs))$/;
/** The root file system of a running container, below the engine's directory. */
const CONTAINER_ROOT = /^(.+)\/(overlay2\/[^/]+\/merged|rootfs\/overlayfs\/[^/]+)$/;

export interface Machine {
  readonly self: NodeId;
  readonly allowList: Pick<AllowList, 'entries'>;
  /** The directories that hold the cluster's own data here, without symbolic links. */
  readonly ownDirectories: readonly string[];
}

/** A path that can be backed up now. */
export interface Source {
  readonly set: DataSetId;
  readonly record: HostPathRecord;
  readonly constraints: string[];
  /** Without symbolic links. */
  readonly realPath: string;
  /** Relative to `realPath`. */
  readonly excluded: string[];
  /** The tasks that may write there. */
  readonly writers: readonly TaskRecord[];
}

export interface Survey {
  readonly sources: Source[];
  /** Why a path cannot be backed up now. */
  readonly errors: Map<DataSetId, string>;
  /** The paths that hold nothing of this machine's. */
  readonly withoutData: Set<DataSetId>;
}

interface Found {
  readonly path: string;
  readonly realPath: string;
  readonly mountPoint: string;
  readonly isFile: boolean;
  readonly users: readonly TaskRecord[];
}

/** By path, the tasks that write to it on this machine. */
export function writersOn(state: ClusterState, self: NodeId): Map<string, TaskRecord[]> {
  const writers = new Map<string, TaskRecord[]>();
  for (const task of state.tasks.values())
    for (const { node, path } of hostPathUses(state, task))
      if (node === self) writers.set(path, [...(writers.get(path) ?? []), task]);
  return writers;
}

/** The first policy among the users applies. Nothing fails over from these backups, so one a minute is enough. */
function policyOf(state: ClusterState, users: readonly TaskRecord[]): HostPathRecord['policy'] {
  const [given] = users.flatMap((task) => (groupOwner(state, task.spec) ?? task).spec.backup ?? []);
  const { everyMs, copies, keep, tiers, history } = given ?? { ...DEFAULT_BACKUP, tiers: DEFAULT_TIERS };
  return {
    everyMs: Math.max(everyMs, REPLICATED_BACKUP_EVERY_MS),
    copies: history === undefined ? copies : 1,
    keep,
    ...(tiers && { tiers }),
  };
}

/** Returns the reason if the path cannot be read now, and undefined if it holds no data of this machine. */
async function find(
  state: ClusterState,
  machine: Machine,
  engines: readonly string[],
  path: string,
  users: readonly TaskRecord[],
): Promise<Found | string | undefined> {
  const known = state.dataSets.get(hostPathSetOf(machine.self, path))?.hostPath;
  const isAllowed = ({ spec }: TaskRecord): Promise<boolean> =>
    allowsTarget({ source: path, readOnly: true }, machine.allowList.entries(granteeOf(spec)));
  const found = await examine(path);
  if (found.kind === 'failed') return found.share === undefined ? `it cannot be read (${found.cause})` : undefined;
  if (!(await Promise.all(users.map(isAllowed))).includes(true))
    return "the machine's allow-list does not cover it; see task-org allow";
  const mountPoint = found.mount?.point ?? '/';
  // Whatever is there now was written to the disk below, and is not the data.
  if (known !== undefined && mountPoint !== known.mountPoint && isWithin(known.mountPoint, mountPoint))
    return `no disk is mounted at ${known.mountPoint}; if the files have moved for good, start anew with task-org volume rm`;
  if (found.kind === 'missing') return known && 'it is missing';
  const isOwn =
    machine.ownDirectories.some((directory) => isWithin(found.path, directory)) ||
    engines.some((engine) => isWithin(found.path, engine) && !isWithin(found.path, join(engine, 'volumes')));
  if (found.kind === 'special' || isOwn || !mayHoldData(found.path) || mayHangAt(found.path)) return undefined;
  if (found.kind === 'empty' && known === undefined) return undefined;
  return { path, realPath: found.path, mountPoint, isFile: found.file?.isFile === true, users };
}

export async function surveySources(state: ClusterState, machine: Machine): Promise<Survey> {
  const writers = writersOn(state, machine.self);
  const mounts = readMounts();
  const engines = [...new Set(mounts.flatMap(({ point }) => CONTAINER_ROOT.exec(point)?.[1] ?? []))];
  const ownDirectories = [...machine.ownDirectories, ...(await Promise.all(engines.map(ownVolumesOf))).flat()];
  const survey: Survey = { sources: [], errors: new Map(), withoutData: new Set() };
  const found: Found[] = [];
  // The loop also visits the disks that it adds.
  for (const [path, users] of writers) {
    const set = hostPathSetOf(machine.self, path);
    const result = await find(state, { ...machine, ownDirectories }, engines, path, users);
    if (result === undefined) survey.withoutData.add(set);
    else if (typeof result === 'string') survey.errors.set(set, result);
    else {
      found.push(result);
      for (const disk of disksBelow(result, mounts)) if (!writers.has(disk)) writers.set(disk, users);
    }
  }
  const skipped = [...ownDirectories, ...engines, ...mounts.map(({ point }) => point)];
  for (const one of found) {
    const users = one.users.filter(({ spec }) => !isBackupRefused(state, spec));
    if (users.length === 0) continue;
    const { path, realPath, mountPoint, isFile } = one;
    // An inner directory has backups of its own, or its owner wants none.
    const inner = found.filter((other) => !other.isFile && isWithin(other.path, path));
    const around = found.filter((other) => isWithin(realPath, other.realPath));
    survey.sources.push({
      set: hostPathSetOf(machine.self, path),
      record: { node: machine.self, path, mountPoint, ...(isFile && { isFile }), policy: policyOf(state, users) },
      constraints: [...new Set(users.flatMap((task) => copyConstraintsOf(state, task)))].slice(0, MAX_CONSTRAINTS),
      realPath,
      excluded: below(realPath, [...skipped, ...inner.map((other) => other.realPath)]),
      writers: around.flatMap((other) => other.users),
    });
  }
  return survey;
}

/** The cluster's volumes in an engine's directory. The others are the user's, and a task may bind them. */
async function ownVolumesOf(engine: string): Promise<string[]> {
  const names = await readdir(join(engine, 'volumes')).catch(() => []);
  return names.filter((name) => name.startsWith('taskorg-')).map((name) => join(engine, 'volumes', name));
}

const below = (top: string, paths: readonly string[]): string[] =>
  [...new Set(paths)].filter((path) => path !== top && isWithin(path, top)).map((path) => relative(top, path));

/** A backup stays on one file system, so each disk that is mounted below a path gets a data set of its own. */
function disksBelow({ path, realPath }: Found, mounts: readonly MountEntry[]): string[] {
  const points = mounts.filter(({ type, options }) => DISK_TYPE.test(type) && !options.includes('ro'));
  return below(
    realPath,
    points.map(({ point }) => point),
  ).map((inner) => join(path, inner));
}

/** The directory that a capture reads. */
export const directoryOf = ({ record, realPath }: Source): string => (record.isFile ? dirname(realPath) : realPath);
