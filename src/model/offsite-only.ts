import { TaskOrgError } from './errors.ts';

/** For the plan of a restore that stops such a task. */
export const wholeBackupWarning = (task: string): string =>
  `${task} has backup.history offsite, so this first stores a whole backup of it in the cluster, which stays until task-org backup rm; the plan cannot count what changes`;

/** For a command that needs a current backup in the cluster, of a task with `history: offsite`. */
export const offsiteOnlyError = (task: string, why = 'the cluster keeps no current backup of it'): TaskOrgError =>
  new TaskOrgError('refused', `${task} has backup.history offsite, so ${why}`, {
    hint: `task-org offsite now backs it up, task-org restore ${task}:/PATH --offsite puts missing files back, and task-org offsite cp copies files out; for backups in the cluster, run task-org backup policy ${task} --history one-machine`,
  });
