import type { ApplyResult } from '#model/commands.ts';
import { INCIDENTS_PER_TASK, type IncidentKind, isIncidentKind } from '#model/incidents.ts';
import { addEvent, decided, putTask } from './change.ts';
import type { Change, CommandOf } from './types.ts';
import { peerName } from './peer-name.ts';
import { slotLabel } from './preemption.ts';
import { OK, refused } from './results.ts';

const VERBS: Readonly<Record<IncidentKind, string>> = {
  killed: 'was killed',
  frozen: 'was frozen',
  thawed: 'was thawed',
  restarting: 'is restarted',
  'check-failed': 'failed a health check',
  'start-failed': 'did not start',
  'backup-failed': 'is not finished, because its results could not be saved',
  rebooted: 'was interrupted',
  'peer-restarted': 'was interrupted',
  'hook-failed': 'has a failed hook',
};

/** Records an incident in the task's history and as an event. Accepts old generations: reports can arrive late. */
export function slotIncident(change: Change, command: CommandOf<'slot.incident'>): ApplyResult {
  const { taskId, slot, generation, kind, count } = command;
  const task = change.state.tasks.get(taskId);
  if (task === undefined) return refused('not_found', `no task ${taskId}`);
  const incidents = task.decisions.filter((d) => isIncidentKind(d.what));
  if (incidents.some((d) => d.by === change.by && d.at === change.at && d.slot === slot && d.what === kind))
    return refused('stale', 'the incident is already recorded');

  const evicted = incidents.at(-INCIDENTS_PER_TASK);
  const trimmed = { ...task, decisions: task.decisions.filter((d) => d !== evicted) };
  const reason = count > 1 ? `${command.reason} (${count} times since the last report)` : command.reason;
  const decision = { slot, what: kind, generation, node: change.by, reason, evidence: [] };
  putTask(change, task, decided(change, trimmed, decision));

  const subject = slotLabel(task, slot);
  const machine = peerName(change.state, change.by);
  addEvent(change, `slot.${kind}`, subject, `${subject} ${VERBS[kind]} on ${machine}: ${reason}`);
  return OK;
}
