import type { MeetingAnswer, MeetingStep } from '#model/instants.ts';
import type { Stage } from './capture-stages.ts';
import type { CaptureContext, CaptureRun } from './capture-run.ts';

// The rounds of a capture that keeps in step with those of other data sets. If one of them needs another pause, all pause again.

/** As many as a capture on its own can need. */
const MAX_ROUNDS = 5;
/** After a longer wait for the others, the changes made meanwhile are read before the pause. */
const CATCH_UP_AFTER_MS = 250;

interface CaptureSteps {
  readonly run: CaptureRun;
  /** True if no pause is needed. */
  readRunning(): boolean;
  /** True if the pause has captured everything. */
  pauseOnce(): Generator<Stage, boolean, undefined>;
}

/** `own`: the capture is complete, but shows an instant of its own or is a checkpoint. `unfinished`: it must continue alone. */
export function* captureTogether(
  { answer, clock }: CaptureContext,
  { run, readRunning, pauseOnce }: CaptureSteps,
): Generator<Stage, 'common' | 'own' | 'unfinished', undefined> {
  function* meet(step: MeetingStep, needsRepeat = false): Generator<Stage, MeetingAnswer, undefined> {
    const since = clock();
    yield { ask: 'meet', step, needsRepeat };
    run.waitedMs += clock() - since;
    return answer();
  }

  /** Reads the changes. True if there were none. */
  function isUnchanged(): boolean {
    const before = run.changes;
    return readRunning() && run.changes === before;
  }

  for (let round = 0; round < MAX_ROUNDS; round++) {
    const begunAt = clock();
    let isIdle = isUnchanged();
    if (run.isCheckpoint) return 'own';
    const readAt = clock();
    if ((yield* meet('prepared')) === 'alone') return 'unfinished';
    if (clock() - readAt > Math.max(CATCH_UP_AFTER_MS, readAt - begunAt)) isIdle = isUnchanged() && isIdle;
    if ((yield* meet('ready')) === 'alone') return 'unfinished';
    // Data that is the same before and after the pause of the others was so during it.
    const isCaptured = isIdle ? (yield* meet('paused')) === 'proceed' && isUnchanged() : yield* pauseOnce();
    const hasOverlapped = answer() === 'proceed';
    const outcome = hasOverlapped ? yield* meet('checked', !isCaptured) : 'alone';
    if (outcome === 'proceed') return 'common';
    if (outcome === 'alone') return isCaptured ? 'own' : 'unfinished';
  }
  return 'unfinished';
}
