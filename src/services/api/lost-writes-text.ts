import { formatBytes } from '#model/human-units.ts';
import { shortId } from '#model/terminal-text.ts';
import type { BackupView } from './schemas-data.ts';
import type { LostWritesView } from './schemas-lost-writes.ts';

// The page bundles this file, so it imports only types and wording.

export function describeKind({ kind, restored, newest, isUndoPoint, setAsideAt }: BackupView): string {
  if (isUndoPoint) return 'undo point';
  if (setAsideAt !== undefined) return 'lost writes';
  return restored ? 'restored' : newest ? 'newest' : kind;
}

export function describeDifference({ files, sizeBytes }: NonNullable<LostWritesView['differs']>): string {
  if (files === 0) return 'no file content';
  return `${formatBytes(sizeBytes)} in ${files} file${files === 1 ? '' : 's'}`;
}

function describeOne({ kind, node, differs, missingSeconds }: LostWritesView): string {
  if (kind === 'all') return `a failover from ${node} found no backup, so it started with no data`;
  if (kind === 'unknown') return `a branch has other data from ${node}, which a restore or a failover set aside`;
  if (kind === 'branch')
    return `writes on ${node} were left behind${differs ? ` (${describeDifference(differs)})` : ''}, and are kept as a branch`;
  return typeof missingSeconds === 'number'
    ? `a failover from ${node} lost up to ${missingSeconds} s of writes`
    : `a failover from ${node} lost the writes since the last backup`;
}

const MAX_DESCRIBED = 3;

/** The latest first. */
export function describeLostWrites(all: readonly LostWritesView[]): string {
  const earlier = all.length > MAX_DESCRIBED ? [`${all.length - MAX_DESCRIBED} more before`] : [];
  return [...all.slice(-MAX_DESCRIBED).reverse().map(describeOne), ...earlier].join('; ');
}

/** False if all are branches of an earlier release, which may be what a restore replaced. */
export const hasLostWrites = (all: readonly LostWritesView[] = []): boolean =>
  all.some(({ kind }) => kind !== 'unknown');

export function stepsForLostWrites(task: string, all: readonly LostWritesView[]): string {
  const { set, backup } = all.findLast((one) => one.backup !== undefined) ?? {};
  const look = backup === undefined ? '' : `task-org volume diff ${set} ${shortId(backup)} lists the files; `;
  return `${look}task-org volume branches ${task} --seen ends this report`;
}
