import { type Static, Type } from 'typebox';
import { Closed, Str } from '#model/record-schemas.ts';

export const POINT_PATTERN = '^p[0-9a-f]{7}$';
export const PointId = Type.String({ pattern: POINT_PATTERN, description: "a point of the stack's history" });

export const PointKind = Type.Enum(
  ['deployment', 'commit', 'update', 'backup', 'manual', 'held', 'failover', 'restore', 'deletion'],
  {
    description: 'backup is a routine one; a deployment, commit, update, restore or deletion has the state before it',
  },
);
export type PointKind = Static<typeof PointKind>;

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
