import { formatAge, formatBytes } from './human-units.ts';
import { shortList } from './short-list.ts';

// Backups that a change would cost, and their wording. The page bundles this file.

const SETS_NAMED = 3;

export interface BackupsSummary {
  readonly count: number;
  readonly oldestAt: number;
  readonly newestAt: number;
  /** The data in the largest. */
  readonly sizeBytes: number;
}

/** What nothing but some machines have of one data set. */
export interface OnlyCopies {
  readonly set: string;
  /** Backups and branches. Absent if other machines have them all. */
  readonly backups?: BackupsSummary;
  /** No other machine has an in-sync copy of its replicated volume. */
  readonly hasVolume?: boolean;
  /** It was deleted, and can still be restored. A machine that leaves does not hand it over. */
  readonly inTrash?: boolean;
}

export function summarize(backups: readonly { readonly at: number; readonly sizeBytes: number }[]): BackupsSummary {
  const times = backups.map(({ at }) => at);
  const sizeBytes = Math.max(...backups.map((one) => one.sizeBytes));
  return { count: backups.length, oldestAt: Math.min(...times), newestAt: Math.max(...times), sizeBytes };
}

/** As in `3 backups (2 hours to 9 days old, up to 4 GiB each)`. */
export function describeBackups(summary: BackupsSummary, now: number, noun = 'backup'): string {
  const [oldest, newest] = [formatAge(now - summary.oldestAt), formatAge(now - summary.newestAt)];
  const [ages, size] = [oldest === newest ? oldest : `${newest} to ${oldest}`, formatBytes(summary.sizeBytes)];
  return summary.count === 1
    ? `1 ${noun} (${ages} old, ${size})`
    : `${summary.count} ${noun}s (${ages} old, up to ${size} each)`;
}

function describeOnlyCopies({ set, backups, hasVolume, inTrash }: OnlyCopies, now: number): string {
  const parts = [...(hasVolume ? ['the replicated volume'] : []), ...(backups ? [describeBackups(backups, now)] : [])];
  return `${parts.join(' and ')} of ${set}${inTrash ? ' in the trash' : ''}`;
}

export const listOnlyCopies = (all: readonly OnlyCopies[], now: number): string =>
  shortList(
    all.map((one) => describeOnlyCopies(one, now)),
    SETS_NAMED,
  );

/** For the removal of a machine. */
export function onlyCopyWarnings(
  node: string,
  all: readonly OnlyCopies[],
  now: number,
  remedy = `have ${node} running, and hand it over there with task-org node leave, without --force`,
): string[] {
  const warnings = all.map((one) => `only ${node} has ${describeOnlyCopies(one, now)}`);
  if (all.some(({ inTrash }) => !inTrash))
    warnings.push(`the cluster loses that data with ${node}; to keep it, ${remedy}`);
  if (all.some(({ inTrash }) => inTrash))
    warnings.push(`the trash is not handed over; to keep its data, run task-org restore --trash while ${node} runs`);
  return warnings;
}
