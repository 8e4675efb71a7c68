import { placeElsewhere } from '../../core/master/what-if.ts';
import { replicationHealth } from '../../core/state/replication-health.ts';
import { TaskOrgError } from '../../model/errors.ts';
import type { NodeId } from '../../model/ids.ts';
import type { SlotRecord, TaskRecord } from '../../model/records.ts';
import type { ApiContext } from './context.ts';
import { askPrimaries, replicationSources } from './replication-view.ts';
import { whatIfView } from './task-data.ts';
import { named, nodeName } from './views.ts';

/**
 * The target of the move of a slot with an active volume; null if the master may choose among the in-sync copies. Any other target
 * gets a full copy first, so one that could not run the task afterwards is refused here.
 */
export async function replicatedMoveTarget(
  ctx: Pick<ApiContext, 'driver' | 'volumes'>,
  task: TaskRecord,
  slot: SlotRecord,
  inSync: readonly NodeId[],
  to: NodeId | null,
): Promise<NodeId | null> {
  const { peer } = ctx.driver;
  const { name } = task.spec;
  const place = (on: NodeId | undefined) => placeElsewhere(whatIfView(ctx.driver), task, slot, on);
  if (to === null ? inSync.some((node) => place(node).ok) : inSync.includes(to)) return to;

  const health = replicationHealth(replicationSources(peer, await askPrimaries(ctx)), task, slot.slot);
  const placement = place(to ?? health?.catchingUp.find(({ node }) => place(node).ok)?.node);
  if (placement.ok) return placement.node;
  const reasons = placement.rejections.map(({ reason }) => reason).join('; ');
  const cause = reasons || (to === null ? 'no other machine is available' : `${nodeName(peer, to)} is not available`);
  throw new TaskOrgError('refused', `${name} keeps running where it is: ${named(peer, cause)}`, {
    hint: `task-org node ls lists the machines; name another with task-org migrate ${name} --to NODE`,
  });
}
