import { type Static, Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { Closed, Null } from '#model/record-schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { chains } from '#features/compute/chains/core.ts';
import { Constraints, Name } from '../model/documents.ts';
import { STRATEGY_LIMITS as LIMITS } from '../model/limits.ts';
import {
  Configuration,
  consumersOf,
  isUp,
  type Member,
  membersOf,
  OneOf,
  sorted,
  type Strategy,
  StrategyDefinition,
  strategies,
} from '../model/records.ts';
import { configure, configureRefusal, forget, missingData, undeploy, updateInstance } from './lifecycle.ts';
import { configurationOf, instanceOf } from './mapping.ts';
import { relayOwner } from './replica-addresses.ts';

// What users do with a strategy. The watcher's steps are in switch-commands.ts.

export function updateStrategy(change: Change, strategy: Strategy, fields: Partial<Strategy>): void {
  strategies.put(change, strategy.name, { ...strategy, ...fields, revision: change.index });
}

const clashOf = ({ name, port }: StrategyDefinition, spec: TaskSpec): string | undefined => {
  if (spec.name.toLowerCase() === name) return `the name ${name}`;
  return spec.ports.some(({ host, protocol }) => host === port && protocol === 'tcp') ? `port ${port}` : undefined;
};

/** No task may take the name or the port of a strategy, or a relay port. */
export function checkTask(state: ClusterState, spec: TaskSpec): Refusal | undefined {
  for (const strategy of sorted(strategies.all(state))) {
    const clash = clashOf(strategy, spec);
    if (clash !== undefined)
      return refused('refused', `${clash} is taken by strategy ${strategy.name}; choose another`);
  }
  return spec.ports.map(({ host }) => relayRefusal(state, host)).find(Boolean);
}

function relayRefusal(state: ClusterState, port: number): Refusal | undefined {
  const owner = relayOwner(state, port);
  return owner ? refused('refused', `port ${port} is taken by ${owner}; choose another`) : undefined;
}

export function portOwner(state: ClusterState, port: number): string | undefined {
  const owner = sorted(strategies.all(state)).find((strategy) => strategy.port === port);
  return owner ? `strategy ${owner.name}` : relayOwner(state, port);
}

function definitionRefusal(
  state: ClusterState,
  definition: StrategyDefinition,
  all: readonly Configuration[],
): Refusal | undefined {
  const { name, port } = definition;
  const before = strategies.get(state, name);
  if (before !== undefined && before.state !== 'defined')
    return refused('refused', `it is ${before.state}; stop it first: task-org strategy stop ${name}`);
  if (before === undefined && strategies.all(state).size >= LIMITS.strategies)
    return refused('limit', `the limit of ${LIMITS.strategies} strategies is reached; remove some`);
  if (membersOf(definition).some(({ instance }, i) => all[i]?.name !== instance))
    return refused('refused', 'each member needs its configuration');
  if (name === 'master' || [...state.peerNames.keys()].some((machine) => machine.toLowerCase() === name))
    return refused('refused', `name: ${name} is the DNS name of a machine; choose another`);
  const rival = sorted(strategies.all(state)).find((other) => other.name !== name && other.port === port);
  if (rival !== undefined) return refused('refused', `port ${port} is taken by strategy ${rival.name}; choose another`);
  const relay = relayRefusal(state, port);
  if (relay !== undefined) return relay;
  const [chain] = [...chains.all(state).values(), ...all.flatMap((one) => one.chain ?? [])]
    .filter(({ spec }) => spec.port === port)
    .map(({ spec }) => spec.name)
    .sort();
  if (chain !== undefined) return refused('refused', `port ${port} is taken by chain ${chain}; choose another`);
  const [clash] = [...state.tasks.values(), ...all.flatMap(({ entities }) => entities)]
    .filter(({ spec }) => clashOf(definition, spec) !== undefined)
    .map(({ spec }) => `${clashOf(definition, spec)} is taken by task ${spec.name}; choose another`)
    .sort();
  return clash === undefined ? configureRefusal(state, all, name) : refused('refused', clash);
}

export const defineStrategy = defineCommand({
  name: 'strategy.define',
  schema: Closed({ definition: StrategyDefinition, configurations: Type.Array(Configuration) }),
  apply: (change, { definition, configurations }) => {
    const { name } = definition;
    const refusal = definitionRefusal(change.state, definition, configurations);
    if (refusal !== undefined) return refusal;
    const before = strategies.get(change.state, name);
    for (const { instance } of before ? membersOf(before) : []) forget(change, instance);
    for (const configuration of configurations) configure(change, configuration, name);
    strategies.put(change, name, {
      ...definition,
      state: 'defined',
      revision: change.index,
      active: null,
      switching: null,
      holding: false,
      failures: {},
      history: before?.history ?? [],
    });
    addEvent(change, 'strategy.defined', name, `strategy ${name} defined`);
    return OK;
  },
});

const Call = OneOf('start', 'serve', 'stop', 'remove');
const ALLOWED_FROM: Readonly<Record<Static<typeof Call>, readonly Strategy['state'][]>> = {
  start: ['defined'],
  serve: ['started'],
  stop: ['started', 'serving', 'stopping'],
  remove: ['defined'],
};
const NEXT_CALL: Readonly<Record<Strategy['state'], string>> = {
  defined: 'start',
  started: 'serve or stop',
  serving: 'stop',
  stopping: 'start, once it has stopped',
};

/** `data` replaces the data set of every member that takes files. */
export const controlStrategy = defineCommand({
  name: 'strategy.control',
  schema: Closed({ name: Name, call: Call, constraints: Constraints, data: Null(Name) }),
  apply: (change, { name, call, constraints, data }) => {
    const { state } = change;
    const strategy = strategies.get(state, name);
    if (strategy === undefined) return refused('not_found', `cannot ${call} it: it is not defined; define it first`);
    if (!ALLOWED_FROM[call].includes(strategy.state))
      return refused(
        'refused',
        `cannot ${call} it: it is ${strategy.state}; the next step is ${NEXT_CALL[strategy.state]}`,
      );
    const members = membersOf(strategy);
    if (call === 'start') {
      const dataOf = (member: Member): string | null =>
        consumersOf(configurationOf(state, member.instance)).some(({ dataPath }) => dataPath !== null)
          ? (data ?? member.data)
          : null;
      if (data !== null && members.every((member) => dataOf(member) === null))
        return refused('refused', 'data: none of its architectures takes files');
      const missing = members.map((one) => missingData(state, one.instance, dataOf(one))).find(Boolean);
      if (missing !== undefined) return refused('not_found', missing);
      for (const member of members)
        updateInstance(change, member.instance, { state: 'associated', constraints, data: dataOf(member) });
      updateStrategy(change, strategy, { state: 'started', failures: {} });
    } else if (call === 'serve') updateStrategy(change, strategy, { state: 'serving' });
    else if (call === 'stop') {
      // Auxiliaries are undeployed after the architectures that may use them.
      for (const { instance } of strategy.alternatives)
        if (isUp(instanceOf(state, instance))) undeploy(change, instance);
      updateStrategy(change, strategy, { state: 'stopping', active: null, switching: null, holding: false });
    } else {
      for (const { instance } of members) forget(change, instance);
      strategies.delete(change, name);
    }
    addEvent(change, `strategy.${call}`, name, `strategy ${name}: ${call} ordered`);
    return OK;
  },
});
