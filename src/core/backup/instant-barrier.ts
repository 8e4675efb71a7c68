import type { DataSetId } from '#model/backups.ts';
import type { MeetingAnswer, MeetingStep } from '#model/instants.ts';

// The coordinator's side of a common instant: a barrier that the members pass once for each step. README.md has the safety argument.

export type BarrierEvent =
  | { readonly type: 'reached'; readonly set: DataSetId; readonly step: MeetingStep; readonly needsRepeat: boolean }
  /** The member has timed out, failed or finished. */
  | { readonly type: 'left'; readonly set: DataSetId };

export interface Barrier {
  readonly members: readonly DataSetId[];
  readonly waiting: readonly Extract<BarrierEvent, { type: 'reached' }>[];
  readonly isBroken: boolean;
  /** When the members were last known to be paused together. */
  readonly pausedAt?: number;
}

export interface Release {
  readonly set: DataSetId;
  readonly answer: MeetingAnswer;
}

export const newBarrier = (members: readonly DataSetId[]): Barrier => ({ members, waiting: [], isBroken: false });

export function stepBarrier(
  barrier: Barrier,
  event: BarrierEvent,
  now: number,
): { readonly barrier: Barrier; readonly releases: readonly Release[] } {
  const waiting = event.type === 'reached' ? [...barrier.waiting, event] : barrier.waiting;
  const release = (answer: MeetingAnswer, changes: Partial<Barrier>) => ({
    barrier: { ...barrier, ...changes, waiting: [] },
    releases: waiting.map(({ set }) => ({ set, answer })),
  });
  // A member that has begun its capture again is at another step than the rest.
  const isInStep =
    event.type === 'reached' &&
    barrier.members.includes(event.set) &&
    barrier.waiting.every(({ set, step }) => set !== event.set && step === event.step);
  if (barrier.isBroken || !isInStep) return release('alone', { isBroken: true });
  if (waiting.length < barrier.members.length) return { barrier: { ...barrier, waiting }, releases: [] };
  const answer = waiting.some(({ needsRepeat }) => needsRepeat) ? 'repeat' : 'proceed';
  return release(answer, event.step === 'paused' ? { pausedAt: now } : {});
}
