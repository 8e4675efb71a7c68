import type { TaskRecord } from './records.ts';
import type { TaskSpec } from './task-spec.ts';
import { ownDataVolumes, ownMounts } from './task-mounts.ts';

// Paths that an image declares with VOLUME and that the task mounts nothing at. They are adopted as volumes of the task.

/** With the declared volumes and a writable layer, this stays well below the parts of a snapshot. */
export const MAX_IMAGE_VOLUMES = 16;

/** The volume of a group's owner that holds the image volumes of its members. The name is stored in backups. */
export const MEMBER_VOLUMES = 'task-org.members';

export type Volume = TaskSpec['volumes'][number];

/** Whether a part of a snapshot is named like an image volume: `volume/image-PATH-HASH`. */
export const isImageVolumePart = (part: string): boolean => /^volume\/image-[A-Za-z0-9-]*-[0-9a-f]{8}$/.test(part);

/** Declared volumes other than those of folder tasks, then those adopted from the image. The latter are known once a replica has run. */
export const volumesOf = ({ spec, imageVolumes = [] }: Pick<TaskRecord, 'spec' | 'imageVolumes'>): Volume[] => [
  ...ownMounts(spec),
  ...imageVolumes.filter(({ path }) => !spec.volumes.some((declared) => declared.path === path)),
];

/** Mount paths whose data exists on one machine only, because the task has no backup. */
export const unprotectedPaths = (task: Pick<TaskRecord, 'spec' | 'imageVolumes'>): string[] =>
  task.spec.backup === undefined
    ? [...ownDataVolumes(task.spec), ...volumesOf(task).slice(ownMounts(task.spec).length)].map(({ path }) => path)
    : [];
