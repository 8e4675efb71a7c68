import { taskDesire } from '#core/state/apply-tasks.ts';
import { addEvent } from '#core/state/change.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { Change, ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import type { ApplyResult } from '#model/commands.ts';
import { SEED_CONTENT } from '#model/task-mounts.ts';
import { referencesOf } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { DOCKER_RESTARTS_VERSION } from '#model/task-stack.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { chains, removeChain, runChain, stopSession } from '#features/compute/chains/core.ts';
import { deployStack, removeStack } from '#features/applications/compose/core.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { shippedRefusal } from '#features/data/project-volumes/core.ts';
import { SECRET_TABLES } from '#features/applications/secrets/model.ts';
import { STRATEGY_LIMITS } from '../model/limits.ts';
import {
  architectures,
  type Configuration,
  configurations,
  consumersOf,
  dataSets,
  type Entity,
  hasTasks,
  type Instance,
  instances,
  type Phase,
  seedsOf,
  WHOLE_CHAIN,
} from '../model/records.ts';
import { configurationOf, instanceOf, mapVariants, placedSpec, type StorageConstraints } from './mapping.ts';
import { taskNamed } from '#core/state/task-named.ts';

// The transitions of an instance. Commands of users and steps of the watcher share them. Each changes the instance and its tasks in
// one log entry, so no task exists that an instance does not account for.

export const DATA_VOLUME = 'architecture-data';
export const NO_OBSERVATIONS = { values: {}, outputs: {}, outputErrors: {}, reports: [] };

export function updateInstance(change: Change, name: string, fields: Partial<Instance>): void {
  instances.put(change, name, { ...instanceOf(change.state, name), ...fields });
}

/** Why these configurations cannot be stored for `strategy` (null: for no strategy). */
export function configureRefusal(
  state: ClusterState,
  all: readonly Configuration[],
  strategy: string | null,
): Refusal | undefined {
  for (const { name, architecture, chain } of all) {
    if (architectures.get(state, architecture) === undefined)
      return refused('not_found', `there is no architecture ${architecture}`);
    const before = instances.get(state, name);
    if (before !== undefined && before.strategy !== strategy)
      return refused(
        'already_exists',
        `the instance ${name} belongs to ${before.strategy ? `strategy ${before.strategy}` : 'no strategy'}; choose another name`,
      );
    if (before !== undefined && hasTasks(before))
      return refused('refused', `${name} is ${before.state}; undeploy it first, or choose another name with --name`);
    if (chain !== null && chains.get(state, name) !== undefined && !configurations.get(state, name)?.chain)
      return refused('already_exists', `a chain called ${name} exists; choose another name`);
    if (stackTasks(state, name).length > 0)
      return refused('already_exists', `a stack called ${name} exists; choose another name`);
  }
  const added = all.filter(({ name }) => instances.get(state, name) === undefined).length;
  return instances.all(state).size + added > STRATEGY_LIMITS.instances
    ? refused('limit', `the limit of ${STRATEGY_LIMITS.instances} instances is reached; remove some`)
    : shippedRefusal(state, all.flatMap(seedsOf));
}

export function configure(change: Change, configuration: Configuration, strategy: string | null): void {
  const { name } = configuration;
  forget(change, name);
  configurations.put(change, name, configuration);
  const empty = { deployment: 0, constraints: [], data: null, drainMs: 0, ...NO_OBSERVATIONS };
  instances.put(change, name, { name, strategy, state: 'configured', ...empty });
}

export function forget(change: Change, name: string): void {
  if (configurations.get(change.state, name)?.chain) removeChain(change, name);
  configurations.delete(change, name);
  instances.delete(change, name);
}

const seedOf = (state: ClusterState, architecture: string, data: string | null, phase: Phase): string | undefined =>
  dataSets.get(state, `${architecture}.${data}`)?.[phase];

export function taskSpecsOf({ entities, chain }: Configuration): TaskSpec[] {
  const variants = chain?.spec.handlers.flatMap((handler) => handler.variants.map(({ task }) => task)) ?? [];
  return [...entities.map(({ spec }) => spec), ...variants];
}

function missingSecret(state: ClusterState, configuration: Configuration): string | undefined {
  const { kind, source } =
    taskSpecsOf(configuration)
      .flatMap(referencesOf)
      .find((one) => SECRET_TABLES[one.kind].get(state, one.source) === undefined) ?? {};
  return kind && `there is no ${kind} ${source}; add it with task-org ${kind} create`;
}

/** Which files the instance lacks for these phases: those of its data set, a secret or a config. */
export function missingData(
  state: ClusterState,
  name: string,
  data: string | null,
  phases: readonly Phase[] = ['deploy', 'serve'],
): string | undefined {
  const configuration = configurationOf(state, name);
  const { architecture } = configuration;
  const add = (phase: Phase): string =>
    `task-org architecture data add ${architecture} ${data ?? 'SET'} --${phase} DIR`;
  if (data !== null && dataSets.get(state, `${architecture}.${data}`) === undefined)
    return `architecture ${architecture} has no data set ${data}; add it with ${add('deploy')}`;
  for (const { name: entity, phase, dataPath } of consumersOf(configuration)) {
    if (dataPath === null || !phases.includes(phase)) continue;
    if (data === null) return `${entity} of ${architecture} needs files at ${dataPath}; choose a data set with --data`;
    const seed = seedOf(state, architecture, data, phase);
    if (seed === undefined || !state.dataSets.has(dataSetOf(seed, 0)))
      return `the data set ${data} has no ${phase} files, which ${entity} needs; add them with ${add(phase)}`;
  }
  return missingSecret(state, configuration);
}

/** Deploys or serves: starts the entities of one phase. */
export function startPhase(
  change: Change,
  name: string,
  phase: Phase,
  data: string | null,
  storage: StorageConstraints,
): ApplyResult {
  const { state } = change;
  const { architecture, entities, chain } = configurationOf(state, name);
  const missing = missingData(state, name, data, [phase]);
  if (missing !== undefined) return refused('not_found', missing);
  const seed = seedOf(state, architecture, data, phase);
  // An entity is a service of a stack, but has the policies of a task document.
  const defaults = logHasReached(state, DOCKER_RESTARTS_VERSION) && { onUnhealthy: 'stop' as const };
  const specOf = (entity: Pick<Entity, 'name' | 'spec' | 'dataPath'>): TaskSpec => {
    const spec = { ...defaults, ...placedSpec(entity, instanceOf(state, name), storage) };
    if (entity.dataPath === null || seed === undefined) return spec;
    const files = { name: DATA_VOLUME, path: entity.dataPath, readOnly: true, subPath: SEED_CONTENT, seed };
    return { ...spec, volumes: [...spec.volumes, files] };
  };
  const specs = entities
    .filter((entity) => entity.phase === phase)
    .map((entity) => keepReplication(state, specOf(entity)));
  const source = `architecture ${architecture}`;
  const deployment = { name, id: `architecture.${change.index}`, source, parts: 0, specs, recreate: false, remove: [] };
  let result = specs.length === 0 ? OK : deployStack.apply(change, deployment);
  if (chain !== null && phase === 'deploy')
    result = runChain(
      change,
      mapVariants(chain.spec, (spec) => specOf({ ...chain, name: WHOLE_CHAIN, spec })),
    );
  if (!result.ok) return result;
  if (phase === 'serve') updateInstance(change, name, { state: 'serving', data });
  else
    updateInstance(change, name, { state: 'deployed', data, deployment: change.index, outputErrors: {}, reports: [] });
  addEvent(change, `architecture.${phase === 'serve' ? 'served' : 'deployed'}`, name, `${name}: ${phase} ordered`);
  return OK;
}

/** The controller then stops its tasks in order, and removes them. */
export function undeploy(change: Change, name: string, drainMs = 0): void {
  updateInstance(change, name, { state: 'undeploying', drainMs });
  addEvent(change, 'architecture.undeploying', name, `${name}: undeploy ordered`);
}

/** Volumes and their backups stay, and the next deployment continues from them. */
export function finishUndeploy(change: Change, name: string): void {
  if (configurationOf(change.state, name).chain) stopSession(change, name);
  else removeStack.apply(change, { name, data: false });
  updateInstance(change, name, { state: 'undeployed', drainMs: 0, ...NO_OBSERVATIONS });
  addEvent(change, 'architecture.undeployed', name, `${name} is undeployed; its volumes are kept`);
}

export function desireTask(change: Change, name: string, order: 'stop' | 'restart'): void {
  const task = taskNamed(change.state, name);
  if (task?.desired !== 'running') return;
  const desired = order === 'stop' ? 'stopped' : 'running';
  const meta = { by: change.by, at: change.at };
  taskDesire(change, { type: 'task.desire', ...meta, taskId: task.id, desired, restart: order === 'restart' });
}

/** A task that was converted since it was configured stays replicated. */
function keepReplication(state: ClusterState, spec: TaskSpec): TaskSpec {
  const { replication, backup } = taskNamed(state, spec.name)?.spec ?? {};
  return replication && backup ? { ...spec, replication, backup, onPartition: 'stop' } : spec;
}
