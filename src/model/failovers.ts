import { Type } from 'typebox';
import { IndexSchema, NodeIdSchema, WallSchema } from './record-schemas.ts';
import { RestoreReportSchema } from './restore-report.ts';
import type { TypeOf } from './schema-type.ts';

/** Of one data set. */
export const MAX_FAILOVERS = 16;

/** A start of a slot with data whose previous replica could not hand it over. Since version 15. */
export const FailoverSchema = Type.Object({
  ...RestoreReportSchema.properties,
  index: IndexSchema,
  at: WallSchema,
  /** The machine that took over. */
  node: NodeIdSchema,
  /** The owner has seen what it may have lost. */
  isSeen: Type.Optional(Type.Literal(true)),
});
export type FailoverRecord = TypeOf<typeof FailoverSchema>;

export const mayHaveLostWrites = ({ missingMs }: Pick<FailoverRecord, 'missingMs'>): boolean => missingMs !== 0;
