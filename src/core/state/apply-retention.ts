import { type BackupRecord, backupOf, type DataSetId } from '#model/backups.ts';
import { PIN_CAUSES_VERSION, type PinCause } from '#model/kept-backups.ts';
import type { ApplyResult } from '#model/commands.ts';
import { LIMITS } from '#model/limits.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { REWRITES_VERSION } from '#model/rewrites.ts';
import { thinnable, thinnedTimes, withInstants } from './backup-retention.ts';
import { policyOfSet } from './apply-data.ts';
import { addEvent, putDataSet } from './change.ts';
import type { Change, ClusterState, CommandOf } from './types.ts';
import { peerName } from './peer-name.ts';
import { OK, refused } from './results.ts';

/** The `cause` of a `backup.pin`, if the cluster can record it. */
export const pinCause = (state: ClusterState, cause: PinCause | undefined): { readonly cause?: PinCause } =>
  cause !== undefined && logHasReached(state, PIN_CAUSES_VERSION) ? { cause } : {};

/** Applies `backup.pin`: retention never removes the backup. */
export function backupPin(change: Change, { set, root, cause }: CommandOf<'backup.pin'>): ApplyResult {
  const known = change.state.dataSets.get(set);
  const backup = backupOf(known, root);
  if (known === undefined || backup === undefined) return refused('not_found', `${set} has no backup ${root}`);
  // The cause that lasts longer wins. That of an update ends with its revision.
  if (backup.pinned === true || (backup.pinned && cause === 'update')) return OK;
  const pinned = pinCause(change.state, cause).cause ?? true;
  if (
    !backup.pinned &&
    [...known.backups, ...known.branches].filter((b) => b.pinned).length >= LIMITS.pinnedBackupsPerSet
  )
    return refused('limit', `${set} already has ${LIMITS.pinnedBackupsPerSet} manual backups`);
  const pin = <T extends BackupRecord>(b: T): T => (b.root === root ? { ...b, pinned } : b);
  // The undo point of a backup is not pinned with it.
  const list = 'reason' in backup ? { branches: known.branches.map(pin) } : { backups: known.backups.map(pin) };
  putDataSet(change, { ...known, ...list });
  return OK;
}

/** Removes backups for a machine that is short of space. Those pinned or restored since the proposal stay. */
export function backupThin(change: Change, { set, roots, by }: CommandOf<'backup.thin'>): ApplyResult {
  const known = change.state.dataSets.get(set);
  if (known === undefined) return refused('not_found', `nothing is kept of ${set}`);
  const policy = policyOfSet(change.state, known);
  const removed = thinnable(known, policy, change.at).filter((b) => roots.includes(b.root));
  if (removed.length === 0) return OK;
  const times = [...thinnedTimes(known, policy), ...removed.map(({ at }) => at)];
  const tiers = logHasReached(change.state, REWRITES_VERSION) ? policy?.tiers : undefined;
  const backups = known.backups.filter((b) => !removed.includes(b));
  putDataSet(change, { ...known, backups, ...(tiers && { thinned: { tiers, times } }) });
  dropInstants(change, set, removed);
  const cause = `${peerName(change.state, by)} is short of space for backups (data.quota, data.keepFree)`;
  const count = `${removed.length} of ${known.backups.length}`;
  addEvent(change, 'backup.thinned', set, `${set}: ${count} backups removed: ${cause}`);
  return OK;
}

/** The instants of these backups are incomplete now, so the other data sets of the stack need not keep theirs. */
function dropInstants(change: Change, thinned: DataSetId, removed: readonly BackupRecord[]): void {
  const lost = new Set(removed.flatMap(({ instants = [] }) => instants.map(({ index }) => index)));
  if (lost.size === 0) return;
  for (const set of [...change.state.dataSets.values()].filter(({ id }) => id !== thinned)) {
    const backups = set.backups.map((backup) => withInstants(backup, ({ index }) => !lost.has(index)));
    if (backups.some((backup, i) => backup !== set.backups[i])) putDataSet(change, { ...set, backups });
  }
}

export function backupHolders(change: Change, { set, root, holders }: CommandOf<'backup.holders'>): ApplyResult {
  const known = change.state.dataSets.get(set);
  if (known === undefined || backupOf(known, root) === undefined)
    return refused('not_found', `${set} has no backup ${root}`);
  const moved = <T extends BackupRecord>(b: T): T => (b.root === root ? { ...b, holders } : b);
  putDataSet(change, { ...known, backups: known.backups.map(moved), branches: known.branches.map(moved) });
  return OK;
}
