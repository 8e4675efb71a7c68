import { formatBytes } from '#model/human-units.ts';
import { shortList } from '#model/short-list.ts';
import type { TrashRestore, TrashView } from './schemas.ts';

// The wording that the command line and the page share.

const count = (n: number, what: string): string => `${n} ${what}${n === 1 ? '' : 's'}`;

/** As in `the stack shop`, without the article. */
export const describeSubject = ({ kind, name }: TrashView): string =>
  kind === 'backups' ? `part of the history of ${name}` : `${kind} ${name}`;

export function describeContents({ kind, sizeBytes, backups, replicatedVolumes, dataSets }: TrashView): string {
  if (kind === 'secret' || kind === 'config') return 'its value';
  if (kind === 'backups') return count(backups, 'backup');
  if (dataSets.length === 0) return 'its files, and no data';
  if (backups > 0) return `${formatBytes(sizeBytes)} with ${count(backups, 'backup')}`;
  return replicatedVolumes > 0 ? count(replicatedVolumes, 'replicated volume') : 'no backup yet';
}

/** What a restore does, in sentences. */
export function describeRestore({ entry, replaces }: TrashRestore): string[] {
  const { kind, name, tasks, unsaved } = entry;
  if (kind === 'backups') return ['Branches return as branches, and backups as manual ones. No task restarts.'];
  if (kind === 'secret' || kind === 'config')
    return replaces.length > 0
      ? ['The present value goes to the trash. Replicas get this one at their next start.']
      : [];
  const lacking = `The last writes of ${shortList(unsaved, 10)} may be in no backup. Unless it starts on them, they become a branch once their machine can back them up.`;
  return [
    tasks.length > 0
      ? `These tasks start again: ${shortList(tasks, 10)}.`
      : `The ${kind} ${name} did not run when it was deleted, so only its data comes back.`,
    ...(unsaved.length > 0 ? [lacking] : []),
    ...(replaces.length > 0
      ? [`These go to the trash in its place, with their data: ${shortList(replaces, 10)}.`]
      : []),
  ];
}

export const LIVE_FOLDERS_HINT =
  "Its live folders are not mounted yet. To mount them, run task-org up -d in the project's folder.";
