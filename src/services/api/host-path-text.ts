import type { HostPathView } from './schemas-data.ts';

// Wording about the backups of host paths. The page bundles this file.

/** Whether the loss of its machine would be the loss of all its files. */
export const isOnlyThere = ({ isOff, data }: HostPathView): boolean =>
  isOff === true || data.recoveryPointAt === null || data.copies === 0;

/** For the files of a machine that is lost. The task is stopped first, or it would start as soon as one file is there. */
export const describeRecoveryOf = (task: string, { node, next }: HostPathView): string =>
  `if ${node} is gone for good: task-org stop ${task}; task-org node rm --force ${node}; then on another machine: ${next}; task-org start ${task}`;

export function describeHostPath(task: string, view: HostPathView): string {
  const { path, node, set, isOff, isAway, next, data } = view;
  const where = `${path} on ${node}`;
  if (isOff) return `${where} gets no backups, because of backup: off`;
  const error = data.error && `; ${data.error}`;
  if (next === undefined) return `${where} is in no backup${error || ' yet'}`;
  const back = isAway ? describeRecoveryOf(task, view) : `to put its files back, stop the task, and run there: ${next}`;
  return `${where} is backed up as ${set}${error}; ${back}`;
}
