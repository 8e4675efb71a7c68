import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { type completedAt, type DataSetId, partsOfDataSet, snapshotAt } from '#model/backups.ts';
import { inTask } from '#model/data-paths.ts';
import { TaskOrgError } from '#model/errors.ts';
import { escapeLine } from '#model/terminal-text.ts';
import type { VolumeDetail } from '#services/api/schemas-data.ts';
import { findDataPlace } from '#terminal/named-volume.ts';
import { bytes, printWarnings, time } from '#terminal/output.ts';
import { readPointInTime } from '#terminal/point-in-time.ts';
import type { Entries, FileView, MountPoint, Snapshots } from '../schemas.ts';

// What the commands for files share: the place that VOLUME:PATH or TASK:PATH names, the choice of a snapshot, and the line for an entry.

export const LATEST = '0s';

export interface Flags {
  readonly backup?: string | undefined;
  readonly at?: string;
  readonly offsite?: true;
  /** With `offsite`: only this target. */
  readonly from?: string;
  readonly search?: string;
  readonly match?: string | undefined;
  readonly compare?: string;
  readonly versions?: true;
  readonly deleted?: true;
  readonly format?: string;
  readonly delete?: true;
  readonly dryRun?: true;
  readonly yes?: true;
  readonly wholeDatabase?: true;
  readonly partOfDatabase?: true;
}

export type Place = Awaited<ReturnType<typeof placeOf>>;

/** `task` and `given` are as they were typed, and `path` is as the routes take it. */
export async function placeOf(client: ApiClient, text: string) {
  const [task = '', given = ''] = text.split(/:(.*)/s);
  const { source, path, volume } = await findDataPlace(client, text);
  const base = `/v1/volumes/${encodeURIComponent(source)}`;
  const get = <T>(route: string, query: Parameters<typeof queryString>[0]) =>
    client.get<T>(`${base}/${route}${queryString(query)}`);
  return { client, task, given: given || '/', volume, base, get, path: path === '/' ? '' : path };
}

export const isFrom = (id: string, target: string | undefined): boolean =>
  target === undefined || id.startsWith(`${target}@`);

export const noBackup = (set: string): TaskOrgError =>
  new TaskOrgError('not_found', `${set} has no backup in the cluster`, {
    hint: 'task-org backup now TASK makes one; --offsite looks at the off-site snapshots',
  });

/** The snapshot that `--backup` or `--at` names. Without them, the newest backup is first brought up to date. */
export async function chooseSnapshot(
  { client, get }: Place,
  { backup, at, offsite, from }: Flags,
  timeOf: typeof completedAt = (snapshot) => snapshot.at,
): Promise<string | undefined> {
  if (backup !== undefined) return backup;
  const { set, items, warnings } = await get<Snapshots>('snapshots', {
    offsite: at === undefined ? undefined : offsite,
  });
  printWarnings(warnings);
  if (at === undefined) {
    const { taskName, slot } = partsOfDataSet(set as DataSetId);
    const { node, hostPath, removed } = await client.get<VolumeDetail>(`/v1/volumes/${set}`);
    if (node !== null || (hostPath && !removed))
      await client
        .json('POST', `/v1/tasks/${taskName}/backup?slot=${slot}`)
        .catch(({ message }: Error) => printWarnings([`the latest writes are missing: ${message}`]));
    return undefined;
  }
  const atMs = at === LATEST ? Date.now() : await readPointInTime(at);
  const choices = items.filter((one) => one.kind !== 'offsite' || isFrom(one.id, from));
  const found = snapshotAt(choices, atMs, timeOf, offsite ? 'offsite' : 'backup');
  if (found !== undefined) return found.id;
  if (items.length === 0 && !offsite) throw noBackup(set);
  throw new TaskOrgError('not_found', `${set} has no ${offsite ? 'off-site snapshot' : 'backup'} that old`, {
    hint: offsite ? 'task-org offsite snapshots lists them' : `see task-org backup ls ${set}, or add --offsite`,
  });
}

const toBytes = (character: string): string => Buffer.from(character).toString('hex').replace(/../g, '\\x$&');

/** The columns are fixed, as in `ls -ln`, so that a long listing needs no memory. The path can be used as it is printed. */
export function describeFile(
  { path, kind, mode, uid, gid, sizeBytes, modifiedAt, target }: FileView,
  points: readonly MountPoint[],
): string {
  const seen = inTask(path, points);
  return [
    mode.toString(8).padStart(4, '0'),
    `${uid}:${gid}`.padEnd(9),
    (kind === 'file' ? bytes(sizeBytes) : '-').padStart(10),
    time(modifiedAt, 'second'),
    seen.replace(/[^ -~]/gu, (one) => (escapeLine(one) === one ? one : toBytes(one))) +
      { file: '', directory: '/', link: ` -> ${target}`, other: '|' }[kind],
  ].join('  ');
}

/** A snapshot's volumes, with the mount points of the task that the user has named. */
export async function volumesIn({ get, task, volume }: Place, backup: string | undefined): Promise<Entries> {
  const top = await get<Entries>('entries', { backup });
  if (volume !== undefined) return { ...top, mountPoints: [{ task, at: '', path: volume.path }] };
  return {
    ...top,
    mountPoints: top.mountPoints.filter((one) => [task, task.replace(/\.\d+$/, '')].includes(one.task)),
  };
}
