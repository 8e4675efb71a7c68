import type { LeaderController } from '#core/peer/controllers.ts';
import { slotMove } from '#core/state/apply-slots.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { peerName } from '#core/state/peer-name.ts';
import { refused } from '#core/state/results.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { monoMs } from '#model/ids.ts';
import { Closed, NodeIdSchema } from '#model/record-schemas.ts';
import { ADDRESS_TASK, CLUSTER_ADDRESS_VERSION } from '../model.ts';
import { isHealthy, observeAddressHolder, RECHECK_MS, watchProxies } from './proxy-health.ts';

// Keeps the cluster's floating address on a machine that can serve its clients. Its task's lease keeps it from being on two.

/** A machine may be unable to take it, for example on another LAN. The next one is then tried. */
const TRY_MS = 5000;

export function holderOf(state: ClusterState) {
  const task = taskNamed(state, ADDRESS_TASK);
  const slotState = task?.spec.managed ? task.slots[0]?.state : undefined;
  return task && slotState?.kind === 'assigned' ? { ...slotState, taskId: task.id } : undefined;
}

export const moveAddress = defineCommand({
  name: 'domain.move-address',
  leaderOnly: true,
  schema: Closed({ to: NodeIdSchema }),
  apply: (change, { to }) => {
    const { state, by, at } = change;
    const holder = holderOf(state);
    if (holder === undefined) return refused('stale', 'no machine holds the address');
    const result = slotMove(change, { type: 'slot.move', by, at, taskId: holder.taskId, slot: 0, to });
    const name = peerName(state, holder.node);
    const message = logHasReached(state, CLUSTER_ADDRESS_VERSION)
      ? `the cluster's address leaves ${name}, whose proxy or service network is not healthy`
      : `the address of the domains leaves ${name}, whose proxy is not healthy`;
    if (result.ok && holder.move === undefined) addEvent(change, 'domain.address-moved', ADDRESS_TASK, message);
    return result;
  },
});

export const addressController: LeaderController = {
  name: 'domain-address',
  isActive: (state) => state.taskNames.has(ADDRESS_TASK),
  create: () => {
    const watch = watchProxies(observeAddressHolder);
    let tries = 0;
    let retryAt = 0;
    return (ctx, now) => {
      const [health, holder] = [watch(ctx, now), holderOf(ctx.state)];
      const idle = { wakeAt: monoMs(now + RECHECK_MS) };
      // The master itself replaces a lost machine, on whichever other fits.
      if (holder === undefined || health.get(holder.node) !== 'down' || !ctx.isAlive(holder.node)) return idle;
      const healthy = [...health.keys()].filter((id) => isHealthy(health.get(id)));
      const to = healthy[tries % healthy.length];
      if (to === undefined || (holder.move !== undefined && now < retryAt)) return idle;
      tries++;
      retryAt = now + TRY_MS;
      return { commands: [moveAddress.create({ by: ctx.self, at: ctx.wall }, { to })] };
    };
  },
};
