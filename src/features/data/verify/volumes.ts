import type { ApiClient } from '#client/api-client.ts';
import { queryString } from '#client/query-string.ts';
import { mayBeDamaged } from '#model/backup-checks.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { VolumeStatus } from '#model/volume-status.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { TrialView, VolumeView } from '#services/api/schemas-data.ts';
import { bytes, type Listing } from '#terminal/output.ts';
import { showProgress } from '#terminal/progress.ts';
import { notChecked, type Row } from './rows.ts';

// Verifies what the cluster stores: backups against the live data, and the copies of replicated volumes against each other.

type Check = 'backup' | 'copies';

const listVolumes = async (client: ApiClient, task?: string): Promise<readonly VolumeView[]> =>
  (await client.get<Listing<VolumeView>>(`/v1/volumes${queryString({ task })}`)).items;

/** The name is that of a task, or else of a stack, a service or a volume. The peer resolves ids and replicas. */
async function volumesNamed(client: ApiClient, name: string | undefined): Promise<readonly VolumeView[]> {
  const all = await listVolumes(client);
  if (name === undefined) return all;
  const { items } = await client.get<Listing<TaskView>>('/v1/tasks?all=true');
  const matches = [
    items.filter((one) => one.name === name),
    items.filter((one) => one.stack === name),
    items.filter((one) => one.stack !== undefined && one.name === `${one.stack}-${name}`),
  ];
  const tasks = matches.find((some) => some.length > 0) ?? [];
  const owners = tasks.map((one) => one.group ?? one.name);
  const paths = tasks.flatMap(({ hostPathBackups = [] }) => hostPathBackups.map(({ set }) => set));
  if (tasks.length > 0) return all.filter((one) => owners.includes(one.task) || paths.includes(one.id));
  const holders = all.filter(({ volumes }) => volumes.some((volume) => volume.name === name));
  return holders.length > 0 ? holders : await listVolumes(client, name);
}

function listed(title: string, count: number, shown: readonly string[]): string[] {
  return [...shown, ...(count > shown.length ? [`${count - shown.length} more`] : [])].map((one) => `${title}: ${one}`);
}

/** `isComparable` is false for data that is never compared, so that its restore is all there is to prove. */
export function backupRow(trial: TrialView, isComparable: boolean): Row {
  const { set, ok, live, restoreError = trial.error, notCompared = 'this peer runs an older release' } = trial;
  // An empty volume equals its backup although no entry was compared.
  const isCompared = live !== undefined && (live.compared > 0 || live.changed === 0);
  const how = trial.ms === 0 ? 'read' : 'restored';
  const restored = restoreError || `${bytes(trial.sizeBytes)} ${how} on ${trial.node}`;
  const result = !ok ? 'failed' : isCompared || !isComparable ? 'ok' : 'unproven';
  const row = { name: set, check: 'backup', result } as const;
  const older = `task-org backup ls ${set} shows older and held backups`;
  if (live === undefined)
    return { ...row, detail: `${restored}; restore only, because ${notCompared}`, ...(!ok && { next: older }) };
  const faults = live.missing + live.different + live.unreadable;
  const compared = `${live.compared} entries compared on ${live.node}, ${faults} differ`;
  const damage =
    '; get a damaged file from the held one with task-org volume cp --backup ID, because new backups copy the damage';
  return {
    ...row,
    detail: `${restored}; ${compared}${live.changed > 0 ? `, ${live.changed} changed since` : ''}`,
    findings: [
      ...listed('differs', faults, live.examples),
      ...listed('left out of backups', live.leftOut, live.leftOutExamples),
    ],
    ...(!ok && { next: older + (mayBeDamaged(live) ? damage : '') }),
  };
}

async function verifyBackup(client: ApiClient, { id, hostPath, filesOf, history }: VolumeView): Promise<Row> {
  if (history === 'offsite')
    throw new TaskOrgError('refused', 'its backups are only off-site', { hint: 'task-org verify --offsite' });
  const trial = await client.json<TrialView>('POST', `/v1/volumes/${encodeURIComponent(id)}/verify`);
  return backupRow(trial, hostPath === undefined && filesOf === undefined);
}

async function verifyCopies(client: ApiClient, task: string): Promise<Row[]> {
  const path = `/v1/tasks/${encodeURIComponent(task)}/replication/verify`;
  const { items } = await client.json<Listing<VolumeStatus>>('POST', path);
  return items.map(({ set, comparedBytes, repairedPieces, differingPieces }) => ({
    name: set,
    check: 'copies',
    result: differingPieces === 0 ? 'ok' : 'failed',
    detail: `${bytes(comparedBytes)} compared, ${repairedPieces} pieces repaired, ${differingPieces} still differ`,
    ...(differingPieces > 0 && { next: `task-org why ${task} names the damaged files` }),
  }));
}

/** Throws not_found if none of the checks applies. The copies come first, because their check repairs them. */
export async function verifyVolumes(
  client: ApiClient,
  name: string | undefined,
  checks: readonly Check[],
  isQuiet: boolean,
): Promise<Row[]> {
  const volumes = await volumesNamed(client, name);
  const replicated = checks.includes('copies') ? volumes.filter((one) => one.replication && !one.removed) : [];
  // A check of the backups alone passes over data that has none.
  const saved = checks.includes('backup')
    ? volumes.filter((one) => one.backups > 0 || (checks.length > 1 && one.volumes.length > 0 && !one.removed))
    : [];
  if (replicated.length + saved.length === 0)
    throw new TaskOrgError('not_found', `${name ?? 'the cluster'} has no ${checks.join(' or ')} to verify`, {
      hint: 'task-org volume ls shows what is stored',
    });
  const rows: Row[] = [];
  const progress = showProgress(isQuiet);
  for (const task of new Set(replicated.map((one) => one.task))) {
    progress.step(`${task}: reading every copy`);
    rows.push(...(await verifyCopies(client, task).catch((error: unknown) => [notChecked(task, 'copies', error)])));
  }
  for (const volume of saved) {
    progress.step(`${volume.id}: restoring its backup`);
    rows.push(await verifyBackup(client, volume).catch((error: unknown) => notChecked(volume.id, 'backup', error)));
  }
  progress.end();
  return rows;
}
