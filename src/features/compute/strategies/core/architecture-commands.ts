import { Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { Closed } from '#model/record-schemas.ts';
import { removeSeeds, shippedRefusal } from '#features/data/project-volumes/core.ts';
import { Name } from '../model/documents.ts';
import { STRATEGY_LIMITS as LIMITS } from '../model/limits.ts';
import {
  Architecture,
  architectures,
  configurations,
  DataSet,
  dataSets,
  hasTasks,
  type Instance,
  instances,
  isRunning,
  membersOf,
  sorted,
  strategies,
} from '../model/records.ts';
import { forget } from './lifecycle.ts';

// The stored architectures and their data sets.

export const instancesOf = (state: ClusterState, architecture: string): Instance[] =>
  sorted(instances.all(state)).filter(({ name }) => configurations.get(state, name)?.architecture === architecture);

export const dataSetsOf = (state: ClusterState, architecture: string): DataSet[] =>
  sorted(dataSets.all(state)).filter((set) => set.architecture === architecture);

export const addArchitecture = defineCommand({
  name: 'architecture.add',
  schema: Architecture,
  apply: (change, architecture) => {
    const { name } = architecture;
    const all = architectures.all(change.state);
    if (!all.has(name) && all.size >= LIMITS.architectures)
      return refused('limit', `the limit of ${LIMITS.architectures} architectures is reached; remove some`);
    const refusal = shippedRefusal(change.state, architecture.seeds ?? []);
    if (refusal !== undefined) return refusal;
    addEvent(change, 'architecture.added', name, `architecture ${name} ${all.has(name) ? 'replaced' : 'added'}`);
    architectures.put(change, name, architecture);
    return OK;
  },
});

export const removeArchitecture = defineCommand({
  name: 'architecture.remove',
  schema: Closed({ name: Name, data: Type.Boolean() }),
  apply: (change, { name, data }) => {
    const { state } = change;
    if (architectures.get(state, name) === undefined) return OK;
    const own = instancesOf(state, name);
    for (const instance of own) {
      if (instance.strategy !== null)
        return refused('refused', `strategy ${instance.strategy} uses it; remove that first`);
      if (hasTasks(instance)) return refused('refused', `${instance.name} is ${instance.state}; undeploy it first`);
    }
    const sets = dataSetsOf(state, name).map((set) => set.name);
    if (sets.length > 0 && !data)
      return refused('refused', `it has the data sets ${sets.join(', ')}; add --data to delete them too`);
    for (const set of sets) removeData.apply(change, { architecture: name, name: set });
    for (const instance of own) forget(change, instance.name);
    architectures.delete(change, name);
    addEvent(change, 'architecture.removed', name, `architecture ${name} removed`);
    return OK;
  },
});

/** A phase that is left out keeps its files. */
export const addData = defineCommand({
  name: 'architecture.add-data',
  schema: DataSet,
  apply: (change, set) => {
    const { state } = change;
    const id = `${set.architecture}.${set.name}`;
    if (architectures.get(state, set.architecture) === undefined)
      return refused('not_found', `there is no architecture ${set.architecture}`);
    const absent = [set.deploy, set.serve].find((seed) => seed && !state.dataSets.has(dataSetOf(seed, 0)));
    if (absent !== undefined)
      return refused('not_found', `the files ${absent} are not in the cluster; upload them first`);
    const before = dataSets.get(state, id);
    if (before === undefined && dataSetsOf(state, set.architecture).length >= LIMITS.dataSetsPerArchitecture)
      return refused('limit', `an architecture has at most ${LIMITS.dataSetsPerArchitecture} data sets; remove one`);
    dataSets.put(change, id, { ...before, ...set });
    addEvent(change, 'architecture.data-added', set.architecture, `data set ${set.name} of ${set.architecture} stored`);
    return OK;
  },
});

/** The running strategy or deployed instance that needs a data set. */
function userOfData(state: ClusterState, { architecture, name }: DataSet): string | undefined {
  for (const instance of instancesOf(state, architecture)) {
    const strategy = strategies.get(state, instance.strategy ?? '');
    const isNamed = strategy && membersOf(strategy).some((one) => one.instance === instance.name && one.data === name);
    if (strategy && (isNamed || (isRunning(strategy) && instance.data === name))) return `strategy ${strategy.name}`;
    if (hasTasks(instance) && instance.data === name) return `the instance ${instance.name}`;
  }
  return undefined;
}

function removeFiles(change: Change, seed: string | undefined): void {
  const [prefix] = /^files-\w+-/.exec(seed ?? '') ?? [];
  if (prefix !== undefined) removeSeeds.apply(change, { prefix });
}

export const removeData = defineCommand({
  name: 'architecture.remove-data',
  schema: Closed({ architecture: Name, name: Name }),
  apply: (change, { architecture, name }) => {
    const set = dataSets.get(change.state, `${architecture}.${name}`);
    if (set === undefined) return OK;
    const user = userOfData(change.state, set);
    if (user !== undefined) return refused('refused', `${user} uses it`);
    dataSets.delete(change, `${architecture}.${name}`);
    removeFiles(change, set.deploy);
    removeFiles(change, set.serve);
    addEvent(change, 'architecture.data-removed', architecture, `data set ${name} of ${architecture} removed`);
    return OK;
  },
});

export const architectureCommands = [addArchitecture, removeArchitecture, addData, removeData];
