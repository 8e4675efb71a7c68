import { describe, expect, it } from 'vitest';
import { networkDocument } from '#cli/commands/task/network-options.ts';
import { withBarredMachines } from '#core/master/place-on-cluster.ts';
import { place } from '#core/scheduling/scheduling.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { Scope } from '#features/cluster/api-access/scope.ts';
import { refusedFields } from '#features/cluster/api-access/scope-specs.ts';
import { buildZone } from '#features/network/dns/core.ts';
import { routesOn } from '#features/network/https-domains/core/served-routes.ts';
import { serviceDirectory } from '#features/network/service-network/core.ts';
import { asPublishedOn, type Firewall } from '#features/network/service-network/core/sites.ts';
import { buildRules } from '#features/network/service-network/core/rules.ts';
import { misplacement, publishedOn, publishedOnlyBy, siteWarnings } from '#features/network/sites/core/views.ts';
import { type NodeId, nodeId } from '#model/ids.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { documentOf } from '#model/task-document-of.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { assign } from '#test/core/state/fixtures.ts';
import { sampleInput, sampleService } from '#test/fixtures/network-rules.ts';
import { taskSpec } from '#test/model/fixtures.ts';
import { at, DB, twoHomes } from './fixtures.ts';

const HOST_PORT = { host: 80, container: 8080, protocol: 'tcp' } as const;

it('a machine of another site has only the loopback ports of a task in its directory', () => {
  const { state, up } = twoHomes();
  const loopback = { ...HOST_PORT, hostIp: '127.0.0.1', everyMachine: true } as const;
  up('shop', 'a', { db: { ...DB, ports: [...(DB.ports ?? []), loopback] } });
  const portsOn = (self: string) =>
    serviceDirectory({ self: nodeId(self), state, facts: new Map(), members: new Map() })[0]?.spec.ports.map(
      ({ host }) => host,
    );
  expect([portsOn('b'), portsOn('vm')]).toEqual([[5432, 80], [80]]);
});

it("a limited loopback port answers on the stack's first machine and where its service runs", () => {
  const { state, run, up } = twoHomes();
  up('shop', 'a', { db: { ...DB, ports: [{ ...HOST_PORT, hostIp: '127.0.0.1', everyMachine: true, limited: true }] } });
  run(assign(taskNamed(state, 'shop-db')?.id ?? expect.unreachable(), 0, 1, 'b'));
  const isOpen = (self: NodeId): boolean =>
    serviceDirectory({ self, state, facts: new Map(), members: new Map() })[0]?.spec.ports.length === 1;
  expect([...state.peers.keys()].filter(isOpen)).toEqual(['a', 'b']);
});

it("an adopted stack's loopback port answers only where its programs are, unless its file asks for more", () => {
  const { state, run, up, submit } = twoHomes();
  const port = { ...HOST_PORT, hostIp: '127.0.0.1', everyMachine: true } as const;
  up('shop', 'a', { db: { ...DB, ports: [port, { ...port, host: 81, explicit: true }] } });
  const adoption = { phase: 'adopted', attempt: '', node: nodeId('a'), at: 0, choices: {} };
  const openOn = (host: number, isAdopted = true) =>
    [...state.peers.keys()].filter((self) => {
      const seen = { ...state, tables: new Map(state.tables) };
      if (isAdopted) seen.tables.set('adoption', new Map([['shop', adoption]]));
      const services = serviceDirectory({ self, state: seen, facts: new Map(), members: new Map() });
      return services.some(({ spec }) => spec.ports.some((one) => one.host === host));
    });
  const all = ['vm', 'a', 'b', 'x'];
  expect([openOn(80), openOn(81), openOn(80, false)]).toEqual([['a'], all, all]);
  run(assign(taskNamed(state, 'shop-db')?.id ?? expect.unreachable(), 0, 1, 'x'));
  expect(openOn(80)).toEqual(['a', 'x']);
  submit('hub', 'a', { runtime: 'docker', image: 'hub', networks: [{ name: 'host', aliases: [] }] });
  run(assign(taskNamed(state, 'hub')?.id ?? expect.unreachable(), 0, 1, 'b'));
  expect(openOn(80)).toEqual(['a', 'b', 'x']);
});

it('no relay leads past the rules in DOCKER-USER', () => {
  const cluster = twoHomes();
  cluster.up('shop', 'a', { db: DB });
  const portsWith = (firewall: Firewall) => {
    cluster.places.set('a', { ...at('home', 10), firewall });
    cluster.settle();
    return asPublishedOn(cluster.state, nodeId('a'), cluster.specOf('shop-db')).spec.ports;
  };
  expect(portsWith({ digest: 'four' })).toEqual(DB.ports);
  expect(portsWith({ digest: 'six', hasIpv6Rules: true })).toEqual([{ ...DB.ports?.[0], family: 'ipv4' }]);
  cluster.state.tables.delete('network-config');
  expect(portsWith({ digest: 'four' })).toEqual([]);
});

it('the host port of a replica that runs at another site already is refused', () => {
  const service = sampleService(0, 1);
  const chainsOf = (more: object) => buildRules(sampleInput([{ ...service, spec: taskSpec({}), ...more }])).chains;
  const match = `ip daddr ${service.replicas[0]?.address} tcp dport 8080 goto refuse`;
  expect(chainsOf({}).has('unpublished_forward')).toBe(false);
  for (const hook of ['forward', 'output'])
    expect(
      chainsOf({ unpublished: [HOST_PORT] })
        .get(`unpublished_${hook}`)
        ?.rules.at(-1),
    ).toContain(match);
});

describe('a replica may run on the VM', () => {
  it.each<[string, Partial<TaskSpec>, boolean]>([
    ['with an ingress port', DB, true],
    ['with a loopback port', { ...DB, ports: [{ ...HOST_PORT, hostIp: '127.0.0.1' }] }, true],
    ['with a host port', { ...DB, ports: [HOST_PORT] }, false],
    ['with a host port and publishOn', { ...DB, ports: [HOST_PORT], publishOn: ['vm'] }, true],
    ['with a host port and a constraint', { ...DB, ports: [HOST_PORT], constraints: ['node.name==vm'] }, false],
    ['as a process behind the relay', { ports: DB.ports ?? [], runtime: 'process' }, false],
    ['on the network host', { ...DB, ports: [], networks: [{ name: 'host', aliases: [] }] }, false],
    [
      'on the network host, by name',
      { ...DB, ports: [], networks: [{ name: 'host', aliases: [] }], constraints: ['node.name==vm'] },
      true,
    ],
  ])('%s: %#', (_name, fields, mayRun) => {
    const { state, submit, specOf } = twoHomes();
    submit('web', 'a', fields);
    const request = withBarredMachines(state, { taskId: 'web', slot: 0, spec: specOf('web'), avoid: new Map() });
    const [placed] = place([request], [candidate('vm')], { imagesElsewhere: ['db'] });
    expect(placed?.ok === false ? placed.rejections.map(({ filter }) => filter) : []).toEqual(mayRun ? [] : ['site']);
  });
});

it('a service prefers its own site, and reaches the LAN of another only if it was sent there', () => {
  const { state, up, specOf } = twoHomes();
  up('shop', 'a', {
    db: DB,
    pinned: { ...DB, ports: [], constraints: ['node.name==x'] },
    all: { ...DB, ports: [], publishOn: 'all' },
  });
  const placedOn = (...names: string[]) => {
    const request = withBarredMachines(state, { taskId: 'db', slot: 0, spec: specOf('shop-db'), avoid: new Map() });
    const busy = names.map(candidate).map((one) => ({ ...one, load: one.name === 'b' ? 1 : 0 }));
    const [placed] = place([request], busy, { imagesElsewhere: ['db'] });
    return placed?.ok && placed.node;
  };
  expect([placedOn('vm', 'x', 'b'), placedOn('vm')]).toEqual(['b', 'vm']);
  const closedOn = (self: string) =>
    Object.fromEntries(
      serviceDirectory({ self: nodeId(self), state, facts: new Map(), members: new Map() }).flatMap(
        ({ spec, closedSubnets }) => (closedSubnets ? [[spec.name, closedSubnets]] : []),
      ),
    );
  expect(closedOn('b')).toEqual({});
  expect(closedOn('x')).toEqual({ 'shop-db': ['192.168.1.0/24'], 'shop-all': ['192.168.1.0/24'] });
  expect(closedOn('vm')['shop-db']).toEqual([]);
});

it("a port at a machine's address keeps its replica on that machine", () => {
  const { state, submit, specOf } = twoHomes();
  const rejectedOn = (hostIp: string, name: string) => {
    submit(`web${state.applied}`, 'a', { ...DB, ports: [{ ...HOST_PORT, hostIp }] });
    const spec = specOf(`web${state.applied - 1}`);
    return withBarredMachines(state, { taskId: 'web', slot: 0, spec, avoid: new Map() }).whyBarred?.(nodeId(name));
  };
  expect(rejectedOn('192.168.1.10', 'b')).toBe('lacks the address 192.168.1.10 of its port');
  expect([rejectedOn('192.168.1.10', 'a'), rejectedOn('127.0.0.1', 'b'), rejectedOn('192.168.1.99', 'b')]).toEqual([
    undefined,
    undefined,
    undefined,
  ]);
});

const candidate = (name: string): Parameters<typeof place>[1][number] => ({
  ...{
    id: nodeId(name),
    name,
    labels: {},
    os: 'linux',
    arch: 'amd64',
    cpus: 4,
    memoryBytes: 2 ** 33,
    gpus: 0,
    load: 0,
  },
  ...{ devices: [], runtimes: ['docker', 'process'], images: ['*'], canFence: true, replicasOf: new Map() },
  hostAccess: { allow: ['host-network'], paths: [] },
  used: { cpus: 0, memoryBytes: 0, gpus: 0, replicas: 0, hostPorts: new Set() },
});

it('DNS for the LAN leads to the machines that publish a replica of another site', () => {
  const machine = (name: string, ip: string) => ({ name, addresses: [ip] });
  const replica = {
    slot: 0,
    machine: machine('vm', '203.0.113.7'),
    entrances: [machine('a', '192.168.1.10')],
    healthy: true,
    ports: [],
  };
  const tasks = [{ name: 'db', networks: [], ingress: DB.ports ?? [], replicas: [replica] }];
  const { external } = buildZone({ domain: 'x', master: undefined, machines: [], tasks, clients: [] });
  expect(external.flatMap((one) => (one.type === 'address' ? one.addresses : []))).toEqual(
    Array(3).fill('192.168.1.10'),
  );
});

it("a proxy serves the domains of its site, and keeps the directives of another site's part of a name", () => {
  const { state, up } = twoHomes();
  const domain = (name: string, more = {}) => ({ ...DB, ports: [], domains: [{ name, port: 80, ...more }] });
  up('home', 'a', { nas: domain('nas.lan'), root: domain('example.org', { directives: 'basic_auth' }) });
  up('public', 'vm', { api: domain('example.org', { path: '/api' }) });
  const servedOn = (node: string) => {
    const { routes, foreign } = routesOn({ state, facts: new Map() }, nodeId(node));
    return routes.map((route) => (foreign.has(route) ? `closed ${route.key}` : route.key));
  };
  expect(servedOn('vm')).toEqual(['closed example.org', 'example.org/api']);
  expect(servedOn('b')).toEqual(['example.org', 'closed example.org/api', 'nas.lan']);
  expect(servedOn('x')).toEqual([]);
});

it('plans and listings say where a port answers, why, and what opens it elsewhere', () => {
  const cluster = twoHomes();
  const { state } = cluster;
  cluster.places.set('a', { ...at('home', 10), firewall: { digest: 'rules' } });
  cluster.settle();
  const spec = taskSpec({ ...DB, name: 'shop-db', stack: 'shop' });
  expect(siteWarnings(state, spec, nodeId('a'))).toEqual([
    'shop-db is not published on vm, x, which are not on the LAN of a, where it was deployed; to publish it there, add x-task-org: { publishOn: [vm, x] }',
    'shop-db is not published on b, which lacks the firewall rules that a has in DOCKER-USER; to publish it there, add x-task-org: { publishOn: [b] }',
  ]);
  expect(siteWarnings(state, { ...spec, publishOn: ['vn'] }, nodeId('a')).join()).toContain('no machine is named vn');
  cluster.submit('web', 'a', { ...DB, ports: [HOST_PORT] });
  expect(publishedOn(state, { ...cluster.specOf('web'), ...DB })).toEqual(['a']);
  expect(['a', 'b'].map((node) => publishedOnlyBy(state, nodeId(node), () => true))).toEqual([['web'], []]);
  const web = () => taskNamed(state, 'web') ?? expect.unreachable();
  cluster.run(assign(web().id, 0, 1, 'b'));
  expect(misplacement(state, web(), 0)?.cause).toContain('DOCKER-USER');
});

it('a limited token keeps or narrows publishOn, and opens nothing more at another site', () => {
  const { state, up, specOf } = twoHomes();
  up('shop', 'a', { db: { ...DB, publishOn: ['vm', 'x'] }, app: { ...DB, ports: [] } });
  const isRefused = (name: string, change: Partial<TaskSpec>): boolean =>
    refusedFields(
      { stacks: ['shop'], state } as unknown as Scope,
      'shop',
      { ...specOf(name), ...change },
      specOf(name),
    ).some(({ field }) => field === 'publishOn');
  expect([isRefused('shop-db', { image: 'db:2' }), isRefused('shop-db', { publishOn: ['vm'] })]).toEqual([
    false,
    false,
  ]);
  expect(isRefused('shop-db', { publishOn: 'all' })).toBe(true);
  expect(isRefused('shop-db', { ports: [HOST_PORT] })).toBe(true);
  expect(isRefused('shop-app', { publishOn: ['vm'] })).toBe(true);
});

it.each([
  [
    ['vm', 'x'],
    ['vm', 'x'],
  ],
  [['all'], 'all'],
])('--publish-on %j reaches the spec, and an export', (publishOn, stored) => {
  const { address: _address, ...fields } = networkDocument({ publish: ['80'], publishOn });
  const parsed = parseTaskDocument({ name: 'web', image: 'web', ...fields });
  expect(parsed.ok && documentOf(parsed.spec).publishOn).toEqual(stored);
});
