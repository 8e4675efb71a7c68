import { describe, expect, it, vi } from 'vitest';
import type { ControllerContext } from '#core/peer/controllers.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { addressController } from '#features/network/https-domains/core/address.ts';
import { addressUse, lanRefusal } from '#features/network/https-domains/core/address-use.ts';
import { hookEnvironment, hookOutcome } from '#features/network/https-domains/core/hook.ts';
import { hookController } from '#features/network/https-domains/core/hook-controller.ts';
import { managedTaskController } from '#features/network/https-domains/core/managed-tasks.ts';
import { ADDRESS_TASK, type DomainSettings, PROXY_TASK } from '#features/network/https-domains/model.ts';
import { checkReach, reachProblems } from '#features/network/https-domains/service/reach.ts';
import type { AddressReport } from '#features/network/service-network/model.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, monoMs, nodeId, taskId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { admit, assign, type Draft, end, init, peer, remove, START, submit } from '#test/core/state/fixtures.ts';

const challenges = vi.hoisted((): { name: string; value: string }[] => []);
vi.mock(import('#features/network/https-domains/core/certificates.ts'), async (original) => ({
  ...(await original()),
  dnsChallenges: () => challenges,
}));

const NODES = ['n1', 'n2', 'n3'] as const;
const HOOK = {
  onPartition: 'stop',
  restart: { policy: 'no', maxAttempts: 0, backoffMs: 100, backoffCapMs: 100 },
} as const;
const ALL = '203.0.113.1 203.0.113.2 203.0.113.3';

/** Three machines with healthy proxies, a domain, and the task `dns`, which has run once. */
function cluster(settings: DomainSettings = { hook: 'dns' }) {
  challenges.length = 0;
  const state = createState(createCatalog(FEATURE_CORES));
  let now = 0;
  const run = (draft: Draft) => {
    const bytes = encodeCommand({ by: 'n1', at: START + now, ...draft } as Command);
    return applyEntry(state, logIndex(state.applied + 1), bytes).result;
  };
  const machine = (id: string) => ({
    ...peer(id, { labels: { 'public-address': `203.0.113.${id[1]}` } }),
    condition: 'ok',
    health: 'healthy',
    runtimes: ['docker'],
    faults: [] as { affects: string[] }[],
  });
  const machines = { n1: machine('n1'), n2: machine('n2'), n3: machine('n3') };
  const task = (name = 'dns') => taskNamed(state, name) as TaskRecord;
  const slot = (name = 'dns') => task(name).slots[0] as SlotRecord;
  const facts = () =>
    new Map(
      Object.entries(machines).map(([id, one]) => {
        const proxy = { taskId: task(PROXY_TASK)?.id, state: 'running', health: one.health };
        return [id, { ...one, copies: [proxy] }];
      }),
    );
  const newMaster = () => [managedTaskController, addressController, hookController].map((one) => one.create());
  let steps = newMaster();
  const condition = (id: 'n1') => ({ kind: machines[id].condition });
  function wait(seconds: number): void {
    const view = { state, self: 'n1', condition, isAlive: (id: 'n1') => condition(id).kind === 'ok' };
    for (const until = now + seconds * 1000; now < until; now += 500)
      for (const step of steps) {
        const ctx = { ...view, facts: facts(), wall: START + now } as unknown as ControllerContext;
        for (const command of step(ctx, monoMs(now)).commands ?? []) expect(run(command)).toEqual({ ok: true });
      }
  }
  /** Returns the environment of the run. */
  function start(name = 'dns', node = 'n1') {
    expect(run(assign(task(name).id, 0, slot(name).generation.g + 1, node))).toEqual({ ok: true });
    return hookEnvironment(state, task(name).id);
  }
  const exit = (outcome?: 'failed') => run(end(task().id, 0, slot().generation.g, outcome));
  /** Completes the run that is due, if any, and returns its addresses. */
  function addressesAfter(seconds: number): string | undefined {
    wait(seconds);
    if (slot().state.kind !== 'pending') return undefined;
    const environment = start();
    exit();
    return environment?.TASKORG_ADDRESSES;
  }
  const problems = (leader: string | null = 'n1') => {
    const peer = { state: () => state, facts, leader: () => leader, consensus: () => ({ membership: { voters: [] } }) };
    return reachProblems(peer as never, new Map(), START + now).join('\n');
  };

  for (const draft of [init, admit('n2'), admit('n3')]) run(draft);
  run({ type: 'setting.set', key: VERSION_SETTING, value: '10' });
  run(submit('dns', HOOK));
  const firstEnvironment = start();
  exit();
  run(submit('shop', { domains: [{ name: 'shop.example.org', port: 80 }] }));
  run({ type: 'feature', name: 'domain.configure', body: { set: settings, reset: [] } });
  const changeMaster = () => {
    steps = newMaster();
  };
  return {
    state,
    run,
    machines,
    task,
    slot,
    wait,
    start,
    exit,
    addressesAfter,
    problems,
    changeMaster,
    firstEnvironment,
  };
}

function settled() {
  const c = cluster();
  expect(c.addressesAfter(10)).toBe(ALL);
  return c;
}
const drain = (id: string): Draft => ({ type: 'peer.update', nodeId: nodeId(id), patch: { availability: 'drain' } });

describe('the hook', () => {
  it('gets the whole state once it is named, and is not run again by a new master', () => {
    const c = cluster();
    expect(c.firstEnvironment).toBeUndefined();
    expect(hookOutcome(c.state)).toBe('running');
    c.wait(1);
    expect(c.start()).toEqual({ TASKORG_ADDRESSES: ALL, TASKORG_DOMAINS: 'shop.example.org', TASKORG_CHALLENGES: '' });
    expect(hookEnvironment(c.state, taskId('shop'))).toBeUndefined();
    c.exit();
    c.changeMaster();
    expect(c.addressesAfter(60)).toBeUndefined();
    expect([hookOutcome(c.state), c.problems()]).toEqual(['applied', '']);
  });

  it('drops a dead machine at once, and takes it back when it has settled', () => {
    const c = settled();
    c.machines.n2.condition = 'unsure';
    expect(c.addressesAfter(20)).toBeUndefined();
    c.machines.n2.condition = 'lost';
    expect(c.addressesAfter(0.5)).toBe('203.0.113.1 203.0.113.3');
    c.machines.n2.condition = 'ok';
    expect(c.addressesAfter(4)).toBeUndefined();
    expect(c.addressesAfter(2)).toBe(ALL);
  });

  it('drops a drained machine, and one whose proxy stays unhealthy', () => {
    const c = settled();
    c.run(drain('n3'));
    expect(c.addressesAfter(0.5)).toBe('203.0.113.1 203.0.113.2');
    c.machines.n2.health = 'starting';
    expect(c.addressesAfter(2)).toBeUndefined();
    expect(c.addressesAfter(2)).toBe('203.0.113.1');
  });

  it('never gets an empty set because everything is down', () => {
    const c = cluster();
    for (const id of NODES) c.machines[id].health = 'unhealthy';
    expect(c.addressesAfter(5)).toBe(ALL);
    c.machines.n2.health = 'healthy';
    expect(c.addressesAfter(0.5)).toBe('203.0.113.2');
    c.machines.n2.condition = 'lost';
    expect(c.addressesAfter(60)).toBeUndefined();
  });

  it('does not count a run that started with older input, also under a new master', () => {
    const c = cluster();
    c.wait(1);
    c.start();
    challenges.push({ name: '_acme-challenge.example.org', value: 'abc' });
    c.wait(1);
    expect(c.slot().state.kind).toBe('assigned');
    c.changeMaster();
    c.exit();
    expect(hookOutcome(c.state)).toBe('running');
    c.wait(0.5);
    expect(c.start()?.TASKORG_CHALLENGES).toBe('_acme-challenge.example.org=abc');
    c.exit();
    expect(hookOutcome(c.state)).toBe('applied');
    challenges.push({ name: '_acme-challenge.example.net', value: 'def' });
    expect(hookOutcome(c.state)).toBe('running');
  });

  it('is not applied until it has run with a new name', () => {
    const c = settled();
    c.run(submit('blog', { domains: [{ name: 'blog.example.org', port: 80 }] }));
    expect(hookOutcome(c.state)).toBe('running');
    expect(c.addressesAfter(0.5)).toBe(ALL);
    expect(hookOutcome(c.state)).toBe('applied');
  });

  it('is retried with back-off, and is a problem until it succeeds', () => {
    const c = cluster();
    c.wait(1);
    for (const seconds of [2, 4, 8]) {
      c.start();
      c.exit('failed');
      c.wait(seconds);
      expect(c.slot().state.kind).toBe('failed');
      c.wait(0.5);
      expect(hookOutcome(c.state)).toBe('failed');
      expect(c.problems()).toContain('the hook has failed (exit code 1)');
    }
    expect([c.addressesAfter(0), c.problems()]).toEqual([ALL, '']);
  });

  it('is stopped and repeated when it hangs', () => {
    const c = cluster();
    c.wait(1);
    c.start();
    c.wait(40);
    expect(c.problems()).toContain('has not finished');
    c.wait(270);
    expect(c.problems()).toContain('did not finish within 5 minutes');
    expect(c.addressesAfter(0)).toBe(ALL);
  });

  it('is a problem while it is stopped or missing, and a successor of its name runs', () => {
    const c = settled();
    c.run({ type: 'task.desire', taskId: taskId('dns'), desired: 'stopped', restart: false });
    c.run(drain('n3'));
    expect(c.addressesAfter(5)).toBeUndefined();
    expect(c.problems()).toContain('task-org start dns');
    c.run(remove('dns'));
    expect(c.problems()).toContain('there is no task dns');
    c.run(submit('other', { ...HOOK, name: 'dns' }));
    expect(c.addressesAfter(1)).toBe('203.0.113.1 203.0.113.2');
  });

  it('gets only IP addresses from labels, and none from a machine without one', () => {
    const c = cluster();
    c.machines.n1.labels = { 'public-address': '2001:DB8::1, 10.0.0.1 $(reboot) fe80::1%eth0 10.0.0.256' };
    c.machines.n2.labels = {};
    c.machines.n2.addresses = ['/ip4/11.0.0.2/tcp/7420'];
    expect(c.addressesAfter(1)).toBe('10.0.0.1 2001:db8::1 203.0.113.3');
    expect(c.problems()).toContain('public-address of n1');
  });

  it('gets the global addresses of the machines if none has the label', () => {
    const c = cluster();
    for (const id of NODES) c.machines[id].labels = {};
    expect(c.addressesAfter(1)).toBe('');
    expect(c.problems()).toContain('no machine is public');
    const ips = ['ip4/11.0.0.2', 'ip4/100.64.0.1', 'ip4/127.0.0.1', 'ip6/2a00::2', 'ip6/fd00::2', 'dns/example.org'];
    c.machines.n2.addresses = [...ips.map((ip) => `/${ip}/tcp/7420`), '/ip4/11.0.0.9/tcp/7420/p2p/n3/p2p-circuit'];
    expect(c.addressesAfter(1)).toBe('11.0.0.2 2a00::2');
  });

  it.each<[Partial<TaskSpec>, string]>([
    [{ replicas: 2 }, 'set replicas: 1'],
    [{ restart: { ...HOOK.restart, policy: 'always' } }, 'set restart: no'],
    [{ onPartition: 'keep' }, 'set onPartition: stop'],
    [{ autoRemove: true }, 'leave out autoRemove'],
    [{ stack: 'ci' }, 'a limited token may change'],
  ])('cannot be or become %j', (fields, step) => {
    const c = cluster();
    const token = { id: 't', name: 'ci', role: 'operator', kind: 'token', stacks: ['ci'], hash: '0'.repeat(64) };
    const body = { ...token, expiresAt: null, createdAt: START, createdBy: 'admin' };
    c.run({ type: 'feature', name: 'api-token.create', body });
    c.run(submit('other', { ...HOOK, ...fields }));
    expect(() => checkReach(c.state, { hook: 'other' })).toThrow(step);
    const update = c.run({ type: 'task.update', taskId: taskId('dns'), spec: { ...c.task().spec, ...fields } });
    expect(update).toMatchObject({ reason: expect.stringContaining(step) });
  });
});

describe('the floating address', () => {
  const address = '192.168.1.50';

  it('is held while there is a domain, and by no other task', () => {
    const c = cluster({ address });
    expect(
      c.run(submit('thief', { address, onPartition: 'stop', networks: [{ name: 'host', aliases: [] }] })),
    ).toMatchObject({
      reason: expect.stringContaining('is that of the domains'),
    });
    c.wait(1);
    expect(c.task(ADDRESS_TASK).spec).toMatchObject({ address, onPartition: 'stop', replicas: 1 });
    expect(c.problems()).toContain('no proxy has the address');
    expect(c.problems(null)).toContain('needs a majority');
    expect(() => checkReach(c.state, { address })).not.toThrow();
    c.run(remove('shop'));
    c.wait(1);
    expect(c.task(ADDRESS_TASK)).toBeUndefined();
  });

  it('is refused if it is invalid or taken', () => {
    const c = cluster({});
    c.run(submit('owner', { address, onPartition: 'stop', networks: [{ name: 'host', aliases: [] }] }));
    expect(() => checkReach(c.state, { address })).toThrow('is taken by task owner');
    for (const bad of ['127.0.0.1', '2001:db8::1', '192.168.1.50/24'])
      expect(() => checkReach(c.state, { address: bad })).toThrow('expected an IPv4 address');
  });

  it('leaves a machine without a healthy proxy, and tries each that has one', () => {
    const c = cluster({ address });
    c.wait(1);
    c.start(ADDRESS_TASK, 'n1');
    for (const id of NODES) c.machines[id].runtimes = [];
    c.wait(10);
    expect(c.slot(ADDRESS_TASK).state).not.toHaveProperty('move');
    c.machines.n2.runtimes = c.machines.n3.runtimes = ['docker'];
    c.wait(1);
    expect(c.slot(ADDRESS_TASK).state).toMatchObject({ move: { to: 'n2' } });
    c.wait(5);
    expect(c.slot(ADDRESS_TASK).state).toMatchObject({ move: { to: 'n3' } });
  });
});

describe("the cluster's address", () => {
  const address = '192.168.1.50';
  const configure = (set: DomainSettings, ...reset: string[]): Draft => ({
    type: 'feature',
    name: 'domain.configure',
    body: { set, reset },
  });
  const port = { host: 8080, container: 80, protocol: 'tcp' } as const;
  const container = (...ports: TaskSpec['ports']) => ({ runtime: 'docker', image: 'x', ports }) as const;

  function withoutDomains(runtimes = ['docker', 'process']) {
    const c = cluster({});
    for (const id of NODES) c.machines[id].runtimes = runtimes;
    c.run(remove('shop'));
    c.run({ type: 'setting.set', key: VERSION_SETTING, value: '11' });
    return c;
  }

  /** Puts machines on the service network. */
  function connect(c: ReturnType<typeof cluster>, ...numbers: number[]): void {
    c.run({
      type: 'feature',
      name: 'network.configure',
      body: { values: { range: '10.200.0.0/14' }, overwrite: true },
    });
    for (const n of numbers) {
      const body = { address: `192.168.1.${n}`, mtu: 1500, publicKey: `${'A'.repeat(43)}=` };
      expect(c.run({ type: 'feature', name: 'network.register', body, by: `n${n}` } as Draft)).toEqual({ ok: true });
    }
  }

  it('is held by a process, which a first domain does not replace, until it is removed', () => {
    const c = withoutDomains();
    c.run(configure({ address, holdAddress: true }));
    c.wait(1);
    const { spec } = c.task(ADDRESS_TASK);
    expect(spec).toMatchObject({ runtime: 'process', address, onPartition: 'stop', managed: true });
    expect(c.task(PROXY_TASK)).toBeUndefined();
    c.run(submit('site', { domains: [{ name: 'example.org', port: 80 }] }));
    c.wait(1);
    expect(c.task(ADDRESS_TASK).spec).toEqual(spec);
    c.run(configure({}, 'address'));
    c.wait(1);
    expect(c.task(ADDRESS_TASK)).toBeUndefined();
  });

  it('is not held without a domain if domain configure has set it', () => {
    const c = withoutDomains();
    c.run(configure({ address }));
    c.wait(1);
    expect(c.task(ADDRESS_TASK)).toBeUndefined();
  });

  it('is held by a container where processes are turned off', () => {
    const c = withoutDomains(['docker']);
    c.run(configure({ address, holdAddress: true }));
    c.wait(1);
    expect(c.task(ADDRESS_TASK).spec).toMatchObject({ runtime: 'docker', address });
  });

  it('leaves a machine whose service network is broken, for one that is on it', () => {
    const c = withoutDomains();
    connect(c, 1, 3);
    c.run(configure({ address, holdAddress: true }));
    c.wait(1);
    c.start(ADDRESS_TASK, 'n1');
    c.wait(10);
    expect(c.slot(ADDRESS_TASK).state).not.toHaveProperty('move');
    c.machines.n1.faults = [{ affects: ['service-network'] }];
    c.wait(4);
    expect(c.slot(ADDRESS_TASK).state).toMatchObject({ move: { to: 'n3' } });
  });

  it('is not recommended for one machine', () => {
    const c = withoutDomains();
    c.run(submit('web', container({ ...port, mode: 'ingress' })));
    connect(c, 1);
    expect(addressUse(c.state).isRecommended).toBe(false);
    connect(c, 2);
    expect(addressUse(c.state).isRecommended).toBe(true);
  });

  it('is recommended for a domain, or an ingress port that no address serves', () => {
    const withDomain = cluster({});
    connect(withDomain, 1, 2);
    expect(addressUse(withDomain.state).isRecommended).toBe(true);

    const c = withoutDomains();
    connect(c, 1, 2);
    c.run(submit('direct', container(port, { ...port, host: 9090, hostIp: '127.0.0.1' })));
    c.run(
      submit('own', {
        ...container({ ...port, host: 81, mode: 'ingress' }),
        address: '192.168.1.51',
        onPartition: 'stop',
      }),
    );
    expect(addressUse(c.state)).toMatchObject({
      isRecommended: false,
      unserved: [{ task: 'direct', port: '8080/tcp' }],
    });
    c.run(submit('web', container({ ...port, host: 82, mode: 'ingress' })));
    expect(addressUse(c.state)).toMatchObject({ isRecommended: true, ports: [{ port: '81/tcp' }, { port: '82/tcp' }] });
    c.run(configure({ address, holdAddress: true }));
    expect(addressUse(c.state)).toMatchObject({ isRecommended: false, address });
  });

  it.each<[AddressReport | undefined, AddressReport | undefined, string | undefined]>([
    [{ kind: 'free' }, { kind: 'elsewhere' }, undefined],
    [undefined, { kind: 'free' }, undefined],
    [
      { kind: 'free' },
      { kind: 'taken', by: '02:00:00:00:00:01' },
      'it is in use on the LAN, by the host 02:00:00:00:00:01',
    ],
    [{ kind: 'taken', by: '02:00:00:00:00:01' }, { kind: 'own' }, 'it belongs to the machine b'],
    [{ kind: 'elsewhere' }, { kind: 'elsewhere' }, "it is outside every machine's subnets"],
    [{ kind: 'unable', reason: 'no arping' }, undefined, 'a cannot hold it: no arping; b does not answer'],
  ])('is judged by the reports %j and %j', (a, b, refusal) => {
    expect(lanRefusal(new Map(Object.entries({ a, b })))).toBe(refusal);
  });
});
