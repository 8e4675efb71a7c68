import { SharedTurns } from '#driver/shared-turns.ts';
import type { DataSetId } from '#model/backups.ts';
import type { Meeting, MeetingAnswer, MeetingStep } from '#model/instants.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { BackupScheduler } from '../backup-scheduler.ts';
import { createSetLocks } from '../set-locks.ts';
import { HOOK_TIMEOUT_MS, MAX_PAUSE_MS } from '../snapshots.ts';
import type { Join, Joined, Reach } from './messages.ts';

// A member's side of a common instant. Every wait for the others has a local timeout, after which the backup continues alone.

const WAIT_MS: Record<MeetingStep, number> = {
  admitted: 10_000,
  hooked: HOOK_TIMEOUT_MS + 5_000,
  prepared: 15_000,
  // From here on the member holds its machine's capture thread, which an ordinary capture does for as long.
  ready: 15_000,
  paused: MAX_PAUSE_MS,
  checked: 15_000,
};

/** While `before` commands take longer than this, the machine admits other instants. */
const LONG_HOOKS_MS = 2_000;

export type AskCoordinator = (reach: Reach, signal: AbortSignal) => Promise<MeetingAnswer>;

export function createInstantMember(
  scheduler: Pick<BackupScheduler, 'backUpTogether'>,
): (join: Join, ask: AskCoordinator) => Promise<Joined> {
  const locks = createSetLocks();
  /** A machine takes part in one instant at a time. Coordinators ask the machines in the same order, so two cannot wait for each other. */
  const admissions = new SharedTurns<void>((signal, work) => locks.run('instant' as DataSetId, signal, () => work()));

  return async ({ id, set, everyMs }, ask) => {
    const left = new AbortController();
    const hasLeft = new Promise<void>((resolve) => left.signal.addEventListener('abort', () => resolve()));
    void hasLeft.then(() =>
      ask({ id, set, step: null, needsRepeat: false }, AbortSignal.timeout(WAIT_MS.admitted)).catch(() => {}),
    );

    let giveWay = (): void => {};
    let longHooks: NodeJS.Timeout | undefined;
    let hasGivenWay = false;

    const admit = (signal: AbortSignal): Promise<void> =>
      new Promise((resolve, reject) => {
        const untilLeft = (): Promise<void> => {
          resolve();
          return Promise.race([hasLeft, new Promise<void>((end) => void (giveWay = end))]);
        };
        admissions.run(id, signal, untilLeft).catch(reject);
      });

    async function reach(step: MeetingStep, needsRepeat = false): Promise<MeetingAnswer> {
      const signal = AbortSignal.any([left.signal, AbortSignal.timeout(WAIT_MS[step])]);
      const asking = async (): Promise<MeetingAnswer> => {
        signal.throwIfAborted();
        if (step === 'admitted') await admit(signal);
        const answer = await unlessAborted(ask({ id, set, step, needsRepeat }, signal), signal);
        clearTimeout(longHooks);
        if (answer !== 'proceed') return answer;
        if (step === 'admitted')
          longHooks = setTimeout(() => {
            hasGivenWay = true;
            giveWay();
          }, LONG_HOOKS_MS).unref();
        // This admission is out of the machines' order, so only the timeout ends a mutual wait.
        if (step === 'hooked' && hasGivenWay)
          await admit(AbortSignal.any([left.signal, AbortSignal.timeout(WAIT_MS.admitted)]));
        return answer;
      };
      const answer = await asking().catch((): MeetingAnswer => 'alone');
      if (answer === 'alone' || (step === 'checked' && answer === 'proceed')) left.abort();
      return answer;
    }

    const meeting: Meeting = { id, reach, leave: () => left.abort() };
    try {
      const taken = await scheduler.backUpTogether(set, meeting, everyMs ?? undefined);
      return { root: taken?.backup.root ?? null, isCommon: taken?.isCommon === true };
    } finally {
      meeting.leave();
    }
  };
}
