import { formatBytes } from '#model/human-units.ts';
import type { VolumeView } from './schemas-data.ts';

// Wording about copies of data that the command line and the page share. The page bundles this file, so it imports no schema's code.

interface Resyncs {
  readonly catchingUp: readonly { readonly node: string; readonly percent: number }[];
}

export const describeProgress = ({ catchingUp }: Resyncs): string =>
  catchingUp.map(({ node, percent }) => `${node} ${percent}%`).join(', ');

/** `1 of 2`. There can be more than wanted: during a move, and once a task has stopped, when its own machine counts too. */
export const describeCopies = (stored: number, wanted: number, separator = ' of '): string =>
  stored > wanted ? `${stored} (${wanted} wanted)` : `${stored}${separator}${wanted}`;

/** A managed task keeps a finished slot for a drained machine, and lacks nothing because of it. */
export const wantedSlots = <Slot extends { readonly state: string }>(task: {
  readonly managed?: boolean | undefined;
  readonly slots: readonly Slot[];
}): Slot[] => task.slots.filter(({ state }) => !task.managed || state !== 'finished');

export const describeBackupProgress = ({
  doneBytes,
  totalBytes,
  isSending,
}: NonNullable<VolumeView['progress']>): string =>
  `${formatBytes(doneBytes)} of ${formatBytes(totalBytes)} ${isSending ? 'sent' : 'read'}`;

/** The size of its newest backup, or else the space that a mounted replicated volume takes. A removed task's copy is not measured. */
export function describeVolumeSize(
  { backups, sizeBytes, replication, removed }: VolumeView,
  format: (bytes: number) => string,
): string {
  if (backups > 0) return format(sizeBytes);
  return removed ? 'unknown' : format(replication?.usedBytes ?? sizeBytes);
}
