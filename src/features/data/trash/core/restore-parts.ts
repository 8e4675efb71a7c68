import { ownerOf } from '#core/state/apply-data.ts';
import { putDataSet } from '#core/state/change.ts';
import { type Refusal, refused } from '#core/state/results.ts';
import { openTrash, type Trashed } from '#core/state/trash.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import {
  backupOf,
  type BackupRecord,
  compareBackup,
  type DataSetRecord,
  newestBackup,
  snapshotsOf,
} from '#model/backups.ts';
import { LIMITS } from '#model/limits.ts';
import type { SecretKind } from '#model/task-secrets.ts';
import {
  registrySecret,
  SECRET_LIMITS,
  SECRET_TABLES,
  type SecretRecord,
} from '#features/applications/secrets/model.ts';

// Brings back the entries that stop and start no task: single backups, secrets and configs.

/**
 * The present set with the trashed backups and branches. A backup returns pinned, since retention could otherwise delete it
 * at once. It becomes the newest only where it was that before: if no task has had the data since.
 */
function merged(state: ClusterState, trashed: DataSetRecord): DataSetRecord {
  const owner = ownerOf(state, trashed.id);
  const taskId = owner?.task.id ?? trashed.taskId;
  const present = state.dataSets.get(trashed.id) ?? { id: trashed.id, taskId, backups: [], branches: [] };
  const isMissing = ({ root }: BackupRecord): boolean => backupOf(present, root) === undefined;
  const isUnused = owner === undefined && present.taskId === trashed.taskId;
  const backups = [...present.backups];
  const branches = [...present.branches, ...trashed.branches.filter(isMissing)];
  for (const backup of trashed.backups.filter(isMissing)) {
    const newest = newestBackup({ ...present, backups });
    const { chosen: _chosen, held: _held, ...older } = backup;
    if (isUnused && (newest === undefined || compareBackup(backup, newest) > 0)) backups.push(backup);
    else if (newest === undefined) branches.push({ ...older, index: state.applied, reason: 'taken from the trash' });
    else {
      const place = backups.findIndex((one) => one.at > backup.at || one === newest);
      backups.splice(place, 0, { ...older, pinned: older.pinned === true || 'trash' });
    }
  }
  return { ...present, backups, branches: branches.toSorted((a, b) => a.index - b.index) };
}

export function backupsRefusal(state: ClusterState, { sets }: Trashed): Refusal | undefined {
  for (const set of [...sets.values()].map((trashed) => merged(state, trashed))) {
    if (set.branches.length > LIMITS.branchesPerSet)
      return refused('limit', `${set.id} would have over ${LIMITS.branchesPerSet} branches; discard some first`);
    if (snapshotsOf(set).filter(({ pinned }) => pinned).length > LIMITS.pinnedBackupsPerSet)
      return refused(
        'limit',
        `${set.id} would have over ${LIMITS.pinnedBackupsPerSet} manual backups; remove some first, or name one with --backup`,
      );
    if (!state.dataSets.has(set.id) && state.dataSets.size >= LIMITS.dataSets)
      return refused('limit', `the limit of ${LIMITS.dataSets} data sets would be exceeded`);
  }
  return undefined;
}

export function putBackups(change: Change, { sets }: Trashed): void {
  for (const trashed of sets.values()) putDataSet(change, merged(change.state, trashed));
}

export function secretRefusal(state: ClusterState, kind: SecretKind, { name, records }: Trashed): Refusal | undefined {
  const table = SECRET_TABLES[kind];
  const { registry } = (records.get(`${table.prefix}/${name}`) as SecretRecord | undefined) ?? {};
  const login = registry === undefined ? undefined : registrySecret(state, registry);
  if (login !== undefined && login.name !== name)
    return refused('already_exists', `secret ${login.name} is the login for ${registry} now; remove that first`);
  if (table.get(state, name) === undefined && table.all(state).size >= SECRET_LIMITS.perKind)
    return refused('limit', `the limit of ${SECRET_LIMITS.perKind} ${kind}s is reached; remove unused ones`);
  return undefined;
}

/** A value that has the name now goes to a new entry. */
export function displaceSecret(change: Change, kind: SecretKind, name: string): void {
  if (SECRET_TABLES[kind].get(change.state, name) === undefined) return;
  const displacing = { ...change };
  openTrash(displacing, { kind, name }, []);
  SECRET_TABLES[kind].delete(displacing, name);
}
