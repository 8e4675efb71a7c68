import { Type } from 'typebox';
import type { LeaderController } from '#core/peer/controllers.ts';
import type { FeatureCore } from '#core/peer/feature.ts';
import { ADOPTION_VERSION as since, Attempt, adoptions } from '#core/state/adoptions.ts';
import { taskDesire } from '#core/state/apply-tasks.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK } from '#core/state/results.ts';
import type { ClusterState, Operation } from '#core/state/types.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { Closed } from '#model/record-schemas.ts';
import { StackName, stackTasks } from '#features/applications/compose/model.ts';
import { EARLY_CLIENTS_VERSION, whyClientsMayHaveWritten } from './core/early-clients.ts';
import { ejectStack, undoEjection } from './core/ejection.ts';

export const Outcome = Type.Enum(['cancelled', 'failed', 'adopted'], {
  description: 'cancelled applies only before the stack has started, and the others only afterwards',
});

/** Ends an attempt. The command has no effect in the wrong phase, so the proposer must read the record afterwards. */
export const endAdoption = defineCommand({
  name: 'adoption.end',
  schema: Closed({ stack: StackName, attempt: Attempt, outcome: Outcome }),
  apply: (change, { stack, attempt, outcome }) => {
    const { state, by, at } = change;
    const before = adoptions.get(state, stack);
    if (before?.attempt !== attempt || before.phase !== (outcome === 'cancelled' ? 'copying' : 'starting')) return OK;
    adoptions.put(
      change,
      stack,
      outcome === 'cancelled' ? { ...before, attempt: '' } : { ...before, phase: outcome, at },
    );
    if (outcome === 'cancelled') return OK;
    for (const { id: taskId } of stackTasks(state, stack)) {
      // Every machine opens the ports of changed tasks.
      change.tasks.add(taskId);
      if (outcome === 'failed')
        taskDesire(
          change,
          { type: 'task.desire', by, at, taskId, desired: 'stopped', restart: false },
          'its adoption failed',
        );
    }
    const text = outcome === 'adopted' ? 'was adopted from Docker' : 'did not become healthy, and goes back to Docker';
    addEvent(change, outcome === 'adopted' ? 'stack.adopted' : 'stack.not-adopted', stack, `stack ${stack} ${text}`);
    return OK;
  },
});

const underWay = (state: ClusterState) =>
  [...adoptions.all(state)].filter(
    ([, { phase, attempt }]) => phase === 'starting' || (phase === 'copying' && attempt),
  );

const outcomeOfCancel = (state: ClusterState, stack: string): 'adopted' | 'failed' =>
  logHasReached(state, EARLY_CLIENTS_VERSION) && whyClientsMayHaveWritten(state, stack) ? 'adopted' : 'failed';

const operations = (state: ClusterState): Operation[] =>
  underWay(state).map(([stack, { phase, attempt, node }]) => ({
    ...{ id: `adopt:${stack}`, kind: 'adopt', what: `adoption of stack ${stack}`, stack, driver: node },
    ...{ hasBegun: true, isCritical: true, isClosed: true },
    phase: phase === 'copying' ? 'copying its data' : 'starting its services',
    ifCancelled: 'the project stays with Docker, or goes back to it unless clients may have written in the cluster',
    cancel: (change) =>
      endAdoption.apply(change, {
        stack,
        attempt,
        outcome: phase === 'copying' ? 'cancelled' : outcomeOfCancel(change.state, stack),
      }),
  }));

/** Ends the adoptions of lost machines. A stack that has started cannot return to Docker, so it counts as adopted. */
const lostMachineController: LeaderController = {
  name: 'adoptions',
  isActive: (state) => underWay(state).length > 0,
  create: () => (ctx) => ({
    commands: underWay(ctx.state)
      .filter(([, { node }]) => ctx.condition(node).kind === 'lost')
      .map(([stack, { attempt, phase }]) => {
        const outcome = phase === 'copying' ? 'cancelled' : 'adopted';
        return endAdoption.create({ by: ctx.self, at: ctx.wall }, { stack, attempt, outcome });
      }),
  }),
};

export const adoptCore: FeatureCore = {
  commands: [endAdoption, ejectStack, undoEjection],
  afterApply: { since, run: () => {}, operations: { kind: 'adopt', list: operations } },
  controllers: [lostMachineController],
};
