import type { LeaderController } from '#core/peer/controllers.ts';
import type { FeatureCore } from '#core/peer/feature.ts';
import type { Command } from '#model/commands.ts';
import type { MonoMs } from '#model/ids.ts';
import { architectureCommands } from './core/architecture-commands.ts';
import { instanceCommands } from './core/instance-commands.ts';
import { instanceStep } from './core/instance-controller.ts';
import { taskSpecsOf } from './core/lifecycle.ts';
import { checkTask, controlStrategy, defineStrategy, portOwner } from './core/strategy-commands.ts';
import { advanceStrategy } from './core/switch-commands.ts';
import { createTimers } from './core/timers.ts';
import { nextStep } from './core/watcher.ts';
import {
  architectures,
  configurations,
  dataSets,
  hasTasks,
  instances,
  seedsOf,
  sorted,
  strategies,
} from './model/records.ts';

export { instances };
export { passingReports, strategyOutcomes } from './core/outcomes.ts';
export { hasStableNames, relays, type StableName, stableNames, type Target } from './core/stable-names.ts';

const controller: LeaderController = {
  name: 'strategies',
  isActive: (state) =>
    instances.all(state).size > 0 &&
    ([...instances.all(state).values()].some(hasTasks) ||
      [...strategies.all(state).values()].some((strategy) => strategy.state !== 'defined')),
  create: () => {
    let started = new Map<string, MonoMs>();
    const lastTried = new Map<string, Map<string, number>>();
    return (ctx, now) => {
      const timers = createTimers(started, now);
      const meta = { by: ctx.self, at: ctx.wall };
      const commands: Command[] = [];
      for (const name of lastTried.keys()) if (strategies.get(ctx.state, name) === undefined) lastTried.delete(name);
      for (const strategy of sorted(strategies.all(ctx.state))) {
        const { name, revision, active } = strategy;
        const tried = lastTried.get(name) ?? new Map<string, number>();
        lastTried.set(name, tried);
        const step = nextStep(ctx, strategy, timers.of(`strategy ${name} ${active}`), tried, now);
        if (step !== undefined) commands.push(advanceStrategy.create(meta, { name, revision, step }));
      }
      for (const instance of sorted(instances.all(ctx.state)).filter(hasTasks))
        commands.push(...instanceStep(ctx, instance, timers.of(`${instance.name} ${instance.deployment}`), meta));
      // A silent machine becomes lost by the passing of time alone.
      for (const node of ctx.state.peers.keys()) {
        const condition = ctx.condition(node);
        if (condition.kind === 'unsure' && condition.until !== undefined) timers.of('').wakeIn(condition.until - now);
        if (condition.kind !== 'ok' && condition.trialUntil) timers.of('').wakeIn(condition.trialUntil - now);
      }
      started = timers.started;
      const wakeAt = timers.wakeAt();
      return { commands, ...(wakeAt !== undefined && { wakeAt }) };
    };
  },
};

export const strategiesCore: FeatureCore = {
  records: [architectures, dataSets, configurations, instances, strategies],
  commands: [...architectureCommands, ...instanceCommands, defineStrategy, controlStrategy, advanceStrategy],
  afterApply: {
    since: 8,
    run: () => {},
    checkTask: (state, _id, spec) => checkTask(state, spec),
    portOwner,
    secretUsers: (state) =>
      Array.from(configurations.all(state), ([name, one]) => ({ name: `instance ${name}`, specs: taskSpecsOf(one) })),
    seedsInUse: (state) => [
      ...[...architectures.all(state).values()].flatMap(({ seeds = [] }) => seeds),
      ...[...configurations.all(state).values()].flatMap(seedsOf),
    ],
  },
  controllers: [controller],
};
