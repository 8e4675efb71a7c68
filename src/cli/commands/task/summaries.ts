import { summarizeReplication, worstReplication } from '#features/data/replication/text.ts';
import { dataRiskOf } from '#features/monitoring/status/text.ts';
import { hasLostWrites } from '#services/api/lost-writes-text.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { age } from '#terminal/output.ts';

export function summarizeData(task: TaskView): string {
  const risk = dataRiskOf(task);
  if (hasLostWrites(task.data?.lostWrites)) return risk ? `LOST WRITES, ${risk.label}` : 'LOST WRITES';
  if (risk !== undefined) return risk.label;
  if (task.noDataYet) return 'none yet';
  const worst = worstReplication(task);
  const backup = task.data && `backup ${age(task.data.recoveryPointAt).replace(/ (\w)\w+ ago/, '$1 ago')}`;
  return [worst ? summarizeReplication(worst) : backup, task.shares && 'shared'].filter(Boolean).join(', ') || '-';
}
