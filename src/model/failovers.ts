import { Type } from 'typebox';
import type { NodeId } from './ids.ts';
import { IndexSchema, NodeIdSchema, WallSchema } from './record-schemas.ts';
import { type RestoreReport, RestoreReportSchema } from './restore-report.ts';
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
  /** It is not reported any more: the owner has seen it, or a branch has the writes that it lost. */
  isSeen: Type.Optional(Type.Literal(true)),
});
export type FailoverRecord = TypeOf<typeof FailoverSchema>;

/** Whether a branch of lost writes has what the failover lost. */
export const isLossOf = (branch: { readonly source: NodeId; readonly at: number }, failover: RestoreReport): boolean =>
  mayHaveLostWrites(failover) && branch.source === failover.previousNode && branch.at >= (failover.backup?.at ?? 0);

export const mayHaveLostWrites = ({ missingMs }: Pick<FailoverRecord, 'missingMs'>): boolean => missingMs !== 0;
