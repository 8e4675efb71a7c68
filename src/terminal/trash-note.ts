import type { TrashRef } from '#services/api/schemas-trash.ts';
import { noteFreedSpace } from './freed-space.ts';
import { note } from './output.ts';

export const restoreFromTrashCommand = ({ name, id }: TrashRef): string => `task-org restore ${name} --trash ${id}`;

/** For commands that delete data as a side effect. There is no `trash` until every machine runs a release that has one. */
export function noteDeletedData(trash: TrashRef | undefined): void {
  if (trash === undefined) return noteFreedSpace();
  note(`${trash.name} is in the trash; to free its space now: task-org df --empty-trash ${trash.name}`);
  note(`to bring it back within 7 days: ${restoreFromTrashCommand(trash)}`);
}
