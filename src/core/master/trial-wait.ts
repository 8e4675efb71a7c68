import type { NodeId } from '#model/ids.ts';
import { dataLocation } from '../state/data-location.ts';
import { tasksMovedBy } from '../state/folder-sets.ts';
import { groupOwner, membersOf } from '../state/groups.ts';
import type { TaskSlot } from '../state/types.ts';
import type { ClusterView } from './cluster-view.ts';
import type { Condition } from './fleet.ts';
import type { FailoverWait } from './types.ts';

// A machine that goes silent while it tries a new release may be dead, or may be about to roll back. It counts as lost
// like any other, except for the slots that would lose data by moving. Those wait until the trial must be over.

type View = Pick<ClusterView, 'state' | 'condition'>;

/** A group moves as a whole, so the data of each of its tasks counts. */
function losesDataByLeaving({ state, condition }: View, { task, slot }: TaskSlot, node: NodeId): boolean {
  const owner = groupOwner(state, task.spec) ?? task;
  return [owner, ...membersOf(state, owner.spec.name), ...tasksMovedBy(state, owner)].some((one) => {
    const data = dataLocation(state, one, one === task ? slot : undefined);
    if (data.kind !== 'replicated') return data.kind === 'backup' || data.leftBehind.length > 0;
    return !data.intact.some((other) => other !== node && condition(other).kind !== 'lost');
  });
}

/** The condition of `node` for a slot that runs there or ran there last. */
export function conditionFor(view: View, slot: TaskSlot, node: NodeId): Condition {
  const condition = view.condition(node);
  if (condition.kind === 'ok' || condition.trialUntil === undefined) return condition;
  return losesDataByLeaving(view, slot, node)
    ? { kind: 'unsure', until: condition.trialUntil, awaits: 'upgrade' }
    : condition;
}

/** The deadline comes first, because listings truncate. */
export function describeFailoverWait({ kind, until }: FailoverWait, machine: string): string {
  const what = kind === 'restart' ? 'restarts its peer' : 'tries a new release; a failover would lose data';
  return `waits until ${new Date(until).toISOString().slice(11, 19)} UTC for ${machine}, which ${what}`;
}
