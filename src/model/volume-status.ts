import { type Static, Type } from 'typebox';
import { Closed, NodeIdSchema, Str, Whole } from './record-schemas.ts';

export const CopyStatus = Closed({
  node: NodeIdSchema,
  /** `streaming`: it has everything and gets every write. Only the records say whether it counts as in sync yet. */
  state: Type.Union([Type.Literal('connecting'), Type.Literal('resyncing'), Type.Literal('streaming')]),
  /** Of the current resync: what has been compared, of how much. */
  doneBytes: Whole(),
  totalBytes: Whole(),
  /** Why the last connection failed; empty while it is connected. */
  error: Str(512),
});
export type CopyStatus = Static<typeof CopyStatus>;

/** What the primary observes of a mounted volume. Counters begin when it opens the volume. */
export const VolumeStatus = Closed({
  set: Str(128),
  /** The other machines that hold, or should hold, a copy. */
  copies: Type.Array(CopyStatus, { maxItems: 16 }),
  /** How long a write or a flush has been waiting; 0 if none has for a second. */
  stalledMs: Whole(),
  /** A failure of the primary's disk, or a file system that cannot grow. Empty if there is none. */
  error: Str(512),
  /** Of the file system. 0 until it is mounted. */
  sizeBytes: Whole(),
  usedBytes: Whole(),
  writtenBytes: Whole(),
  flushes: Whole(),
  /** Sent to bring copies up to date. */
  resyncedBytes: Whole(),
  /** Read by the background comparison. */
  comparedBytes: Whole(),
  /** Pieces of 256 KiB that differed between copies and were repaired. */
  repairedPieces: Whole(),
  /** Pieces that differ now, of which no copy is known to be the good one. */
  differingPieces: Whole(),
});
export type VolumeStatus = Static<typeof VolumeStatus>;

const Amount = Type.Number({ minimum: 0 });
const Sums = Closed({ count: Whole(), ms: Amount, bytes: Amount });

/** What the primary has timed in the last `windowMs`. */
export const VolumeTimes = Closed({
  windowMs: Amount,
  /** The task's flushes that had to wait, and their total time. */
  waits: Sums,
  /** How long a write or a flush has been waiting now; 0 if none has for a second. */
  stalledMs: Whole(),
  /** The primary's own copy is one of them. */
  copies: Type.Array(
    Closed({
      node: NodeIdSchema,
      /** From sending each flush to its answer. */
      roundTrips: Sums,
      resync: Type.Optional(Closed({ doneBytes: Whole(), totalBytes: Whole(), sentBytes: Amount })),
    }),
    { maxItems: 17 },
  ),
});
export type VolumeTimes = Static<typeof VolumeTimes>;
