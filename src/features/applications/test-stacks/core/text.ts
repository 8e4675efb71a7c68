import { formatTime } from '#model/dates.ts';
import { formatDuration } from '#model/human-units.ts';
import type { TrialResult } from '#model/test-stacks.ts';

/** One sentence about the outcome of a check, without its full stop. */
export function describeCheck(stack: string, { outcome, reason, fault, startMs = 0, backupAt }: TrialResult): string {
  const backups = backupAt === undefined ? 'its backups' : `its backups of ${formatTime(backupAt)}`;
  if (outcome === 'passed')
    return `stack ${stack} started from ${backups} in ${formatDuration(Math.max(1, Math.round(startMs / 1000)) * 1000)}`;
  if (fault !== undefined) return `stack ${stack} failed the check of ${backups}: ${reason}`;
  return outcome === 'failed'
    ? `stack ${stack} did not start from ${backups}: ${reason}`
    : `stack ${stack} could not be tried: ${reason}`;
}
