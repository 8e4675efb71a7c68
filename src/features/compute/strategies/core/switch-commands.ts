import { type Static, Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import type { Change } from '#core/state/types.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { peerName } from '#core/state/peer-name.ts';
import { OK, refused } from '#core/state/results.ts';
import type { ApplyResult } from '#model/commands.ts';
import { Closed, Whole } from '#model/record-schemas.ts';
import { InstanceName, Name } from '../model/documents.ts';
import { clip, STRATEGY_LIMITS as LIMITS } from '../model/limits.ts';
import {
  Evidence,
  type HistoryEntry,
  isUp,
  membersOf,
  OneOf,
  Phase,
  type Strategy,
  strategies,
  WatcherEvent,
} from '../model/records.ts';
import { describeEntry } from '../model.ts';
import { Storage } from './instance-commands.ts';
import { startPhase, undeploy } from './lifecycle.ts';
import { instanceOf } from './mapping.ts';
import { updateStrategy } from './strategy-commands.ts';

// The watcher's steps. After each, every deployed alternative is the active one or the successor; README.md has the argument.

const Step = Type.Union([
  /** Starts a phase of an auxiliary, the active instance or the successor. */
  Closed({ action: Type.Literal('run'), instance: InstanceName, phase: Phase, storage: Storage }),
  /** Raises the event and names the successor. */
  Closed({
    action: Type.Literal('begin'),
    event: WatcherEvent,
    to: InstanceName,
    stopFirst: Type.Boolean(),
    evidence: Evidence,
  }),
  /** `promote` moves the stable name. `abandon` drops a successor that failed, and `cancel` one that is no longer needed. */
  Closed({ action: OneOf('promote', 'abandon', 'cancel', 'hold', 'recover'), evidence: Evidence }),
  Closed({ action: OneOf('stop-auxiliaries', 'stopped') }),
]);
export type Step = Static<typeof Step>;

/** Failures further apart than this are not counted together. */
export const failureMemoryMs = ({ watch }: Strategy): number => 2 * watch.backoffCapMs + watch.startTimeoutMs;

function withFailure({ at }: Change, strategy: Strategy, instance: string): Strategy['failures'] {
  const last = strategy.failures[instance];
  const count = last !== undefined && at - last.at < failureMemoryMs(strategy) ? last.count + 1 : 1;
  return { ...strategy.failures, [instance]: { count, at: Math.round(at) } };
}

function record(change: Change, strategy: Strategy, outcome: HistoryEntry['outcome'], lines: readonly string[]) {
  const { switching, active, name } = strategy;
  const at = Math.round(change.at);
  const entry: HistoryEntry = {
    at,
    by: peerName(change.state, change.by),
    event: switching?.event ?? 'needs-replacement',
    outcome,
    from: switching ? switching.from : active,
    to: switching?.to ?? null,
    tookMs: Math.max(0, at - (switching?.at ?? at)),
    evidence: [...(switching?.evidence ?? []).slice(0, LIMITS.evidenceLines - lines.length), ...lines],
  };
  addEvent(change, `strategy.${outcome}`, name, `strategy ${name}: ${describeEntry(entry)}`);
  return [...strategy.history, entry].slice(-LIMITS.history);
}

function undeployIfUp(change: Change, name: string | null, drainMs = 0): void {
  if (name !== null && isUp(instanceOf(change.state, name))) undeploy(change, name, drainMs);
}

function begin(change: Change, strategy: Strategy, step: Extract<Step, { action: 'begin' }>): void {
  const { action: _, ...switching } = step;
  const { name, active } = strategy;
  const hasFailed = step.stopFirst && step.event === 'needs-replacement' && active !== null;
  if (step.stopFirst) undeployIfUp(change, active);
  updateStrategy(change, strategy, {
    switching: { ...switching, from: active, at: Math.round(change.at) },
    holding: false,
    ...(step.stopFirst && { active: null }),
    ...(hasFailed && { failures: withFailure(change, strategy, active) }),
  });
  const type = step.event === 'start' ? 'starting' : step.event;
  addEvent(change, `strategy.${type}`, name, `strategy ${name} deploys ${step.to}: ${step.evidence[0] ?? step.event}`);
}

function endSwitch(
  change: Change,
  strategy: Strategy,
  action: 'promote' | 'abandon' | 'cancel',
  evidence: string[],
): void {
  const { active, switching, watch } = strategy;
  if (switching === null) return;
  const isPromoted = action === 'promote';
  undeployIfUp(change, isPromoted ? active : switching.to, isPromoted ? watch.drainMs : 0);
  const failed = isPromoted ? switching.event === 'needs-replacement' && active : action === 'abandon' && switching.to;
  const outcome = isPromoted ? 'switched' : action === 'abandon' ? 'abandoned' : 'recovered';
  updateStrategy(change, strategy, {
    active: isPromoted ? switching.to : active,
    switching: null,
    history: record(change, strategy, outcome, evidence),
    ...(failed && { failures: withFailure(change, strategy, failed) }),
  });
}

function run(change: Change, strategy: Strategy, { instance, phase, storage }: Extract<Step, { action: 'run' }>) {
  const { active, switching, auxiliaries } = strategy;
  if (![active, switching?.to, ...auxiliaries.map((one) => one.instance)].includes(instance))
    return refused('stale', `${instance} is not wanted`);
  const result = startPhase(change, instance, phase, instanceOf(change.state, instance).data, storage);
  if (result.ok) updateStrategy(change, strategy, {});
  else if (instance === switching?.to) endSwitch(change, strategy, 'abandon', [clip(result.reason)]);
  return instance === switching?.to ? OK : result;
}

function applyStep(change: Change, strategy: Strategy, step: Step): ApplyResult {
  switch (step.action) {
    case 'run':
      return run(change, strategy, step);
    case 'begin':
      if (strategy.switching !== null || !membersOf(strategy).some(({ instance }) => instance === step.to))
        return refused('stale', 'the strategy has changed');
      begin(change, strategy, step);
      return OK;
    case 'promote':
    case 'abandon':
    case 'cancel':
      endSwitch(change, strategy, step.action, step.evidence);
      return OK;
    case 'hold':
    case 'recover': {
      const holding = step.action === 'hold';
      const history = record(change, strategy, holding ? 'kept' : 'recovered', step.evidence);
      updateStrategy(change, strategy, { holding, history });
      return OK;
    }
    case 'stop-auxiliaries':
      for (const { instance } of strategy.auxiliaries) undeployIfUp(change, instance);
      return OK;
    case 'stopped':
      updateStrategy(change, strategy, { state: 'defined' });
      addEvent(
        change,
        'strategy.stopped',
        strategy.name,
        `strategy ${strategy.name} has stopped; its volumes are kept`,
      );
      return OK;
  }
}

export const advanceStrategy = defineCommand({
  name: 'strategy.advance',
  leaderOnly: true,
  schema: Closed({ name: Name, revision: Whole(), step: Step }),
  apply: (change, { name, revision, step }) => {
    const strategy = strategies.get(change.state, name);
    return strategy?.revision === revision
      ? applyStep(change, strategy, step)
      : refused('stale', 'the strategy has changed');
  },
});
