import { type Static, Type } from 'typebox';
import { MEETING_ANSWERS, MEETING_STEPS } from '#model/instants.ts';
import { ChunkIdSchema, checker, DataSetIdSchema, Null, Str, Whole } from '#model/record-schemas.ts';

// The two peer requests of a common instant.

/** From the coordinator to a member's machine. It is answered when the backup is recorded. */
export const METHOD_JOIN = 'data.join-instant';
/** From a member's machine to the coordinator. It is answered when all members have reached the step. */
export const METHOD_REACH = 'data.reach-step';

const member = { id: Str(64), set: DataSetIdSchema };

const Join = Type.Object({
  ...member,
  /** The interval of the stack's routine instants. Null for one that somebody has asked for. */
  everyMs: Null(Whole()),
});
export type Join = Static<typeof Join>;
export const checkJoin = checker(Join);

const Joined = Type.Object({
  /** Null if the member was not backed up, and ran no hook. */
  root: Null(ChunkIdSchema),
  isCommon: Type.Boolean(),
});
export type Joined = Static<typeof Joined>;
export const checkJoined = checker(Joined);

const Reach = Type.Object({
  ...member,
  /** Null: the member has left. */
  step: Null(Type.Enum(MEETING_STEPS)),
  needsRepeat: Type.Boolean(),
});
export type Reach = Static<typeof Reach>;
export const checkReach = checker(Reach);

export const checkAnswer = checker(Type.Enum(MEETING_ANSWERS));
