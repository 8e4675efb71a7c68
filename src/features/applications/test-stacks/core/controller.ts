import type { ControllerContext, LeaderController } from '#core/peer/controllers.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { Command } from '#model/commands.ts';
import { monoMs, type NodeId } from '#model/ids.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { cronController } from '#features/compute/jobs/core.ts';
import { checkSchedules, type TestStack, testStacks } from '../model.ts';
import { fireCheck } from './checks.ts';
import { endTestStack } from './commands.ts';

const TICK_MS = 1000;

/** A failover needs the room of all test stacks, so the failure of any machine ends them. */
function whyEnded(ctx: ControllerContext, testStack: TestStack, absent: readonly NodeId[]): string | undefined {
  const { state, consensus } = ctx;
  const machine = state.peers.get(testStack.node);
  const lost = [...state.peers.values()].find(
    ({ nodeId, witness }) => !witness && !absent.includes(nodeId) && ctx.condition(nodeId).kind === 'lost',
  );
  if (lost !== undefined) return `${lost.name} is down`;
  if (machine?.availability !== 'active' || machine.maintenance !== undefined)
    return `${peerName(state, testStack.node)} is being drained or stopped`;
  if (testStack.purpose !== 'look' && testStack.term !== consensus.term) return 'the master has changed';
  return stackTasks(state, testStack.name).length === 0 ? 'its tasks were removed' : undefined;
}

const endsTestStacks: LeaderController = {
  name: 'stack-copies',
  isActive: (state) => testStacks.all(state).size > 0,
  create: () => {
    let watched = new Map<string, { readonly deadline: number; readonly absent: readonly NodeId[] }>();
    return (ctx, now) => {
      const before = watched;
      watched = new Map();
      const commands: Command[] = [];
      for (const [name, testStack] of testStacks.all(ctx.state)) {
        // The wall clock counts only for a test stack that began under another master, since two machines' clocks may differ.
        const lifetimeMs = testStack.expiresAt - testStack.createdAt;
        const leftMs =
          testStack.term === ctx.consensus.term ? lifetimeMs : Math.min(lifetimeMs, testStack.expiresAt - ctx.wall);
        const { deadline, absent } = before.get(name) ?? { deadline: now + leftMs, absent: testStack.absent };
        watched.set(name, { deadline, absent: absent.filter((id) => ctx.condition(id).kind !== 'ok') });
        const reason = now >= deadline ? 'its time is over' : whyEnded(ctx, testStack, absent);
        if (reason !== undefined) commands.push(endTestStack.create({ by: ctx.self, at: ctx.wall }, { name, reason }));
      }
      return { commands, wakeAt: monoMs(now + TICK_MS) };
    };
  },
};

export const CONTROLLERS: readonly LeaderController[] = [
  endsTestStacks,
  cronController('stack-check-schedules', checkSchedules, (meta, stack, firing) =>
    fireCheck.create(meta, { stack, ...firing }),
  ),
];
