import { type Static, Type } from 'typebox';
import type { ChunkId } from '#model/backups.ts';
import { ChunkIdSchema, Closed, NodeIdSchema, Str, TaskIdSchema } from '#model/record-schemas.ts';
import { defineRecord } from './descriptors.ts';
import type { ClusterState } from './types.ts';

// The record of a `replaceData` operation. Its commands are in replacements.ts.

export const Tasks = Type.Array(TaskIdSchema, { maxItems: 512 });
export const What = Str(256);
const Kind = Type.Enum(['update', 'rollout', 'restore', 'import', 'eject']);
export type ReplacementKind = Static<typeof Kind>;
/** The operation that it is, or is a part of. Since version 12. */
export const kind = Type.Optional(Kind);
/** The backups that it restores, which do not expire meanwhile. Since version 13. */
export const keeps = Type.Optional(Type.Array(ChunkIdSchema, { maxItems: 512 }));

const ReplacementSchema = Closed({
  /** For people, such as `restore of db.0`. */
  what: What,
  kind,
  keeps,
  /** The peer that stages the data. */
  node: NodeIdSchema,
  /** `outdated`: one of its tasks has run or got other data since it stopped. */
  state: Type.Enum(['open', 'outdated', 'committed']),
  stopped: Tasks,
  /** The tasks to start when the replacement ends, whatever its outcome. */
  start: Tasks,
});
export type Replacement = Static<typeof ReplacementSchema>;

export const replacements = defineRecord({
  prefix: 'data-replacement',
  schema: ReplacementSchema,
});

export const backupsBeingRestored = (state: ClusterState): ChunkId[] =>
  [...replacements.all(state).values()].flatMap((one) => one.keeps ?? []);
