import type { ControllerContext, LeaderController } from '#core/peer/controllers.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { Command } from '#model/commands.ts';
import { monoMs } from '#model/ids.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { cronController } from '#features/compute/jobs/core.ts';
import { checkSchedules, type StackCopy, stackCopies } from '../model.ts';
import { fireCheck } from './checks.ts';
import { endCopy } from './commands.ts';

/** A failover needs the room of all copies, so the failure of any machine ends them. */
function whyEnded(ctx: ControllerContext, copy: StackCopy): string | undefined {
  const { state, consensus } = ctx;
  const machine = state.peers.get(copy.node);
  const lost = [...state.peers.values()].find(
    ({ nodeId, witness }) => !witness && !copy.absent.includes(nodeId) && ctx.condition(nodeId).kind === 'lost',
  );
  if (lost !== undefined) return `${lost.name} is down`;
  if (machine?.availability !== 'active' || machine.maintenance !== undefined)
    return `${peerName(state, copy.node)} is being drained or stopped`;
  if (copy.purpose !== 'look' && copy.term !== consensus.term) return 'the master has changed';
  const tasks = stackTasks(state, copy.name);
  if (tasks.length === 0) return 'its tasks were removed';
  const hasYielded = tasks.some(({ slots }) => slots.some(({ state }) => state.kind === 'closed' && state.evicted));
  return hasYielded ? 'a real task needs its room' : undefined;
}

const endsCopies: LeaderController = {
  name: 'stack-copies',
  isActive: (state) => stackCopies.all(state).size > 0,
  create: () => {
    let deadlines = new Map<string, number>();
    return (ctx, now) => {
      const before = deadlines;
      deadlines = new Map();
      const commands: Command[] = [];
      for (const [name, copy] of stackCopies.all(ctx.state)) {
        // The wall clock counts only for a copy that began under another master, since two machines' clocks may differ.
        const lifetimeMs = copy.expiresAt - copy.createdAt;
        const leftMs = copy.term === ctx.consensus.term ? lifetimeMs : Math.min(lifetimeMs, copy.expiresAt - ctx.wall);
        const deadline = before.get(name) ?? now + leftMs;
        deadlines.set(name, deadline);
        const reason = now >= deadline ? 'its time is over' : whyEnded(ctx, copy);
        if (reason !== undefined) commands.push(endCopy.create({ by: ctx.self, at: ctx.wall }, { name, reason }));
      }
      return { commands, wakeAt: monoMs(Math.min(now + 1000, ...deadlines.values())) };
    };
  },
};

export const CONTROLLERS: readonly LeaderController[] = [
  endsCopies,
  cronController('stack-check-schedules', checkSchedules, (meta, stack, firing) =>
    fireCheck.create(meta, { stack, ...firing }),
  ),
];
