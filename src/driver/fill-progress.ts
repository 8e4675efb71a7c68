import type { DesiredReplica } from '#core/reconcile/types.ts';
import type { ReplicaCause } from '#model/cause.ts';
import type { OnProgress } from '#model/progress.ts';

/** Progress is gossiped to all machines, so a quick start reports none. */
const QUIET_MS = 5000;

/** Runs the step that puts a replica's data in place, and reports the cause `filling` while that is slow. */
export async function reportingFill(
  { base }: DesiredReplica,
  onProgress: (words: string, cause?: ReplicaCause) => void,
  fill: (tell: OnProgress) => Promise<void> | undefined,
): Promise<void> {
  let last = '';
  const tell = (words: string): void => onProgress((last = words), words === '' ? undefined : { kind: 'filling' });
  // Some steps, such as the check of data that is here already, report nothing themselves.
  const timer = base && setInterval(() => last === '' && tell('putting its data in place'), QUIET_MS);
  try {
    await fill(tell);
    if (last !== '') tell('');
  } finally {
    clearInterval(timer);
  }
}
