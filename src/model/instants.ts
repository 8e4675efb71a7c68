import { type Static, Type } from 'typebox';
import { IndexSchema, WallSchema } from './record-schemas.ts';

// A common instant is one backup of each data set of a stack, all of which show the data at the same moment.

/** A stack with more data sets has no common instants. */
export const MAX_INSTANT_SETS = 64;

/** A backup that is at most this much newer than a common instant is no better for a restore of its stack. */
export const NEAR_INSTANT_MS = 600_000;

/** Says that a backup belongs to a common instant. The backup of idle data belongs to many. */
export const InstantMark = Type.Object({
  /** The log entry that recorded the instant, which identifies and orders it. */
  index: IndexSchema,
  at: WallSchema,
  /** From `backup now --stack`. It lasts as long as its backup is a manual one. */
  isManual: Type.Optional(Type.Literal(true)),
});
export type InstantMark = Static<typeof InstantMark>;

/**
 * The steps at which the members of an instant wait for each other, in order. A member has `admitted` when its machine can back it up,
 * `hooked` when its `before` command has ended, `prepared` when it has read its changes, and `ready` when it has caught up after
 * that wait. It is then `paused`, and has `checked` whether the pause captured everything.
 */
export const MEETING_STEPS = ['admitted', 'hooked', 'prepared', 'ready', 'paused', 'checked'] as const;
export type MeetingStep = (typeof MEETING_STEPS)[number];

/** `repeat`: one of the members needs another pause. `alone`: there will be no common instant. */
export const MEETING_ANSWERS = ['proceed', 'repeat', 'alone'] as const;
export type MeetingAnswer = (typeof MEETING_ANSWERS)[number];

/** One member's side of a common instant. */
export interface Meeting {
  readonly id: string;
  /** Resolves once all members have reached this step, or after a timeout. It never rejects, and `alone` is final. */
  reach(step: MeetingStep, needsRepeat?: boolean): Promise<MeetingAnswer>;
  /** Ends every wait of this member, and lets the others continue without it. */
  leave(): void;
}
