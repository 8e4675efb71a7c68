import { describe, expect, it } from 'vitest';
import type { MemberStatus } from '#core/membership/types.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { networkDocument } from '#cli/commands/task/network-options.ts';
import { networkCore } from '#features/network/service-network/core/commands.ts';
import {
  addressesOf,
  type ServiceReplica,
  serviceDirectory,
} from '#features/network/service-network/core/directory.ts';
import { configOf, subnetOf, vipOf } from '#features/network/service-network/core/records.ts';
import type { Command } from '#model/commands.ts';
import type { NodeFacts, ReplicaFact } from '#model/facts.ts';
import { logIndex, nodeId, taskId } from '#model/ids.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { documentOf } from '#model/task-document-of.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { admit, assign, type Draft, init, remove, START, submit, update } from '#test/core/state/fixtures.ts';
import { stableEndpoints } from '#model/task-network.ts';

const container = { runtime: 'docker', image: 'x' } as const;
const endpoint = { address: '192.168.1.1', mtu: 1500, publicKey: `${'A'.repeat(43)}=` };
const command = (name: string, body: object): Draft => ({ type: 'feature', name: `network.${name}`, body });
const configure = (values: object, overwrite = true): Draft => command('configure', { values, overwrite });

/** Four machines, a task `web` on the first, and room for three subnets and 254 VIPs. */
function cluster() {
  const state = createState(createCatalog([networkCore]));
  const run = (draft: Draft, by = 'n1'): string => {
    const { result } = apply(state, logIndex(state.applied + 1), { ...draft, by, at: START } as Command);
    return result.ok ? 'ok' : result.reason;
  };
  const upgrade: Draft = { type: 'setting.set', key: 'cluster.version', value: '8' };
  const before = [init, admit('n2'), admit('n3'), admit('n4'), submit('web', container), assign('web', 0, 1, 'n1')];
  for (const draft of [...before, upgrade, configure({ range: '10.200.0.0/22' }), command('register', endpoint)])
    expect(run(draft)).toBe('ok');
  return { state, run };
}

describe('records', () => {
  it('gives each task its own lasting VIP, until the range is exhausted', () => {
    const { state, run } = cluster();
    const vip = vipOf(state, taskId('web'));
    run(update('web', { ...container, replicas: 2 }));
    for (let i = 0; i < 253; i++) run(submit(`t${i}`, container));
    expect(new Set([...state.tasks.keys()].flatMap((id) => vipOf(state, id) ?? [])).size).toBe(254);
    expect(run(submit('extra', container))).toContain('no address left');
    run(remove('web'));
    run(submit('next', container));
    expect(vipOf(state, taskId('next'))).toBe(vip);
  });

  it('keeps a subnet when the address changes, and says when none is left', () => {
    const { state, run } = cluster();
    for (const node of ['n2', 'n3', 'n2'])
      run(command('register', { ...endpoint, address: `192.168.1.${state.applied}` }), node);
    expect(subnetOf(state, nodeId('n2'))).toEqual({ subnet: '10.200.2.0/24', gateway: '10.200.2.1' });
    expect(run(command('register', endpoint), 'n4')).toContain('no subnet left');
  });

  it.each([
    [{ range: '10.1.0.0' }, 'expected a range'],
    [{ range: '10.1.2.0/16' }, 'use 10.1.0.0/16'],
    [{ range: '203.0.112.0/22' }, 'not private'],
    [{ range: '192.168.0.0/16' }, 'overlaps'],
    [{ range: '10.1.0.0/16' }, 'stop their tasks'],
    [{ domain: 'a..b' }, 'domain'],
  ])('refuses %j and changes nothing', (values, message) => {
    const { state, run } = cluster();
    expect(run(configure({ ...values, port: 1 }))).toContain(message);
    expect(configOf(state)).toEqual({ range: '10.200.0.0/22' });
  });

  it('moves a range by itself only while nobody has set it', () => {
    const state = createState(createCatalog([networkCore]));
    const run = (draft: Draft): boolean =>
      apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command).result.ok;
    const choose = (range: string, overwrite: boolean): boolean =>
      run(command('configure', { values: { range }, overwrite, isAutomatic: true }));
    run(init);
    run({ type: 'setting.set', key: 'cluster.version', value: '10' });
    expect([choose('10.200.0.0/14', false), choose('10.204.0.0/14', true)]).toEqual([true, true]);
    run(configure({ range: '10.204.0.0/14' }));
    expect([choose('10.208.0.0/14', true), configOf(state)]).toEqual([false, { range: '10.204.0.0/14' }]);
  });

  it('refuses a taken ingress port or address', () => {
    const { run } = cluster();
    const port = { host: 80, container: 80, protocol: 'tcp' } as const;
    const first = {
      ...container,
      onPartition: 'stop' as const,
      address: '192.168.1.50',
      ports: [{ ...port, mode: 'ingress' as const }],
    };
    const second = { ...first, ports: [{ ...port, host: 0 }] };
    expect([run(submit('a', first)), run(update('a', first))]).toEqual(['ok', 'ok']);
    expect(run(update('web', { ...container, ports: [port] }))).toContain('80/tcp is taken by task a');
    expect(run(submit('b', second))).toContain('192.168.1.50 is taken by task a');
    expect(run(submit('c', { ...second, address: endpoint.address }))).toContain('belongs to a machine');
  });

  it("gives a port on every machine's loopback to one task", () => {
    const { run } = cluster();
    const port = { host: 80, container: 80, protocol: 'tcp' } as const;
    const loopback = { ...port, hostIp: '127.0.0.1', everyMachine: true } as const;
    const publish = (other: TaskSpec['ports'][number]) => run(update('web', { ...container, ports: [other] }));
    expect(run(submit('a', { ...container, ports: [loopback] }))).toBe('ok');
    for (const other of [loopback, port, { ...port, hostIp: '127.0.0.1' }, { ...port, mode: 'ingress' as const }])
      expect(publish(other)).toContain('80/tcp is taken by task a');
    for (const other of [
      { ...loopback, hostIp: '::1' },
      { ...port, hostIp: '192.168.1.1' },
    ])
      expect(publish(other)).toBe('ok');
  });

  it('removes only unused networks', () => {
    const { run } = cluster();
    run(command('create', { name: 'back', labels: {} }));
    run(submit('a', { ...container, networks: [{ name: 'back', aliases: [] }] }));
    expect(run(command('remove', { name: 'back' }))).toContain('task a uses');
    run(remove('a'));
    expect(run(command('remove', { name: 'back' }))).toBe('ok');
  });
});

describe('directory', () => {
  /** Each call is one view of `web`: what each machine reports, and the status of n1. A replica's address is its machine's name. */
  function observer(stack?: string) {
    const { state: plain } = cluster();
    const tasks = new Map(
      Array.from(plain.tasks, ([id, task]) => [id, { ...task, spec: { ...task.spec, ...(stack && { stack }) } }]),
    );
    const state = { ...plain, tasks };
    let previous: readonly ServiceReplica[] = [];
    return (reports: Record<string, Partial<ReplicaFact>>, status: MemberStatus = 'alive') => {
      const base = {
        taskId: 'web',
        slot: 0,
        generation: { epoch: 1, g: 1 },
        state: 'running',
        health: 'healthy',
        handle: '',
        ports: [],
      };
      const facts = new Map(
        Object.entries(reports).map(([node, fact]) => [
          nodeId(node),
          { copies: [{ ...base, address: node, ...fact }] } as unknown as NodeFacts,
        ]),
      );
      const [web] = serviceDirectory({
        self: nodeId('n4'),
        state,
        facts,
        members: new Map([[nodeId('n1'), { status }]]),
        previous,
      });
      previous = web?.replicas ?? [];
      return { ready: addressesOf(web?.targets ?? []), connected: addressesOf(previous) };
    };
  }

  it('routes to healthy replicas, and lets the others finish their connections', () => {
    const view = observer();
    for (const n1 of [{ health: 'starting' }, { health: 'unhealthy' }, { state: 'stopping' }] as const)
      expect(view({ n1 })).toEqual({ ready: [], connected: ['n1'] });
    expect(view({ n1: { state: 'backoff' } }).connected).toEqual([]);
  });

  it("routes to a stack's running replicas only while none is healthy", () => {
    const view = observer('shop');
    expect(view({ n1: { health: 'starting' }, n2: { slot: 1, health: 'unhealthy' } }).ready).toEqual(['n1', 'n2']);
    expect(view({ n1: { health: 'starting' }, n2: { slot: 1 } }).ready).toEqual(['n2']);
    expect(view({ n1: { state: 'stopping' } }).ready).toEqual([]);
    const successor = { health: 'unhealthy', generation: { epoch: 1, g: 2 } } as const;
    expect(view({ n1: {}, n2: successor }, 'dead')).toEqual({ ready: ['n2'], connected: ['n2'] });
  });

  it('keeps a replica in rotation while an agent restarts', () => {
    const view = observer();
    for (const reports of [{ n1: {} }, {}, { n1: { state: 'preparing' } }, { n1: { health: 'starting' } }] as const)
      expect(view(reports, 'agent-down').ready).toEqual(['n1']);
  });

  it('gives up connections to a lost machine only once there is a replacement', () => {
    const view = observer();
    const n2 = { generation: { epoch: 1, g: 2 } };
    expect(view({ n1: {} }, 'dead')).toEqual({ ready: [], connected: ['n1'] });
    expect(view({ n1: {}, n2 }, 'dead')).toEqual({ ready: ['n2'], connected: ['n2'] });
    expect(view({ n1: {}, n2 }).ready).toEqual(['n2']);
  });
});

describe('task documents', () => {
  it('reads the flags of run, and writes them back', () => {
    const flags = networkDocument({
      publish: ['published=8080,target=80'],
      networkAlias: ['www'],
      address: '192.168.1.50',
    });
    const parsed = parseTaskDocument({ name: 'a', ...container, ...flags });
    expect(parsed).toMatchObject({
      spec: {
        onPartition: 'stop',
        networks: [{ name: 'default', aliases: ['www'] }],
        ports: [{ host: 8080, container: 80, mode: 'ingress' }],
      },
    });
    expect(parsed.ok && stableEndpoints(parsed.spec)).toEqual(['192.168.1.50:8080->80/tcp', '*:8080->80/tcp']);
    expect(parsed.ok && parseTaskDocument(documentOf(parsed.spec))).toEqual(parsed);
  });

  it('keep everyMachine only where it is true', () => {
    const port = { container: 80, host: 8080, hostIp: '::1' };
    const ports = [
      { ...port, everyMachine: true },
      { ...port, host: 8081, everyMachine: false },
    ];
    const parsed = parseTaskDocument({ name: 'a', ...container, ports });
    expect(parsed.ok && parsed.spec.ports.map((one) => 'everyMachine' in one)).toEqual([true, false]);
    expect(parsed.ok && stableEndpoints(parsed.spec)).toEqual(['[::1]:8080->80/tcp']);
    expect(parsed.ok && parseTaskDocument(documentOf(parsed.spec))).toEqual(parsed);
  });

  it.each([
    [{ ports: [{ container: 80, host: 80, everyMachine: true }] }, 'ports'],
    [{ ports: [{ container: 80, host: 80, hostIp: '192.168.1.1', everyMachine: true }] }, 'ports'],
    [{ ports: [{ container: 80, hostIp: '127.0.0.1', everyMachine: true }] }, 'ports'],
    [{ ports: [{ container: 80, host: 80, hostIp: '127.0.0.1', everyMachine: true, mode: 'ingress' }] }, 'ports'],
    [{ networks: ['a', 'a'] }, 'networks'],
    [{ networks: ['a; flush ruleset'] }, 'networks[0]'],
    [{ networks: ['a', 'host'] }, 'networks'],
    [{ networks: ['none'] }, 'ports'],
    [{ ports: [{ container: 80, mode: 'ingress' }] }, 'ports'],
    [{ address: '192.168.1.50/24' }, 'address'],
    [{ address: '192.168.1.50', replicas: 2 }, 'address'],
    [{ address: '192.168.1.50', onPartition: 'keep' }, 'address'],
    [{ address: '192.168.1.50', ports: [] }, 'address'],
  ])('refuses %j', (fields, path) => {
    expect(parseTaskDocument({ name: 'a', ...container, ports: [80], ...fields })).toMatchObject({
      issues: [{ path }],
    });
  });
});
