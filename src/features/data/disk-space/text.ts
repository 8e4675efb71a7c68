import type { Kind } from '#core/space/give-way.ts';
import { formatBytes } from '#model/human-units.ts';
import type { DataSetUsage, DiskUsage, MachineUsage } from './schemas.ts';

// The tables of `df`, which the command line and the page share.

const UNKNOWN = 'unknown';
const estimate = (bytes: number): string => (bytes === 0 ? '0 B' : `~${formatBytes(bytes)}`);
const counted = (bytes: number, { isPartial }: DiskUsage): string => `${isPartial ? '>' : ''}${formatBytes(bytes)}`;

/** By heading. */
export const DATA_COLUMNS: Record<string, (usage: Omit<DataSetUsage, 'id'>) => string> = {
  Live: ({ liveBytes }) => formatBytes(liveBytes),
  Volumes: ({ volumeBytes, unmeasuredVolumes }) => {
    if (unmeasuredVolumes === 0) return estimate(volumeBytes);
    return volumeBytes === 0 ? UNKNOWN : `>${formatBytes(volumeBytes)}`;
  },
  Backups: ({ backupBytes }) => estimate(backupBytes),
  Standbys: ({ standbyBytes }) => estimate(standbyBytes),
  Branches: ({ branchBytes }) => estimate(branchBytes),
};

const DISK_COLUMNS: Record<string, (usage: DiskUsage) => string> = {
  Size: ({ sizeBytes }) => formatBytes(sizeBytes),
  Free: ({ freeBytes }) => formatBytes(freeBytes),
  ...DATA_COLUMNS,
  Trash: ({ trashBytes }) => estimate(trashBytes),
  Images: ({ imageBytes }) => (imageBytes === null ? UNKNOWN : formatBytes(imageBytes)),
  Logs: (usage) => counted(usage.logBytes, usage),
  Other: (usage) => counted(usage.otherBytes, usage),
};

export const MACHINE_COLUMNS: Record<string, (machine: MachineUsage) => string> = Object.fromEntries(
  Object.entries(DISK_COLUMNS).map(([heading, cell]) => [
    heading,
    ({ usage }: MachineUsage) => (usage === null ? UNKNOWN : cell(usage)),
  ]),
);

const KINDS: Record<Kind, string> = {
  'stack-copy': 'test stacks',
  standby: 'standbys',
  'unused-image': 'unused images',
  'earlier-image': 'earlier images',
  'previous-image': 'images for a rollback',
  'surplus-copy': 'surplus backups',
  history: 'older backups',
  trash: 'the trash',
};

function ledgerNote({ name, usage }: MachineUsage): string[] {
  if (usage === null) return [];
  const { backupRoomBytes, keepFreeBytes, promisedBytes, givesWay } = usage;
  const room = `${name} has room for ${formatBytes(backupRoomBytes)} of backups, and keeps ${formatBytes(keepFreeBytes)} free.`;
  const promised = promisedBytes > 0 ? ` It has promised ${formatBytes(promisedBytes)} to a write.` : '';
  const order = givesWay.map(({ kind, bytes }) => `${KINDS[kind as Kind] ?? 'other data'} (${estimate(bytes)})`);
  return [`${room}${promised}${order.length > 0 ? ` When it needs space, it deletes ${order.join(', then ')}.` : ''}`];
}

/** The lines below the table. */
export function usageNotes(machines: readonly MachineUsage[]): string[] {
  const notes = machines.flatMap(({ name, usage }) => {
    if (usage === null) return `${name} does not answer.`;
    if (usage.freeing === null) return [];
    const { bytes, inMs } = usage.freeing;
    const when = inMs <= 60_000 ? 'within a minute' : `in about ${Math.ceil(inMs / 60_000)} minutes`;
    return bytes === null
      ? `${name} begins to free the space of removed data ${when}.`
      : `${name} frees ${estimate(bytes)} ${when}, unless a new backup needs it.`;
  });
  return [
    ...notes,
    ...machines.flatMap(ledgerNote),
    '~ is an estimate, and > a lower bound. Images, logs and other files are counted once a minute.',
  ];
}
