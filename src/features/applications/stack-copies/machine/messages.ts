import { type Static, Type } from 'typebox';
import { Closed, checker, Str } from '#model/record-schemas.ts';
import { StackCopy } from '../model.ts';

// What the master asks the machine of a copy.

const CopyData = Closed(Type.Pick(StackCopy, ['snapshots', 'parts']).properties);
export type CopyData = Static<typeof CopyData>;
const Question = Type.Union([Closed({ roomFor: CopyData }), Closed({ faultOf: Str(128) })]);
export type Question = Static<typeof Question>;

const CopyFault = Type.Object({
  reason: Type.String(),
  /** The backup's own bytes are missing or wrong on every holder. Otherwise the machine or a transfer has failed. */
  isDamaged: Type.Boolean(),
});
export type CopyFault = Static<typeof CopyFault>;
export const checkQuestion = checker(Question);
export const checkAnswer = checker(Type.Union([CopyFault, Type.Null()]));
