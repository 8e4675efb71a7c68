import type { ApplyResult } from '#model/commands.ts';
import { addEvent, putDataSet } from './change.ts';
import { peerName } from './peer-name.ts';
import { OK, refused } from './results.ts';
import type { Change, CommandOf } from './types.ts';

// Records the results of trials of a data set's backups. No other command depends on them.

export function backupVerify(change: Change, { set, verified }: CommandOf<'backup.verify'>): ApplyResult {
  const known = change.state.dataSets.get(set);
  if (known === undefined) return refused('not_found', `nothing is kept of ${set}`);
  putDataSet(change, { ...known, verified });
  if (verified.error !== '') addEvent(change, 'backup.spoiled', set, `${set}: trial restore failed: ${verified.error}`);
  return OK;
}

export function backupDrill(change: Change, { set, drilled }: CommandOf<'backup.drill'>): ApplyResult {
  const known = change.state.dataSets.get(set);
  if (known === undefined) return refused('not_found', `nothing is kept of ${set}`);
  putDataSet(change, { ...known, drilled });
  const how = drilled.error === '' ? 'passed' : `failed: ${drilled.error}`;
  addEvent(change, 'backup.drilled', set, `${set}: drill on ${peerName(change.state, drilled.by)} ${how}`);
  return OK;
}
