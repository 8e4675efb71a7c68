import { setTimeout as delay } from 'node:timers/promises';
import type { ApiClient } from '#client/api-client.ts';
import { sameValue } from '#core/state/stable.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import {
  type ExportedState,
  type FeatureRestore,
  importRecord,
  isRecordOf,
  recordsOf,
} from '#features/restore-hooks.ts';
import { CHAIN_LABEL } from '#features/compute/chains/model.ts';
import { decrypt, encrypt, openEnv, sealEnv } from '#features/applications/secrets/restore.ts';
import { architectureClient, strategyClient } from './client.ts';
import { NO_OBSERVATIONS } from './core/lifecycle.ts';
import { mapVariants } from './core/mapping.ts';
import {
  architectures,
  type Configuration,
  configurations,
  hasTasks,
  type Instance,
  instances,
  isRunning,
  isUp,
  membersOf,
  type Strategy,
  strategies,
} from './model/records.ts';

// Architectures and strategies come back undeployed, encrypted with the new cluster's key. Their volumes are restored by name, and
// the ordinary lifecycle calls then deploy what was running. So an export that was taken during a switch needs no special care.

type Keys = readonly Uint8Array[];
type TargetState = Pick<ExportedState, 'records'> & { readonly dataKeys: readonly string[] };

/** How long an instance may take to come online before it is served. */
const ONLINE_TIMEOUT_MS = 120_000;
const POLL_MS = 200;

function reencrypt(configuration: Configuration, from: Keys, to: Keys): Configuration {
  const convert = (spec: TaskSpec): TaskSpec =>
    spec.stack === undefined ? spec : { ...spec, env: sealEnv(to, spec.stack, openEnv(from, spec.stack, spec.env)) };
  const { entities, chain } = configuration;
  return {
    ...configuration,
    entities: entities.map((entity) => ({ ...entity, spec: convert(entity.spec) })),
    chain: chain && { ...chain, spec: mapVariants(chain.spec, convert) },
  };
}

const undeployed = (instance: Instance): Instance => ({
  ...instance,
  ...NO_OBSERVATIONS,
  state: hasTasks(instance) ? 'undeployed' : instance.state,
  deployment: 0,
  drainMs: 0,
});

const stopped = (strategy: Strategy): Strategy => ({
  ...strategy,
  state: 'defined',
  revision: 0,
  active: null,
  switching: null,
  holding: false,
  failures: {},
});

async function startInstance(client: ApiClient, { name, state, data }: Instance): Promise<void> {
  const api = architectureClient(client);
  if ((await api.status(name)).state === 'undeployed') await api.deploy(name, data === null ? {} : { data });
  if (state !== 'serving') return;
  const deadline = performance.now() + ONLINE_TIMEOUT_MS;
  let status = await api.status(name);
  while (status.state === 'deployed' && !status.online && !status.failed && performance.now() < deadline) {
    await delay(POLL_MS);
    status = await api.status(name);
  }
  if (status.state === 'deployed') await api.serve(name);
}

async function startStrategy(client: ApiClient, strategy: Strategy, all: ReadonlyMap<string, Instance>): Promise<void> {
  const api = strategyClient(client);
  const members = membersOf(strategy).map((member) => ({ member, instance: all.get(member.instance) }));
  const constraints = members[0]?.instance?.constraints ?? [];
  // A member's data set differs from its document's only if `strategy start` was given one.
  const data = members.find(({ member, instance }) => instance?.data && instance.data !== member.data)?.instance?.data;
  let { state } = await api.get(strategy.name);
  if (state === 'defined') ({ state } = await api.start(strategy.name, { constraints, ...(data && { data }) }));
  if (state === 'started' && strategy.state === 'serving') await api.serve(strategy.name);
}

export interface StrategyRestore extends FeatureRestore {
  readonly hasInstance: (name: string) => boolean;
}

/** Changes nothing yet. Throws name_in_use if the cluster has a different instance of an exported name. */
export async function strategyRestore(client: ApiClient, manifest: ExportedState): Promise<StrategyRestore> {
  const documents = recordsOf(manifest, architectures);
  const exported = recordsOf(manifest, instances);
  const definitions = [...recordsOf(manifest, strategies).values()];
  const target: TargetState = documents.size + exported.size === 0 ? { dataKeys: [] } : await client.get('/v1/export');
  const keys = target.dataKeys.map((key) => Buffer.from(key, 'base64url'));
  const converted = [...recordsOf(manifest, configurations).values()].map((one) =>
    reencrypt(one, manifest.dataKeys, keys),
  );
  // Encryption is deterministic, so what an interrupted restore has imported is equal.
  const present = recordsOf(target, configurations);
  const taken = converted.filter((one) => present.has(one.name) && !sameValue(present.get(one.name), one));
  if (taken.length > 0)
    throw new TaskOrgError(
      'name_in_use',
      `nothing was changed: the cluster has architecture instances of its own called ${taken.map(({ name }) => name).join(', ')}`,
      { hint: 'remove them first (task-org architecture rm, strategy rm), or restore tasks alone: --only TASK...' },
    );
  const deployed = new Set([...recordsOf(target, instances).values()].filter(hasTasks).map(({ name }) => name));

  return {
    hasInstance: (name) => exported.has(name),
    specs: converted.flatMap(({ entities }) => entities.map(({ spec }) => spec)),
    ownsRecord: (key) =>
      isRecordOf([architectures, configurations, instances, strategies], key) ||
      // Its stack or chain is created when it is deployed.
      exported.has(/^(?:stack|chain)\/(.*)/.exec(key)?.[1] ?? ''),
    actionFor: ({ name, document, data, seeds = [] }) => {
      const { stack = name.split('.')[0] ?? '', labels } = document;
      const isMember = document.stack !== undefined || labels?.[CHAIN_LABEL] === stack;
      if (!isMember || !exported.has(stack)) return undefined;
      return deployed.has(stack) || data.length + seeds.length === 0 ? 'skip' : 'data';
    },
    importRecords: async () => {
      for (const [name, one] of documents) {
        const context = `architecture ${name}`;
        const sealed = encrypt(keys, context, decrypt(manifest.dataKeys, context, one.sealed));
        await importRecord(client, architectures, name, { ...one, sealed });
      }
      // In this order, no record names one that is missing.
      for (const one of converted) await importRecord(client, configurations, one.name, one);
      for (const one of exported.values()) await importRecord(client, instances, one.name, undeployed(one));
      for (const one of definitions) await importRecord(client, strategies, one.name, stopped(one));
      return [];
    },
    starts: () => [
      ...[...exported.values()]
        .filter((one) => one.strategy === null && isUp(one))
        .map((one) => [`architecture instance ${one.name}`, () => startInstance(client, one)] as const),
      ...definitions
        .filter(isRunning)
        .map((one) => [`strategy ${one.name}`, () => startStrategy(client, one, exported)] as const),
    ],
  };
}
