import { shortId } from '#model/terminal-text.ts';
import type { TaskDataView } from './schemas-data.ts';

export type HeldView = NonNullable<TaskDataView['held']>[number];

/** The arguments of `task-org` that go back to a held backup. */
export const restoreOfHeld = (task: string, { backup, offsiteAt }: Pick<HeldView, 'backup' | 'offsiteAt'>): string =>
  offsiteAt === undefined
    ? `restore ${task} --backup ${shortId(backup)}`
    : `restore ${task} --offsite --at ${new Date(offsiteAt).toISOString()}`;

export const describeHold = (task: string, held: HeldView): string =>
  `${held.offsiteAt === undefined ? `backup ${shortId(held.backup)}` : 'an off-site snapshot'} of ${task} is held: ${held.reason}; ` +
  `go back with task-org ${restoreOfHeld(task, held)}, or run task-org backup release ${task}`;
