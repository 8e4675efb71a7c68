import type { ClusterState } from '#core/state/types.ts';
import type { ViewHook } from '#services/api/feature-views.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { coverageOf } from '../core/coverage.ts';
import { offsiteProblems } from '../core/problems.ts';
import { staleAfterMs } from '../core/schedule.ts';
import { isStale } from '../core/status.ts';
import { attemptOf, type Target, targets } from '../model.ts';

type Reading = readonly [name: string, help: string, read: (target: Target, wall: number) => number];

/** 0 for never, so that `time() - METRIC` also catches a target that has never succeeded. */
const seconds = (ms = 0): number => ms / 1000;

const READINGS: readonly Reading[] = [
  ['data_timestamp_seconds', "time of the newest snapshot's data", (t) => seconds(t.snapshot?.dataAt)],
  ['last_success_timestamp_seconds', 'time of the newest snapshot', (t) => seconds(t.snapshot?.at)],
  ['last_check_timestamp_seconds', 'when data was last read back', (t) => seconds(t.check?.at)],
  ['stale_after_seconds', 'age at which it is stale', (t) => seconds(staleAfterMs(t))],
  ['stale', '1 while it has no recent snapshot', (t, wall) => Number(isStale(t, wall))],
  ['damaged', '1 if the last check found damage', (t) => Number(Boolean(t.check?.problems.length))],
  ['incomplete', '1 if the newest snapshot lacks something', (t) => Number(Boolean(t.snapshot?.problems.length))],
  ['running', '1 during a backup, check or prune', (t) => Number(attemptOf(t) !== undefined)],
  ['backup_failures', 'failed backups in a row', (t) => t.backup.failures],
  ['check_failures', 'checks in a row that could not be made', (t) => t.verify.failures],
  ['snapshot_size_bytes', "restored size of the newest snapshot's volumes", (t) => t.snapshot?.sizeBytes ?? 0],
  ['snapshot_sent_bytes', 'uploaded for the newest snapshot', (t) => t.snapshot?.sentBytes ?? 0],
];

async function metricsOf(state: ClusterState, wall: number): Promise<string> {
  const all = targets.all(state);
  if (all.size === 0) return '';
  const { Gauge, Registry } = (await import('prom-client')).default;
  // A new registry for each scrape, so that a removed target leaves no series behind.
  const registry = new Registry();
  for (const [name, help, read] of READINGS) {
    const gauge = new Gauge({ name: `taskorg_offsite_${name}`, help, labelNames: ['target'], registers: [registry] });
    for (const target of all.values()) gauge.set({ target: target.name }, read(target, wall));
  }
  return await registry.metrics();
}

export const offsiteViews = (state: () => ClusterState, wall: () => number): ViewHook => ({
  taskFields: () => {
    if (targets.all(state()).size === 0) return undefined;
    const { ofTask } = coverageOf(state(), wall());
    return (task) => (isInTestStack(task.spec) ? {} : { offsite: ofTask(task) });
  },
  problemFields: () => {
    const problems = offsiteProblems(state(), wall());
    return problems.length > 0 ? { offsiteProblems: problems } : {};
  },
  metrics: () => metricsOf(state(), wall()),
});
