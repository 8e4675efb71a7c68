import { expect, it } from 'vitest';
import type { Peer } from '#core/peer/peer.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { restartLeases } from '#core/state/restart-leases.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { buildZone } from '#features/network/dns/core.ts';
import { networkCore } from '#features/network/service-network/core/commands.ts';
import { addressesOf, serviceDirectory } from '#features/network/service-network/core/directory.ts';
import { viewStatus } from '#features/network/service-network/views.ts';
import { proxyRoutes } from '#features/network/ingress-proxy/core.ts';
import { ClusterWatch } from '#features/network/sidecar/cluster-watch.ts';
import { listContainers } from '#features/applications/docker-socket/core/containers.ts';
import type { Command } from '#model/commands.ts';
import type { NodeFacts } from '#model/facts.ts';
import { logIndex, nodeId } from '#model/ids.ts';
import type { MachineFault } from '#model/machine-faults.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { Clock } from '#ports/clock.ts';
import { admit, type Draft, init, START, submit } from '#test/core/state/fixtures.ts';

const fault = (kind: string, fields: Partial<MachineFault>): MachineFault => ({
  kind,
  affects: [],
  cause: `${kind} fails`,
  remedy: 'repair it',
  ...fields,
});
const TUNNEL = fault('tunnel', { affects: ['service-network'] });
const PORTS = fault('chains', { affects: ['published-ports'] });
const DISK = fault('disk', { affects: ['storage'] });
const NO_PATH_TO_1 = fault('tunnel-path', { unreachable: [nodeId('n1')] });
const INGRESS: Partial<TaskSpec> = { ports: [{ host: 8080, container: 80, protocol: 'tcp', mode: 'ingress' }] };

interface Scene {
  /** By machine. */
  readonly faults: Readonly<Record<number, MachineFault>>;
  readonly replicasOn?: readonly number[];
  readonly unhealthyOn?: number;
  readonly spec?: Partial<TaskSpec>;
}

/** Machine I has the address 192.0.2.I, and its replica of `web` 10.0.0.I. */
function cluster({ faults, replicasOn = [1, 2, 3], unhealthyOn, spec }: Scene, observer = 1) {
  const state = createState(createCatalog([networkCore]));
  const upgrade: Draft = { type: 'setting.set', key: 'cluster.version', value: '9' };
  const web = submit('web', { runtime: 'docker', image: 'x', ...spec });
  for (const draft of [init, admit('n2'), admit('n3'), upgrade, web])
    expect(apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command).result.ok).toBe(
      true,
    );
  const factsOf = (i: number) => {
    const replica = {
      ...{ taskId: 'web', slot: i, generation: { epoch: 1, g: 1 }, state: 'running', handle: `c${i}` },
      health: i === unhealthyOn ? 'unhealthy' : 'healthy',
      address: `10.0.0.${i}`,
      ports: [{ container: 80, host: 30_000, protocol: 'tcp' }],
    };
    const replicas = replicasOn.includes(i) ? [replica] : [];
    return { addresses: [`/ip4/192.0.2.${i}`], problems: [], copies: replicas, faults: faults[i] && [faults[i]] };
  };
  const facts = new Map([1, 2, 3].map((i) => [nodeId(`n${i}`), factsOf(i) as unknown as NodeFacts]));
  const input = { self: nodeId(`n${observer}`), state, facts, members: new Map() };
  const peer = {
    ...{ self: input.self, state: () => state, facts: () => facts, members: () => input.members },
    ...{ leader: () => null, clusterView: () => ({ state }) },
  };
  const clock = { mono: () => 0, wall: () => 0 } as Clock;
  return {
    input,
    watch: new ClusterWatch(peer as unknown as Peer, clock, () => Promise.reject(new Error('no chain'))),
  };
}

const machinesOf = (addresses: readonly string[]): number[] => addresses.map((one) => Number(one.at(-1)));
const answer = (records: ReturnType<typeof buildZone>['external'] = []): number[] =>
  machinesOf(records.flatMap((one) => (one.name === 'tasks.web' && one.type === 'address' ? one.addresses : [])));

it.each<[string, Scene, number, number[]]>([
  ['a faulty machine is left out', { faults: { 3: TUNNEL } }, 1, [1, 2]],
  ['it uses only its own replica', { faults: { 3: TUNNEL } }, 3, [3]],
  ['without one, it prefers healthy machines', { faults: { 2: TUNNEL, 3: TUNNEL }, replicasOn: [1, 2] }, 3, [1]],
  ['the last replicas stay', { faults: { 2: TUNNEL, 3: TUNNEL }, replicasOn: [2, 3] }, 1, [2, 3]],
  ['a machine avoids one that it does not reach', { faults: { 2: NO_PATH_TO_1 } }, 2, [2, 3]],
  ['so does the other end', { faults: { 2: NO_PATH_TO_1 } }, 1, [1, 3]],
  ['a third machine uses both', { faults: { 2: NO_PATH_TO_1 } }, 3, [1, 2, 3]],
  ['other faults change nothing', { faults: { 2: PORTS, 3: DISK } }, 1, [1, 2, 3]],
])('on the service network, %s', (_, scene, observer, expected) => {
  const { input, watch } = cluster(scene, observer);
  expect(machinesOf(addressesOf(serviceDirectory(input)[0]?.targets ?? []))).toEqual(expected);
  const zone = buildZone({ ...watch.read().directory, clients: [{ address: '10.0.0.9', task: 'web', slot: 9 }] });
  expect(answer(new Map(zone.networks).get('default'))).toEqual(expected);
  const { containers } = listContainers({
    ...input,
    readers: [{ socket: 'a.sock', taskId: 'proxy', networks: ['default'] }],
    metadata: new Map([['web/1', { labels: {}, exposed: [] }]]),
    previous: undefined,
  });
  expect(machinesOf(containers.map(({ address }) => address))).toEqual(expected);
});

it('an unhealthy replica does not displace a healthy one on a faulty machine', () => {
  const { input } = cluster({ faults: { 3: TUNNEL }, replicasOn: [1, 3], unhealthyOn: 1 });
  expect(addressesOf(serviceDirectory(input)[0]?.targets ?? [])).toEqual(['10.0.0.3']);
});

it.each<[string, Scene, number[]]>([
  ['a machine with broken ports is left out', { faults: { 1: PORTS, 2: DISK } }, [2, 3]],
  ['unless it has the last replica', { faults: { 1: PORTS }, replicasOn: [1] }, [1]],
  ['the tunnel does not matter to host ports', { faults: { 2: TUNNEL } }, [1, 2, 3]],
  ['it does to ingress ports', { faults: { 2: TUNNEL }, spec: INGRESS }, [1, 3]],
  ['neither matters to a process', { faults: { 1: PORTS }, spec: { runtime: 'process', command: ['a'] } }, [1, 2, 3]],
])('from outside, %s', (_, scene, expected) => {
  expect(answer(buildZone(cluster(scene).watch.read().directory).external)).toEqual(expected);
});

it('the TCP proxy lets a replica behind broken ports only finish its connections', () => {
  const [route] = proxyRoutes(cluster({ faults: { 2: PORTS }, spec: INGRESS }).watch.read().proxied, '0.0.0.0');
  expect(route).toMatchObject({
    backends: [{ host: '192.0.2.1' }, { host: '192.0.2.3' }],
    draining: [{ host: '192.0.2.2' }],
  });
});

it('a new fault counts as a change', () => {
  const { input, watch } = cluster({ faults: {} });
  expect([watch.hasChanged(), watch.hasChanged()]).toEqual([true, false]);
  input.facts.set(input.self, { ...(input.facts.get(input.self) as NodeFacts), faults: [TUNNEL] });
  expect(watch.hasChanged()).toBe(true);
});

it('network status shows the faults of the network only', () => {
  const { state, facts } = cluster({ faults: { 1: DISK, 2: NO_PATH_TO_1, 3: PORTS } }).input;
  expect(viewStatus(state, facts, [], nodeId('n1')).machines.map(({ problems }) => problems)).toEqual([
    [],
    ['tunnel-path fails; repair it'],
    ['chains fails; repair it'],
  ]);
});

it.each([
  ['keeps the only replica', [3], true, true, [3]],
  ['gets nothing while there is another replica', [2, 3], true, true, [2]],
  ['gets nothing after its restart lease', [3], true, false, []],
  ['gets nothing after the trial', [3], false, true, []],
])('a machine that seems dead during the trial of a release %s', (_, replicasOn, isOnTrial, hasLease, expected) => {
  const { input } = cluster({ faults: {}, replicasOn });
  const { state } = input;
  const hooks = [{ since: 0, run: () => {}, trialMs: () => (isOnTrial ? 1000 : undefined) }];
  Object.assign(state, { catalog: { ...state.catalog, hooks } });
  if (hasLease) state.tables.set(restartLeases.prefix, new Map([['id', { node: 'n3', index: 1 }]]));
  input.members.set('n3', { status: 'dead' });
  expect(machinesOf(addressesOf(serviceDirectory(input)[0]?.targets ?? []))).toEqual(expected);
});
