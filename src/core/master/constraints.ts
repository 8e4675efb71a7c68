import { matchesConstraint, parseConstraint } from '#model/constraint.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskAt } from '#model/task-update.ts';
import type { Candidate } from '../scheduling/types.ts';
import type { TaskSlot } from '../state/types.ts';
import { keepsEveryWrite } from '../state/unsaved-data.ts';
import { withCompanions } from './groups.ts';
import type { Pass } from './master-state.ts';

export const meetsConstraints = ({ constraints }: TaskSpec, candidate: Candidate): boolean =>
  constraints.map(parseConstraint).every((one) => one.ok && matchesConstraint(one.constraint, candidate));

function wasUpdatedSincePlacement({ decisions }: TaskRecord, slot: number): boolean {
  const last = decisions.findLast((one) => one.what === 'updated' || (one.what === 'assigned' && one.slot === slot));
  return last?.what === 'updated';
}

/**
 * Whether an update has left the slot, or a member of its group, on a machine that its constraints rule out. A change of the machine's
 * labels alone moves nothing. Nor does a task move that would leave volumes without backups behind.
 */
export function isMisplaced({ master, ctx }: Pass, { task, slot }: TaskSlot, node: NodeId): boolean {
  const updated = withCompanions(ctx.state, task).filter(
    (one) => one.spec.constraints.length > 0 && wasUpdatedSincePlacement(one, slot.slot),
  );
  if (updated.length === 0 || task.spec.mode === 'global') return false;
  if (task.spec.backup === undefined && keepsEveryWrite(ctx.state, task, slot.slot)) return false;
  const candidate = master.fleet.candidate(ctx, node);
  // A rolling update keeps some slots at an earlier version.
  return candidate !== undefined && updated.some((one) => !meetsConstraints(taskAt(one, slot.slot).spec, candidate));
}
