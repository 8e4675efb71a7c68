import { type Static, Type } from 'typebox';
import { DataSetIdSchema, Null, Whole } from './record-schemas.ts';

/** How far one machine has got with a check of a data set. A pass reads all of the data once, in one or more parts. */
export const CheckProgress = Type.Object({
  /** What is compared: the copies of a replicated volume, the live data with its backup, or a standby with its backup. */
  kind: Type.Enum(['copies', 'backup', 'standby']),
  set: DataSetIdSchema,
  /** 0 between passes. */
  doneBytes: Whole(),
  totalBytes: Whole(),
  /** Epoch ms of the end of the last pass. */
  finishedAt: Null(Whole()),
});
export type CheckProgress = Static<typeof CheckProgress>;

/** A part of a pass, in bytes from its beginning. */
export interface CheckPart {
  readonly start: number;
  /** Infinite for the last part, so that nothing is left out if the total is too low. */
  readonly end: number;
}
