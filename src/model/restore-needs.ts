import { type Static, Type } from 'typebox';
import type { ChunkId, DataSetId } from './backups.ts';
import type { NodeId } from './ids.ts';
import { ChunkIdSchema, DataSetIdSchema, NodeIdSchema, Whole } from './record-schemas.ts';

// What is known about a restore before its task is stopped.

/** The data that a slot is to continue from. No record has to name it yet. */
export interface RestoreTarget {
  readonly set: DataSetId;
  readonly root: ChunkId;
  /** Machines that have it, if no record names them. */
  readonly holders?: readonly NodeId[];
}

export const RestoreQuestion = Type.Object({
  set: DataSetIdSchema,
  root: ChunkIdSchema,
  holders: Type.Array(NodeIdSchema, { maxItems: 64 }),
  /** `difference` measures it against the present data, `fetch` also stores its chunks, and `whole` measures all of the target. */
  mode: Type.Enum(['difference', 'fetch', 'whole']),
});
export type RestoreQuestion = Static<typeof RestoreQuestion>;

/** The last two are net, and can be negative. */
export const RestoreNeeds = Type.Object({
  entries: Whole(),
  writeBytes: Whole(),
  growthBytes: Type.Integer(),
  addedInodes: Type.Integer(),
});
export type RestoreNeeds = Static<typeof RestoreNeeds>;

/** Without `inodes`, they are allocated on demand. */
const Room = Type.Object({ bytes: Whole(), inodes: Type.Optional(Whole()) });
export type Room = Static<typeof Room>;

export const FreeSpace = Type.Object({
  /** On the disk that has the slot's files or its copy, until that counts as full. */
  disk: Room,
  /** How many more bytes it has once standbys and the trash have given way. */
  reclaimableBytes: Type.Optional(Whole()),
  /** In its replicated volume, if that is mounted on this machine. */
  volume: Type.Optional(Type.Object({ ...Room.properties, sizeBytes: Whole(), totalInodes: Whole() })),
});
export type FreeSpace = Static<typeof FreeSpace>;

export const RoomQuestion = Type.Object({ set: DataSetIdSchema, bytes: Whole() });
export type RoomQuestion = Static<typeof RoomQuestion>;

/** If more files differ, the restore reads all that was compared once more, while the task is stopped. */
export const MAX_DIFFERING = 1000;
export const LISTED_DIFFERING = 100;

export const ComparisonQuestion = Type.Object({
  set: DataSetIdSchema,
  /** As a backup names them. Without it, all of the data. */
  paths: Type.Optional(Type.Array(Type.String())),
});
export type ComparisonQuestion = Static<typeof ComparisonQuestion>;

export const Comparison = Type.Object({
  count: Type.Integer({ description: 'the files that look unchanged, but differ from their backup or cannot be read' }),
  paths: Type.Array(Type.String(), { description: `the first ${LISTED_DIFFERING} of them` }),
  seenAs: Type.Optional(Type.Array(Type.String(), { description: 'the same paths as the task sees them' })),
  readBytes: Type.Number(),
});
export type Comparison = Static<typeof Comparison>;
export const NO_DIFFERENCE: Comparison = { count: 0, paths: [], readBytes: 0 };

export const RestoreCost = Type.Object({
  inPlace: Type.Boolean({ description: 'only the difference is written; otherwise all of the data is' }),
  reason: Type.String({ description: 'why it is not restored in place; otherwise empty' }),
  writeBytes: Type.Number(),
  downtimeMs: Type.Union([Type.Number({ description: 'expected; null if the task does not run' }), Type.Null()]),
  unreadBytes: Type.Optional(
    Type.Number({
      description: 'the size of the present data, if files that look unchanged are kept without being read',
    }),
  ),
});
export type RestoreCost = Static<typeof RestoreCost>;
