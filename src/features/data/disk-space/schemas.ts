import { type Static, Type } from 'typebox';

/** A machine reports only its largest data sets. */
export const MAX_LISTED_SETS = 1000;

const Bytes = (description: string) => Type.Number({ minimum: 0, description });
const BytesOrNull = (description: string) => Type.Union([Type.Number({ minimum: 0 }), Type.Null()], { description });

const DATA_FIELDS = {
  liveBytes: Bytes('copies of replicated volumes, measured'),
  volumeBytes: Bytes('plain volumes, estimated from their backups'),
  unmeasuredVolumes: Type.Integer({ minimum: 0, description: 'replicas whose plain volumes have no backup' }),
  backupBytes: Bytes('backups and uploads, without branches and what is about to be freed; estimated'),
  standbyBytes: Bytes('estimated from their backups'),
  branchBytes: Bytes('what branches added to the backups; estimated'),
};

export const DataSetUsage = Type.Object({
  id: Type.String({ maxLength: 128, description: 'TASK.SLOT' }),
  ...DATA_FIELDS,
});
export type DataSetUsage = Static<typeof DataSetUsage>;

export const DiskUsage = Type.Object({
  sizeBytes: Bytes('of the file system of the data directory'),
  freeBytes: Bytes('for ordinary users'),
  backupRoomBytes: Bytes('what backups may still take under data.quota and data.keepFree'),
  keepFreeBytes: Bytes('what backups leave free'),
  promisedBytes: Bytes('freed for a write that has not used it yet; standbys stay out of it'),
  reclaimableBytes: Bytes('what standbys and the trash free when they give way; estimated'),
  plannedBackupRoomBytes: Bytes('backupRoomBytes once they have given way'),
  givesWay: Type.Array(Type.Object({ kind: Type.String({ maxLength: 32 }), bytes: Bytes('at most') }), {
    maxItems: 32,
    description: 'what is deleted from this disk when space is needed, first to last; thinned backups are not listed',
  }),
  trashBytes: Bytes('backups and copies of replicated volumes in the trash; estimated'),
  ...DATA_FIELDS,
  imageBytes: BytesOrNull("the engine's images, which may be on another disk; null if it does not tell"),
  logBytes: Bytes("the output of replicas and jobs, and the peer's log"),
  otherBytes: Bytes('the rest of the data directory'),
  isPartial: Type.Boolean({ description: 'there were too many files to count: logs and the rest are lower bounds' }),
  ageMs: Bytes('of the figures for images, logs and the rest'),
  freeing: Type.Union(
    [Type.Object({ bytes: BytesOrNull('null until it has been counted'), inMs: Bytes('estimated') }), Type.Null()],
    { description: 'chunks that no backup needs, and when they are deleted' },
  ),
  dataSets: Type.Array(DataSetUsage, { maxItems: MAX_LISTED_SETS, description: 'the largest first' }),
});
export type DiskUsage = Static<typeof DiskUsage>;

export const MachineUsage = Type.Object({
  id: Type.String(),
  name: Type.String(),
  usage: Type.Union([DiskUsage, Type.Null()], {
    description: 'null if the machine does not answer',
  }),
});
export type MachineUsage = Static<typeof MachineUsage>;
