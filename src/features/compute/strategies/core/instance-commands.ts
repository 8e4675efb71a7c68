import { Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { Closed, Null, Str, Whole } from '#model/record-schemas.ts';
import { Constraints, InstanceName, Name } from '../model/documents.ts';
import { STRATEGY_LIMITS } from '../model/limits.ts';
import {
  Configuration,
  EntityName,
  type Instance,
  instances,
  isUp,
  Line,
  OneOf,
  Phase,
  Report,
  Values,
} from '../model/records.ts';
import { referenceKey } from '../model/template.ts';
import {
  configure,
  configureRefusal,
  desireTask,
  finishUndeploy,
  forget,
  startPhase,
  undeploy,
  updateInstance,
} from './lifecycle.ts';
import { configurationOf, instanceOf } from './mapping.ts';
import { isPortFree, relayPortsOf } from './replica-addresses.ts';

const ALLOWED_FROM: Readonly<Record<string, readonly Instance['state'][]>> = {
  associate: ['configured'],
  deploy: ['associated', 'undeployed'],
  serve: ['deployed'],
  undeploy: ['deployed', 'serving', 'undeploying'],
  remove: ['configured', 'associated', 'undeployed'],
};
const NEXT_CALL: Readonly<Record<Instance['state'], string>> = {
  configured: 'associate',
  associated: 'deploy',
  deployed: 'serve or undeploy',
  serving: 'undeploy',
  undeploying: 'deploy, once it is undeployed',
  undeployed: 'deploy',
};

/** Why a user may not make this lifecycle call now. */
export function lifecycleRefusal(
  state: ClusterState,
  name: string,
  call: 'associate' | Phase | 'undeploy' | 'remove',
): Refusal | undefined {
  const instance = instances.get(state, name);
  if (instance === undefined)
    return refused('not_found', `cannot ${call} ${name}: it is not configured; configure it first`);
  if (instance.strategy !== null)
    return refused(
      'refused',
      `cannot ${call} ${name}: strategy ${instance.strategy} controls it; use task-org strategy`,
    );
  return ALLOWED_FROM[call]?.includes(instance.state)
    ? undefined
    : refused(
        'refused',
        `cannot ${call} ${name}: it is ${instance.state}; the next step is ${NEXT_CALL[instance.state]}`,
      );
}

export const configureInstance = defineCommand({
  name: 'architecture.configure',
  schema: Configuration,
  apply: (change, configuration) => {
    const refusal = configureRefusal(change.state, [configuration], null);
    if (refusal !== undefined) return refusal;
    configure(change, configuration, null);
    addEvent(change, 'architecture.configured', configuration.name, `${configuration.name} configured`);
    return OK;
  },
});

export const associateInstance = defineCommand({
  name: 'architecture.associate',
  schema: Closed({ name: InstanceName, constraints: Constraints }),
  apply: (change, { name, constraints }) => {
    const refusal = lifecycleRefusal(change.state, name, 'associate');
    if (refusal !== undefined) return refusal;
    updateInstance(change, name, { state: 'associated', constraints });
    return OK;
  },
});

export const Storage = Type.Record(EntityName, Type.Array(Str(256), { maxItems: 32 }));

export const startInstance = defineCommand({
  name: 'architecture.start',
  schema: Closed({ name: InstanceName, phase: Phase, data: Null(Name), storage: Storage }),
  apply: (change, { name, phase, data, storage }) =>
    lifecycleRefusal(change.state, name, phase) ?? startPhase(change, name, phase, data, storage),
});

export const endInstance = defineCommand({
  name: 'architecture.end',
  schema: Closed({ name: InstanceName, call: OneOf('undeploy', 'remove') }),
  apply: (change, { name, call }) => {
    const refusal = lifecycleRefusal(change.state, name, call);
    if (refusal !== undefined) return refusal;
    (call === 'undeploy' ? undeploy : forget)(change, name);
    return OK;
  },
});

/** Commands of the controller and of the probes apply to one deployment only. */
const DEPLOYMENT = { name: InstanceName, deployment: Whole() };
const STALE = refused('stale', 'the instance has changed');
const currentInstance = (state: ClusterState, { name, deployment }: { name: string; deployment: number }) =>
  instances.get(state, name)?.deployment === deployment ? instanceOf(state, name) : undefined;

/** Stops these tasks. With none, removes all of them and completes the undeployment. */
export const windDown = defineCommand({
  name: 'architecture.wind-down',
  leaderOnly: true,
  schema: Closed({ ...DEPLOYMENT, stop: Type.Array(Str(63), { maxItems: 200 }) }),
  apply: (change, body) => {
    if (currentInstance(change.state, body)?.state !== 'undeploying') return STALE;
    for (const task of body.stop) desireTask(change, task, 'stop');
    if (body.stop.length === 0) finishUndeploy(change, body.name);
    return OK;
  },
});

/** Records what references resolve to, and restarts the entities that were started with other values. */
export const bindValues = defineCommand({
  name: 'architecture.bind',
  leaderOnly: true,
  schema: Closed({ ...DEPLOYMENT, values: Values }),
  apply: (change, body) => {
    const { name, values } = body;
    const instance = currentInstance(change.state, body);
    if (instance === undefined || !isUp(instance)) return STALE;
    // Another command may have taken a port since the master chose it.
    const own = new Set(relayPortsOf(instance));
    if (relayPortsOf(body).some((port) => !own.has(port) && !isPortFree(change.state, port))) return STALE;
    const isReplaced = (key: string): boolean =>
      key in values && key in instance.values && values[key] !== instance.values[key];
    for (const { spec, references } of configurationOf(change.state, name).entities)
      if (references.map(referenceKey).some(isReplaced)) desireTask(change, spec.name, 'restart');
    updateInstance(change, name, { values: { ...instance.values, ...values } });
    return OK;
  },
});

export const reportOutput = defineCommand({
  name: 'architecture.output',
  schema: Closed({ ...DEPLOYMENT, entity: EntityName, sealed: Str(2 * STRATEGY_LIMITS.outputBytes), error: Line }),
  apply: (change, body) => {
    const instance = currentInstance(change.state, body);
    if (instance === undefined || !isUp(instance)) return STALE;
    if (!configurationOf(change.state, body.name).entities.some(({ name }) => name === body.entity)) return STALE;
    const { name, entity, sealed, error } = body;
    const outputs = error === '' ? { ...instance.outputs, [entity]: sealed } : instance.outputs;
    updateInstance(change, name, { outputs, outputErrors: { ...instance.outputErrors, [entity]: error } });
    return OK;
  },
});

export const reportQuality = defineCommand({
  name: 'architecture.quality',
  schema: Closed({ ...DEPLOYMENT, report: Report }),
  apply: (change, body) => {
    const { report } = body;
    const instance = currentInstance(change.state, body);
    if (instance === undefined || !isUp(instance)) return STALE;
    const others = instance.reports.filter(({ probe, slot }) => probe !== report.probe || slot !== report.slot);
    updateInstance(change, body.name, { reports: [...others, report] });
    return OK;
  },
});

export const instanceCommands = [
  configureInstance,
  associateInstance,
  startInstance,
  endInstance,
  windDown,
  bindValues,
  reportOutput,
  reportQuality,
];
