import type { TrashRef } from '#services/api/schemas-trash.ts';
import { noteFreedSpace } from './freed-space.ts';
import { note } from './output.ts';

export const restoreFromTrashCommand = ({ name, id }: TrashRef): string => `task-org restore ${name} --trash ${id}`;

/** There is no `trash` until every machine runs a release whose trash takes such data. */
export function noteDeletedData(trash: TrashRef | undefined, subject?: string): void {
  if (trash === undefined) return noteFreedSpace();
  note(`${subject ?? trash.name} is in the trash; to free its space now: task-org df --empty-trash ${trash.id}`);
  note(`to bring it back within 7 days: ${restoreFromTrashCommand(trash)}`);
}
