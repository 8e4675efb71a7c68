import { type Static, Type } from 'typebox';
import { Closed, Null, Str } from '#model/record-schemas.ts';
import { ReplacedData } from '#services/api/schemas-data.ts';

export const POINT_PATTERN = '^p[0-9a-f]{7}$';
export const PointId = Type.String({ pattern: POINT_PATTERN, description: "a point of the stack's history" });
const Sentences = (description: string) => Type.Array(Type.String(), { description });

export const StackPoint = Type.Object({
  id: Type.String(),
  at: Type.Number({ description: 'epoch ms' }),
  kind: Type.Enum(['deployment', 'commit', 'update', 'backup', 'manual', 'held', 'failover', 'restore', 'deletion'], {
    description: 'backup is a routine one; a deployment, commit, update, restore or deletion has the state before it',
  }),
  description: Type.String(),
  revision: Null(Type.Integer({ description: 'of the stored files' })),
  images: Type.Array(Type.Object({ service: Type.String(), image: Type.String() })),
  dataAt: Null(Type.Number({ description: 'when its last backup was complete; null if the stack had no data' })),
  backups: Type.Array(Type.Object({ set: Type.String(), id: Type.String() })),
  isInTrash: Type.Boolean(),
});
export type StackPoint = Static<typeof StackPoint>;

export const StackPoints = Type.Object({
  items: Type.Array(StackPoint, { description: 'newest first' }),
  warnings: Sentences('such as data that no point has'),
});
export type StackPoints = Static<typeof StackPoints>;

/** As many as fit in one command. */
const MAX_BACKUPS = 256;

export const PointChoice = Closed({
  point: Type.Optional(PointId),
  atMs: Type.Optional(Type.Integer({ minimum: 0, description: 'the stack as it was at this time, in epoch ms' })),
  backups: Type.Optional(
    Type.Array(Str(128), { minItems: 1, maxItems: MAX_BACKUPS, description: 'ids; add atMs for the other data sets' }),
  ),
  mixTimes: Type.Optional(Type.Boolean({ description: "with atMs: each data set's own last backup" })),
});
export type PointChoice = Static<typeof PointChoice>;

export const GoBackRequest = Closed({
  ...PointChoice.properties,
  dryRun: Type.Optional(Type.Boolean({ description: 'only make the plan' })),
});
export type GoBackRequest = Static<typeof GoBackRequest>;

export const GoBackResult = Type.Object({
  point: StackPoint,
  changes: Sentences('the plan'),
  undo: Null(Type.String({ description: 'the point that has the state before; null in a plan, or if nothing ran' })),
  items: ReplacedData.properties.items,
  warnings: Sentences('such as data that does not go back'),
});
export type GoBackResult = Static<typeof GoBackResult>;
