import { TaskOrgError } from '#model/errors.ts';
import { copyBackCommand, isHostPathSet } from '#model/host-path-backups.ts';
import type { SlotData } from '#services/api/views-data.ts';
import type { TaskRecord } from '#model/records.ts';

/** Refuses a member of a group: its data belongs to the owner. */
export function expectOwnData(task: TaskRecord | undefined): void {
  if (task?.spec.group === undefined) return;
  const { name, group } = task.spec;
  throw new TaskOrgError('refused', `the volumes of ${name} belong to its group's owner ${group}`, {
    hint: `name ${group} instead`,
  });
}

/** The peer never writes to a host path. */
export function expectNoHostPath({ id, set }: SlotData): void {
  if (!isHostPathSet(id)) return;
  const { path = 'PATH', isFile } = set?.hostPath ?? {};
  throw new TaskOrgError('refused', `${id} holds the backups of a host path, which belong to no task`, {
    hint: `stop what uses the path, and run on its machine: ${copyBackCommand(id, path, isFile)}; --backup ID chooses an older backup`,
  });
}
