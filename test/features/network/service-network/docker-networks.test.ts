import { describe, expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { withJoinedDockerNetworks } from '#features/applications/compose/service/docker-networks.ts';
import {
  type ClusterNetwork,
  resolveExternalNetworks,
} from '#features/applications/compose/translate/docker-networks.ts';
import { translateProject } from '#features/applications/compose/translate/stack.ts';
import { ZoneIndex } from '#features/network/dns/core-lookup.ts';
import { buildZone } from '#features/network/dns/core.ts';
import { networkCore } from '#features/network/service-network/core/commands.ts';
import { dockerContainers, joinedTasks, planRelays } from '#features/network/service-network/core/docker-networks.ts';
import { vipOf } from '#features/network/service-network/core/records.ts';
import { buildRules } from '#features/network/service-network/core/rules.ts';
import { dockerOnWarnings } from '#features/network/service-network/views.ts';
import { ClusterWatch } from '#features/network/sidecar/cluster-watch.ts';
import type { Peer } from '#core/peer/peer.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId, taskId } from '#model/ids.ts';
import type { NetworkAttachment } from '#model/task-spec.ts';
import type { Clock } from '#ports/clock.ts';
import { admit, desire, type Draft, init, START, submit } from '#test/core/state/fixtures.ts';
import { sampleInput, sampleService } from '#test/fixtures/network-rules.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { errorsOf, load } from '#test/features/applications/compose/project.ts';

const front = (dockerOn?: string): NetworkAttachment => ({
  name: 'front',
  aliases: ['wiki'],
  ...(dockerOn && { dockerOn }),
});
const command = (name: string, body: object): Draft => ({ type: 'feature', name: `network.${name}`, body });
const PROXY = { key: 'container/front/proxy', network: 'front', names: ['Proxy', 'wiki'], address: '10.200.1.9' };

/** Docker runs a proxy in `front` on n2. Of the tasks in `front`, `joined` is in that one, and `elsewhere` in that of n1. */
function cluster() {
  const state = createState(createCatalog([networkCore]));
  const run = (draft: Draft, by = 'n1'): void =>
    expect(apply(state, logIndex(state.applied + 1), { ...draft, by, at: START } as Command).result).toMatchObject({
      ok: true,
    });
  for (const draft of [init, admit('n2')]) run(draft);
  run({ type: 'setting.set', key: 'cluster.version', value: '11' });
  run(command('configure', { values: { range: '10.200.0.0/22' }, overwrite: true }));
  const nameOf = (node: string) => state.peers.get(nodeId(node))?.name;
  for (const [name, machine] of Object.entries({ joined: nameOf('n2'), elsewhere: nameOf('n1'), plain: undefined }))
    run(submit(name, { runtime: 'docker', image: 'x', networks: [front(machine)] }));
  run(
    command('relayed', {
      endpoints: [PROXY, { ...PROXY, key: 'task/front/joined', names: [], address: '10.200.1.10' }],
    }),
    'n2',
  );
  return { state, run, machine: nameOf('n2') };
}

describe("Docker's containers", () => {
  it('are resolved only by the tasks that have joined their network, after the names of tasks', () => {
    const { state } = cluster();
    const peer = {
      self: 'n1',
      state: () => state,
      facts: () => new Map(),
      members: () => new Map(),
      clusterView: () => ({ state }),
    };
    const watch = new ClusterWatch(peer as unknown as Peer, { mono: () => 0, wall: () => 0 } as Clock, () =>
      Promise.reject(),
    );
    const clients = ['joined', 'elsewhere', 'plain'].map((task, i) => ({ task, slot: 0, address: `10.0.0.${i}` }));
    const index = new ZoneIndex(buildZone({ ...watch.read().directory, clients }));
    for (const name of ['proxy', 'proxy.front'])
      expect(clients.map(({ address }) => index.lookup(name, address))).toMatchObject([
        [{ addresses: [PROXY.address] }],
        'foreign',
        'foreign',
      ]);
    expect(JSON.stringify(index.lookup('wiki', '10.0.0.0'))).not.toContain(PROXY.address);
  });

  it('are reached only by those tasks', () => {
    const { state, machine } = cluster();
    const rulesOf = (dockerOn?: string) => {
      const service = { ...sampleService(0, 1), networks: [front(dockerOn)] };
      const { chains } = buildRules({ ...sampleInput([service]), dockerContainers: dockerContainers(state) });
      return chains.get(`from_${service.replicas[0]?.address}`)?.rules.slice(1);
    };
    expect([machine, 'other', undefined].map(rulesOf)).toEqual([[`ip daddr { ${PROXY.address} } accept`], [], []]);
  });

  it('are forgotten when their machine has none left', () => {
    const { state, run } = cluster();
    run(command('relayed', { endpoints: [] }), 'n1');
    expect(dockerContainers(state)).toHaveLength(1);
    run(command('relayed', { endpoints: [] }), 'n2');
    expect(dockerContainers(state)).toEqual([]);
  });
});

describe('relays', () => {
  it('lead to the VIPs of the running tasks that name the machine', () => {
    const { state, run } = cluster();
    expect(joinedTasks(state, nodeId('n2'))).toMatchObject([
      { network: 'front', names: ['joined', 'wiki'], target: vipOf(state, taskId('joined')) },
    ]);
    run(desire('joined', 'stopped'));
    expect(joinedTasks(state, nodeId('n2'))).toEqual([]);
  });

  it("keep a stopped container's address without forwarding it", () => {
    const members = [
      { ...PROXY, target: '172.18.0.2' },
      { ...PROXY, address: '10.200.1.11', target: undefined },
      { ...PROXY, network: 'back', address: '10.200.1.12', target: '172.19.0.2' },
    ];
    expect(planRelays(members)).toMatchObject([
      {
        network: 'front',
        aliases: [],
        addresses: ['10.200.1.9', '10.200.1.11'],
        dnat: [expect.stringMatching(/10.200.1.9 dnat to 172.18.0.2$/)],
      },
      { network: 'back', addresses: ['10.200.1.12'] },
    ]);
  });
});

describe('deploying', () => {
  const tasks = (joined: Record<string, string | undefined>): ClusterNetwork[] => [
    {
      name: 'front',
      tasks: Object.entries(joined).map(([name, dockerOn]) => ({ name, ...(dockerOn && { dockerOn }) })),
    },
  ];
  const project = (network: object) =>
    load(
      JSON.stringify({
        services: { web: { image: 'a', networks: ['front'] } },
        networks: { front: { name: 'front', external: true, ...network } },
      }),
    );
  const set = (dockerOn: unknown) => ({ 'x-task-org': { dockerOn } });
  const OTHER = "is not the cluster's network";

  it.each<[string, object, ClusterNetwork[], boolean, string | undefined, string[]]>([
    ['only Docker has the network', {}, [], true, 'here', []],
    ['it is not external', { external: false }, [], true, undefined, []],
    ['the cluster has its own', {}, tasks({}), true, undefined, [OTHER]],
    ['another stack has joined it', {}, tasks({ x: 'there' }), false, 'there', []],
    ['the project is deployed without it', {}, tasks({ x: 'here', 'shop-web': undefined }), true, undefined, [OTHER]],
    ["the project is in another machine's", {}, tasks({ x: 'here', 'shop-web': 'there' }), true, 'there', [OTHER]],
    ['the file names a machine', set('there'), [], true, 'there', []],
    ['the file declines', set(false), tasks({ x: 'here' }), true, undefined, []],
  ])('when %s', (_, network, known, isInDocker, dockerOn, warnings) => {
    const loaded = project(network);
    resolveExternalNetworks(loaded, known, { machine: 'here', networks: isInDocker ? ['front'] : [] });
    expect(translateProject(loaded).tasks[0]?.spec.networks).toEqual([{ name: 'front', aliases: ['web'], dockerOn }]);
    expect([...loaded.diagnostics.warnings]).toEqual(warnings.map((text) => expect.stringContaining(text)));
  });

  it('refuses a network that nobody has', () => {
    const resolve = () => resolveExternalNetworks(project({}), [], { machine: 'here', networks: [] });
    expect(errorsOf(resolve)).toContain('the network front does not exist');
  });

  it('refuses what is not the name of a machine, and warns of an unknown one', () => {
    expect(errorsOf(() => translateProject(project(set(true))))).toContain('the name of a machine, or false');
    const { state, machine } = cluster();
    const warnings = [machine, 'gone'].map((one) => dockerOnWarnings(state, taskSpec({ networks: [front(one)] })));
    expect(warnings).toEqual([[], [expect.stringContaining('no machine is named gone')]]);
  });

  it('keeps the deployed setting unless the document has one', () => {
    const { state, machine } = cluster();
    const kept = (name: string, network: unknown) =>
      withJoinedDockerNetworks(state, { name, networks: [network, 'back'] });
    expect(kept('joined', 'front')).toMatchObject({ networks: [{ name: 'front', dockerOn: machine }, 'back'] });
    expect(kept('joined', { name: 'front', dockerOn: false })).toMatchObject({
      networks: [{ dockerOn: false }, 'back'],
    });
    expect(kept('plain', 'front')).toMatchObject({ networks: ['front', 'back'] });
  });
});
