import { type Static, Type } from 'typebox';

// Synchronous replication of a task's volumes. See src/features/replication/README.md.

/** First records version that has replicated volumes. */
export const REPLICATION_VERSION = 9;

export const MAX_COPIES = 5;
export const DEFAULT_REPLICATION = { copies: 2, minCopies: 1 } as const;
export const MIN_VOLUME_BYTES = 64 * 1024 ** 2;
export const MAX_VOLUME_BYTES = 8 * 1024 ** 4;

export const ReplicationPolicy = Type.Object(
  {
    /** Machines that hold the volumes, including the one that runs the task. */
    copies: Type.Integer({ minimum: 2, maximum: MAX_COPIES }),
    /** With fewer copies in sync, a flush waits. */
    minCopies: Type.Integer({ minimum: 1, maximum: MAX_COPIES }),
    /** Size of the file system that holds all of a slot's volumes. Absent: it grows with the disk. */
    sizeBytes: Type.Optional(Type.Integer({ minimum: MIN_VOLUME_BYTES, maximum: MAX_VOLUME_BYTES })),
  },
  { additionalProperties: false },
);
export type ReplicationPolicy = Static<typeof ReplicationPolicy>;
