import { fleetOf } from '#core/master/place-on-cluster.ts';
import { runningOn } from '#core/master/what-if.ts';
import type { ControllerContext, LeaderController } from '#core/peer/controllers.ts';
import { roomLeftOn } from '#core/scheduling/room.ts';
import { peerName } from '#core/state/peer-name.ts';
import { needOfTasks } from '#model/needs.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { type TestStack, testStacks } from '../model.ts';
import { endTestStack } from './commands.ts';

// The scheduler ignores the reservations of a test stack, and may give its room to any other task. It then ends.

/** Returns the task that was assigned to the machine after the test stack began, if there is too little memory for both. */
function crowdedOutBy(ctx: ControllerContext, { name, node }: TestStack, all: readonly TestStack[]) {
  const { state } = ctx;
  const began = stackTasks(state, name)[0]?.acceptedIndex ?? Infinity;
  const newcomer = runningOn(state, node).find(({ task }) =>
    task.decisions.some((one) => one.what === 'assigned' && one.node === node && one.index > began),
  );
  const machine = newcomer && fleetOf(state).candidate(ctx, node);
  if (machine === undefined) return undefined;
  const tasks = all.flatMap((testStack) => (testStack.node === node ? stackTasks(state, testStack.name) : []));
  return needOfTasks(tasks).memoryBytes > roomLeftOn(machine).memoryBytes ? newcomer?.task : undefined;
}

/** Ends one test stack at a time, the oldest first, since that may leave enough room for the others. */
export const yieldController: LeaderController = {
  name: 'stack-copy-yield',
  isActive: (state) => testStacks.all(state).size > 0,
  create: () => (ctx) => {
    const all = [...testStacks.all(ctx.state).values()].sort((a, b) => a.createdAt - b.createdAt);
    for (const testStack of all) {
      const task = crowdedOutBy(ctx, testStack, all);
      if (task === undefined) continue;
      const reason = `${task.spec.name} needs the memory of ${peerName(ctx.state, testStack.node)}`;
      return { commands: [endTestStack.create({ by: ctx.self, at: ctx.wall }, { name: testStack.name, reason })] };
    }
    return {};
  },
};
