import { availableParallelism } from 'node:os';
import { standbyCheckMs, standbyRestMs } from '#core/backup/recovery-estimate.ts';
import { type DataSetId, newestBackup } from '#model/backups.ts';
import { STANDBY_FACTS, type StandbyFact } from '#model/facts.ts';
import { LIGHT_BYTES } from './background-gate.ts';
import type { BackupContext } from './context.ts';
import type { Refresh } from './reuse-checks.ts';

// What this machine tells the others about its standbys, for placement and for the estimates of `ps` and `what-if`.

/** A standby whose backup has grown by more than this factor counts as missing. */
const NEW_FACTOR = 1.5;
/** Progress is published in such steps, because every change goes to all machines. Less than one says little about the pace. */
const STEP_PERCENT = 10;

export const isCloseTo = (refreshed: Refresh | undefined, sizeBytes: number): refreshed is Refresh =>
  refreshed !== undefined && sizeBytes <= NEW_FACTOR * refreshed.sizeBytes;

/** Undefined without a standby. `ms` is the time to make it usable. */
function statusOf({ peer, reuse, clock }: BackupContext, set: DataSetId) {
  const backup = newestBackup(peer.state().dataSets.get(set));
  if (backup === undefined) return undefined;
  const { sizeBytes } = backup;
  const cores = availableParallelism();
  const checkMs = standbyCheckMs(backup, reuse.scrubs.get(set), cores);
  const refreshed = reuse.candidates.get(set)?.refreshed;
  const building = reuse.building.get(set);
  if (building === undefined)
    return isCloseTo(refreshed, sizeBytes) ? { sizeBytes, percent: 100, ms: refreshed.ms + checkMs } : undefined;
  const done = building.progress();
  const percent = STEP_PERCENT * Math.floor((100 * done) / STEP_PERCENT);
  if (percent === 0) return undefined;
  // The whole check, because the part that is written may have all the small files, or the rest may be reused.
  return { sizeBytes, percent, ms: standbyRestMs(done, clock.mono() - building.since, cores) + checkMs };
}

/** For each data set that this machine could take over: the time to make its standby usable, or null without one. */
export const standbyTimes = (ctx: BackupContext): { set: DataSetId; ms: number | null }[] =>
  [...ctx.reuse.candidates.keys()].map((set) => {
    const status = statusOf(ctx, set);
    return { set, ms: status === undefined ? null : Math.round(status.ms) };
  });

/** Omits light data, whose restore is too short to outweigh a machine's load. */
export function standbyFacts(ctx: BackupContext): StandbyFact[] {
  const facts = [...ctx.reuse.candidates.keys()].flatMap((set) => {
    const status = statusOf(ctx, set);
    return status !== undefined && status.sizeBytes >= LIGHT_BYTES ? [{ set, percent: status.percent }] : [];
  });
  return facts.slice(0, STANDBY_FACTS.max);
}
