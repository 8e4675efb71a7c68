import { type Static, Type } from 'typebox';
import { Closed, checker, Str } from '#model/record-schemas.ts';
import { TestStack } from '../model.ts';

// What the master asks the machine of a test stack.

const DataPlan = Closed(Type.Pick(TestStack, ['snapshots', 'parts']).properties);
export type DataPlan = Static<typeof DataPlan>;
const Question = Type.Union([Closed({ roomFor: DataPlan }), Closed({ faultOf: Str(128) })]);
export type Question = Static<typeof Question>;

const TestStackFault = Type.Object({
  reason: Type.String(),
  /** The backup's own bytes are missing or wrong on every holder. Otherwise the machine or a transfer has failed. */
  isDamaged: Type.Boolean(),
});
export type TestStackFault = Static<typeof TestStackFault>;
export const checkQuestion = checker(Question);
export const checkAnswer = checker(Type.Union([TestStackFault, Type.Null()]));
