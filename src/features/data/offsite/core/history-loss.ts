import { describeBackups, summarize } from '#model/history-loss.ts';
import { formatAge, formatBytes } from '#model/human-units.ts';
import { shortList } from '#model/short-list.ts';
import type { Keep, TargetSettings } from '../model.ts';
import type { TargetView } from '../schemas.ts';
import { retainedSnapshots } from './retention.ts';

// The warnings before a target's history ends.

const TASKS_NAMED = 5;

export function removalWarnings({ name, url, snapshot, onlyHistoryOf }: TargetView, now: number): string[] {
  const tasks = onlyHistoryOf && shortList(onlyHistoryOf, TASKS_NAMED);
  const warnings = tasks
    ? [
        `only ${name} backs up ${tasks} (history: offsite); to keep that going, first add another target or set history: cluster`,
      ]
    : [];
  if (snapshot === undefined) return warnings;
  return warnings.concat(
    `the history at ${url} ends with a snapshot that is ${formatAge(now - snapshot.at)} old (${formatBytes(snapshot.sizeBytes)}), and the cluster forgets the key that opens it; unless you have that, first run task-org offsite key ${name} --key-file FILE`,
  );
}

/** `snapshots`: this cluster's, newest first, or undefined if they are not known. */
export function retentionWarnings(
  name: string,
  before: TargetSettings,
  { keep, appendOnly }: TargetSettings,
  known?: { readonly snapshots: readonly { at: number; sizeBytes: number }[]; readonly now: number },
): string[] {
  const isLower = Object.entries(keep).some(([tier, count]) => count < before.keep[tier as keyof Keep]);
  if (appendOnly || !(isLower || before.appendOnly)) return [];
  const remedy = 'to prevent that, give a higher --keep, or --append-only';
  if (known === undefined)
    return [`the next run deletes the snapshots at ${name} that this keep leaves out; ${remedy}`];
  const { snapshots, now } = known;
  const kept = retainedSnapshots(snapshots, keep);
  const lost = snapshots.filter((one) => !kept.includes(one));
  if (lost.length === 0) return [];
  return [
    `the next run deletes ${describeBackups(summarize(lost), now, 'snapshot')} of the ${snapshots.length} at ${name}; ${remedy}`,
  ];
}
