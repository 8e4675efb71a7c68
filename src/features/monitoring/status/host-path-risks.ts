import { describeRecoveryOf } from '#services/api/host-path-text.ts';
import type { HostPathView } from '#services/api/schemas-data.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { DataRisk } from './data-risk.ts';

/** The risks of the host paths that a task writes. `machines`: as for `dataRiskOf`. */
export const hostPathRisks = (task: TaskView, machines: number): DataRisk[] =>
  (task.hostPathBackups ?? []).flatMap((one) => (one.isOff ? [] : (riskOf(task.name, one, machines) ?? [])));

function riskOf(name: string, view: HostPathView, machines: number): DataRisk | undefined {
  const { path, node, set, isAway, data } = view;
  const risk = (label: string, problem: string, next: string, isSafe = false): DataRisk => ({
    label,
    problem: `${path} on ${node} ${problem}`,
    next,
    isSafe,
  });
  const list = `task-org backup ls ${set}`;
  const hasBackup = data.recoveryPointAt !== null;
  if (isAway)
    return hasBackup && data.copies > 0
      ? risk('PATH AWAY', 'is out of reach, and other machines have its backup', describeRecoveryOf(name, view), true)
      : risk('PATH AWAY', 'is out of reach, and no other machine has a backup', `bring ${node} back`);
  if (data.error) {
    const next = `see task-org why ${name} and task-org df; to go without its backups: task-org backup policy ${name} off`;
    return risk('PATH NOT BACKED UP', `${hasBackup ? 'gets no new' : 'is in no'} backup: ${data.error}`, next);
  }
  if (!hasBackup) {
    const { doneBytes = 0, totalBytes = 0 } = data.progress ?? {};
    const percent =
      totalBytes > 0 ? `; the first is at ${Math.min(99, Math.floor((100 * doneBytes) / totalBytes))}%` : '';
    return risk('NO BACKUP YET', `is in no backup yet${percent}`, `task-org volume ls`);
  }
  if (data.verifiedError)
    return risk('CHECK FAILED', `has a backup that failed a check: ${data.verifiedError}`, `task-org verify ${set}`);
  if (data.overdue) return risk('BACKUP OVERDUE', 'has no recent backup', `task-org backup now ${set}`);
  const [held] = data.held ?? [];
  if (held !== undefined)
    return risk(
      'BACKUP HELD',
      `has a held backup: ${held.reason}`,
      `${list}; if you meant that: task-org backup release ${set}`,
    );
  if (data.copies === 0 && machines > 1)
    return {
      ...risk('ONE MACHINE', 'has no backup on another machine', `task-org df; ${list}`),
      missingCopies: data.copiesWanted,
    };
  return undefined;
}
