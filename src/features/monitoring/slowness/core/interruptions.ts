import { formatDuration } from '#model/human-units.ts';
import { INTERRUPTIONS_WINDOW_MS, type Pauses } from '#model/slowness.ts';
import { type Advice, type Cause, moveCommand, type Situation, span, times } from './situation.ts';

// The times in which a replica did not run at all.

/** A client notices one pause of this length, or short ones that add up to this share of the time. */
const NOTICEABLE = { ms: 250, share: 0.02 };
/** The first interval that is at least five times the present one is advised. */
const INTERVALS_MS = [60_000, 600_000, 3_600_000, 86_400_000];

export function backupPauses({ machine, owner }: Situation, { windowMs, count, totalMs, longestMs }: Pauses): Cause[] {
  if (longestMs < NOTICEABLE.ms && totalMs < Math.max(NOTICEABLE.ms, NOTICEABLE.share * windowMs)) return [];
  const longest = count > 1 ? ` in all and ${span(longestMs)} at most` : '';
  const explanation = `backups paused it ${times(count)} in the last ${span(windowMs)}, for ${span(totalMs)}${longest}`;
  const everyMs = INTERVALS_MS.find((ms) => ms >= 5 * (owner.backupEveryMs ?? Number.POSITIVE_INFINITY));
  const loss = owner.isReplicated ? '' : ', and lose more writes in a failover';
  const advice: Advice =
    everyMs === undefined
      ? { remedy: 'to see which of its data is backed up', next: 'task-org volume ls' }
      : {
          remedy: `to back it up less often${loss}`,
          next: `task-org backup policy ${owner.name} --every ${formatDuration(everyMs)}`,
        };
  return [{ kind: 'backup-pause', node: machine.name, windowMs, ms: totalMs, count, explanation, ...advice }];
}

/** From the task's history, so it needs no answer. That leaves out frequent freezes, so the figures are lower bounds. */
export function freezes(situation: Situation): Cause[] {
  const { history, now, machine, others } = situation;
  const windowMs = INTERRUPTIONS_WINDOW_MS;
  const changes = history.filter(({ what }) => what === 'frozen' || what === 'thawed');
  const durations = changes.flatMap(({ what, at }, i) => {
    const next = changes[i + 1];
    // The end of a freeze may not have been reported.
    const end = next?.what === 'thawed' ? next.at : at;
    return what === 'frozen' && end > now - windowMs ? Math.max(0, end - Math.max(at, now - windowMs)) : [];
  });
  const count = durations.length;
  if (count === 0) return [];
  const ms = durations.reduce((sum, one) => sum + one, 0);
  const howLong = ms > 0 ? `, for at least ${span(ms)}` : '';
  const explanation = `it was frozen ${times(count)} in the last ${span(windowMs)}${howLong}, because ${machine.name} could not renew its lease in time`;
  const move = count > 1 ? moveCommand(situation, others) : undefined;
  const advice: Advice = move
    ? { remedy: 'to run it on another machine', next: move }
    : { remedy: 'to see whether a machine is overloaded or hard to reach', next: 'task-org node ls --wide' };
  return [{ kind: 'freeze', node: machine.name, windowMs, ms, count, explanation, ...advice }];
}
