import { expect, it } from 'vitest';
import type { MemberStatus } from '#core/membership/types.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import {
  type Listing,
  listContainers,
  namedByHostname,
  publicLabels,
} from '#features/applications/docker-socket/core/containers.ts';
import { dataSetOf } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import type { NodeFacts, ReplicaFact } from '#model/facts.ts';
import { logIndex, nodeId } from '#model/ids.ts';
import { derivedHostname } from '#model/slot-hostname.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { admit, assign, type Draft, init, START, submit } from '#test/core/state/fixtures.ts';

const METADATA = { labels: { 'traefik.enable': 'true' }, exposed: ['80/tcp'] };

/** Each call is n1's listing of `web`, which is assigned to n2: from what each machine reports, and the status of n2. */
function observer(fields: Partial<TaskSpec> = {}, network = 'default', version = '9') {
  const state = createState(createCatalog([]));
  const upgrade: Draft = { type: 'setting.set', key: 'cluster.version', value: version };
  const web = submit('web', { runtime: 'docker', image: 'x', env: { KEY: 'hidden' }, args: ['hidden'], ...fields });
  for (const draft of [init, admit('n2'), admit('n3'), upgrade, web, assign('web', 0, 1, 'n2')])
    expect(apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command).result.ok).toBe(
      true,
    );
  let previous: Listing | undefined;
  return (reports: Record<string, Partial<ReplicaFact>>, status: MemberStatus = 'alive'): Listing => {
    const base = { taskId: 'web', slot: 0, generation: { epoch: 1, g: 1 }, state: 'running', health: 'healthy' };
    const facts = Object.entries(reports).map(([node, fact]) => {
      const replicas = [{ ...base, ports: [], startedAt: 1, handle: `on-${node}`, address: node, ...fact }];
      return [nodeId(node), { copies: replicas } as unknown as NodeFacts] as const;
    });
    previous = listContainers({
      state,
      facts: new Map(facts),
      members: new Map([[nodeId('n2'), { status }]]),
      self: nodeId('n1'),
      readers: [{ socket: 'a.sock', taskId: 'proxy', networks: [network] }],
      metadata: new Map([['web/1', METADATA]]),
      previous,
    });
    return previous;
  };
}
const shown = ({ containers }: Listing): string[] => containers.map(({ id, health }) => `${id} ${health}`);

it("lists a replica of another machine with its image's ports and Compose's labels, and nothing private", () => {
  const { containers } = observer({ stack: 'shop', service: 'web' })({ n2: {} });
  const labels = { 'traefik.enable': 'true', 'com.docker.compose.service': 'web' };
  expect(containers).toMatchObject([{ name: 'web-1', address: 'n2', exposed: ['80/tcp'], labels }]);
  expect(JSON.stringify(containers)).not.toContain('hidden');
  expect(publicLabels({ 'org.task-org.health-check': 'mysql -phidden', a: 'b' })).toEqual({ a: 'b' });
});

it('adds the ports of expose, which a running container may lack', () => {
  const { containers } = observer({ expose: ['80', '53-54/udp', '9-1'] })({ n2: {} });
  expect(containers[0]?.exposed).toEqual(['80/tcp', '53/udp', '54/udp']);
});

it("gives a container its slot's host name, which is a reader's name for a server of 0.3.0", () => {
  const { containers } = observer({}, 'default', '10')({ n2: {} });
  const hostname = derivedHostname(dataSetOf('web', 0));
  const namesFor = (taskId: string) => namedByHostname(containers, [{ socket: '', taskId, networks: [] }]);
  expect([...namesFor('proxy'), ...namesFor('web')]).toMatchObject([{ hostname, name: 'web-1' }, { name: hostname }]);
});

it('follows a failover at once', () => {
  const look = observer();
  const successor = { generation: { epoch: 1, g: 2 } };
  expect(shown(look({ n2: {} }, 'suspect'))).toEqual(['on-n2 healthy']);
  expect(shown(look({ n2: {} }, 'dead'))).toEqual([]);
  expect(shown(look({ n2: {}, n3: { ...successor, health: 'starting' } }, 'dead'))).toEqual(['on-n3 starting']);
  expect(shown(look({ n2: {}, n3: successor }))).toEqual(['on-n3 healthy']);
});

it("keeps a container while its machine's agent restarts", () => {
  const look = observer();
  for (const reports of [{ n2: {} }, {}, { n2: { state: 'preparing' } }, { n2: { health: 'starting' } }] as const)
    expect(shown(look(reports))).toEqual(['on-n2 healthy']);
  expect(shown(look({ n2: { state: 'stopping' } }))).toEqual([]);
});

it('asks for the labels of a new version before it lists it', () => {
  const listing = observer()({ n2: { specVersion: 2 } });
  expect(listing.containers).toEqual([]);
  expect([...listing.sources]).toEqual([['web/2', { node: 'n2', id: 'on-n2' }]]);
});

it('leaves out other networks, processes, and the host network of other machines', () => {
  expect(observer({}, 'other')({ n2: {} }).sources.size).toBe(0);
  expect(shown(observer({ runtime: 'process', image: '' })({ n2: {} }))).toEqual([]);
  const onHost = observer({ networks: [{ name: 'host', aliases: [] }] }, 'host');
  expect(shown(onHost({ n2: {} }))).toEqual([]);
  expect(shown(onHost({ n1: {} }))).toEqual(['on-n1 healthy']);
});

/** The view of the network `front`, with every task running on n2 at an address that is its name. */
function listingOf(tasks: Record<string, Partial<TaskSpec>>) {
  const state = createState(createCatalog([]));
  const names = Object.keys(tasks);
  for (const draft of [init, admit('n2'), ...names.map((name) => submit(name, { runtime: 'docker', image: 'x' }))])
    apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command);
  for (const { spec } of state.tasks.values())
    Object.assign(spec, { networks: [{ name: 'front', aliases: [] }] }, tasks[spec.name]);
  const running = { slot: 0, generation: { epoch: 1, g: 1 }, state: 'running', ports: [] };
  const replicas = names.map((name) => ({
    ...running,
    taskId: name,
    handle: name,
    health: name === 'checked' ? 'healthy' : 'none',
    ...(!tasks[name]?.namespaces && { address: name }),
  }));
  return listContainers({
    state,
    facts: new Map([[nodeId('n2'), { copies: replicas } as unknown as NodeFacts]]),
    members: new Map(),
    self: nodeId('n1'),
    readers: [{ socket: 'a.sock', taskId: 'proxy', networks: ['front'] }],
    metadata: new Map(names.map((name) => [`${name}/1`, METADATA])),
    previous: undefined,
  });
}

it('shows a container that joins the network of another at that address', () => {
  const joins = { networks: [{ name: 'none', aliases: [] }], namespaces: { network: 'vpn' } };
  expect(listingOf({ vpn: {}, app: joins }).containers).toMatchObject([
    { name: 'vpn-1' },
    { name: 'app-1', address: 'vpn', networks: [{ name: 'front' }] },
  ]);
});

it('never shows a one-off task of a checked service as ready, nor a replica without a container', () => {
  const listing = listingOf({
    checked: { stack: 's', service: 'a' },
    tool: { stack: 's', oneOff: { service: 'a' } },
    other: { stack: 's', oneOff: { service: 'b' } },
    held: { volumesOnly: true },
  });
  expect(shown(listing)).toEqual(['checked healthy', 'tool starting', 'other none']);
});
