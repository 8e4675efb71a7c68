import type { Update } from '../model.ts';

const NAMES_SHOWN = 3;

/** One or two sentences, for events, alerts, the command line and the page. */
export function describeUpdate(stack: string, { state, reason, changes, applied, rollback }: Update): string {
  const names = changes.map(({ service }) => service);
  const what = names.slice(0, NAMES_SHOWN).join(', ') + (names.length > NAMES_SHOWN ? ' and others' : '');
  const withData = rollback?.withData && applied?.backups.length ? ', with the data from before' : '';
  const because = reason && `: ${reason}`;
  switch (state) {
    case 'preparing':
      return `stack ${stack}: ${reason || 'looking for newer images'}`;
    case 'starting':
      return `stack ${stack}: starting the new version of ${what}${applied?.isRolling ? '' : ', closed to clients'}`;
    case 'monitoring':
      return `stack ${stack}: the new version of ${what} serves clients, and is being monitored`;
    case 'reverting':
      return `stack ${stack}: rolling back${withData}${because}`;
    case 'restarting':
      return `stack ${stack}: starting the earlier version of ${what}`;
    case 'completed':
      return `stack ${stack} was updated: ${what}`;
    case 'unchanged':
      return reason ? `stack ${stack} was not updated${because}` : `stack ${stack} is up to date`;
    case 'skipped':
      return `stack ${stack} could not be updated, and is unchanged${because}`;
    case 'rolled-back':
      return `the update of stack ${stack} was rolled back${withData}${because}`;
    case 'paused':
      return `the update of stack ${stack} is paused${because}`;
    case 'superseded':
      return `the update of stack ${stack} was given up${because}`;
  }
}

/** What the user should know or do after an update that has ended. */
export function adviseAfter(stack: string, { state, applied, rollback }: Update): string | undefined {
  const update = `task-org compose -p ${stack} update`;
  if (state === 'rolled-back' && rollback?.withData && applied?.backups.length)
    return 'Data written since the update is kept as a branch until you discard it: task-org volume branches';
  if (state === 'superseded' && applied?.backups.length)
    return `Its backups from before are kept: ${update} --status --format json`;
  if (state !== 'paused') return undefined;
  if (rollback !== undefined) return `See task-org compose -p ${stack} logs. To resume updates: ${update}`;
  return `To go back: ${update} --rollback [--with-data]. To keep this version or take a newer one: ${update}`;
}
