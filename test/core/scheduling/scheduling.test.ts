import * as fc from 'fast-check';
import { describe, expect, it } from 'vitest';
import { pinned } from '#test/fixtures/image-versions.ts';
import { place } from '#core/scheduling/scheduling.ts';
import type { Candidate, Placement, PlacementRequest } from '#core/scheduling/types.ts';
import { dataSetOf } from '#model/backups.ts';
import { matchesConstraint, parseConstraint } from '#model/constraint.ts';
import { type NodeId, nodeId } from '#model/ids.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskSpec } from '#test/model/fixtures.ts';

const GIB = 1024 ** 3;
const machine = (name: string, fields: Partial<Candidate> = {}): Candidate => ({
  id: nodeId(`id-${name}`),
  name,
  labels: {},
  os: 'linux',
  arch: 'x64',
  cpus: 4,
  memoryBytes: 8 * GIB,
  gpus: 0,
  devices: [],
  runtimes: ['docker', 'process'],
  images: ['nginx:1.27'],
  canFence: true,
  used: { cpus: 0, memoryBytes: 0, gpus: 0, replicas: 0, hostPorts: new Set() },
  replicasOf: new Map(),
  load: 0,
  ...fields,
});
const used = (fields: Partial<Candidate['used']>): Pick<Candidate, 'used'> => ({
  used: { cpus: 0, memoryBytes: 0, gpus: 0, replicas: 0, hostPorts: new Set(), ...fields },
});
const want = (
  taskId: string,
  spec: Partial<TaskSpec> = {},
  slot = 0,
  avoid: ReadonlyMap<NodeId, string> = new Map(),
): PlacementRequest => ({ taskId, slot, spec: taskSpec(spec), avoid });
const nodeOf = (p: Placement | undefined): string => (p?.ok ? p.node.slice(3) : `none: ${p?.reason}`);

it('uses emulation only where no native machine fits', () => {
  const spec = { runtime: 'docker', image: 'nginx:1.27', imagePins: [pinned(1)], cpus: 2 } satisfies Partial<TaskSpec>;
  const machines = [machine('arm', { arch: 'arm64', emulates: ['linux/amd64'] }), machine('pc')];
  const placed = place(
    ['a', 'b', 'c'].map((name) => want(name, spec)),
    machines,
  );
  expect(placed.map((one) => one.ok && one.node)).toEqual(['id-pc', 'id-pc', 'id-arm']);
});

it.each([
  ['a new task with a volume avoids a nearly full disk', 0.5, undefined, 'roomy'],
  ['data that must be fetched needs twice its size', 20, { holders: [nodeId('id-away')] }, 'roomy'],
  ['a holder needs its size once', 12, { holders: [nodeId('id-first')] }, 'first'],
  ['a holder without that room is passed over', 10, { holders: [nodeId('id-first')] }, 'roomy'],
  ['data that is in place stays', 0.5, { ranLast: nodeId('id-first') }, 'first'],
])('%s', (_, freeGib, data, expected) => {
  const request = {
    ...want('db', { volumes: [{ name: 'data', path: '/data', readOnly: false }] }),
    ...(data && { data: { ranLast: undefined, holders: [], sizeBytes: 10 * GIB, ...data } }),
  };
  const first = () => machine('first', { freeDiskBytes: freeGib * GIB });
  expect(nodeOf(place([request], [first(), machine('roomy', { freeDiskBytes: 100 * GIB })])[0])).toBe(expected);
  expect(nodeOf(place([request], [first()])[0])).toBe('first');
});

it('of the holders, the one with the most complete standby of this slot takes over, even if it is busier', () => {
  const request = want('db');
  const standby = (slot: number, percent: number) => [{ set: dataSetOf(request.spec.name, slot), percent }];
  const machines = [
    machine('a', { standbys: standby(1, 100) }),
    machine('b', { standbys: standby(0, 30) }),
    machine('c', { standbys: standby(0, 80), load: 0.9 }),
  ];
  const data = { ranLast: undefined, holders: machines.map(({ id }) => id) };
  expect(place([{ ...request, data }], machines).map(nodeOf)).toEqual(['c']);
});

it('a restored task stays on its machine, although another has a complete standby', () => {
  const machines = [
    machine('a', { standbys: [{ set: dataSetOf('db', 0), percent: 100 }] }),
    machine('b', { load: 0.9 }),
  ];
  const data = { ranLast: undefined, holders: machines.map(({ id }) => id), replacedOn: nodeId('id-b') };
  expect(place([{ ...want('db'), data }], machines).map(nodeOf)).toEqual(['b']);
});

it('a slow disk is avoided, unless the data is there or another replica is on the only other machine', () => {
  const list = [{ kind: 'disk-slow', affects: [], cause: 'its disk is slow', remedy: 'use a faster one' }];
  const machines = () => [machine('first', { faults: { list, candidates: [] } }), machine('second')];
  expect(place([want('web'), want('web', {}, 1)], machines()).map(nodeOf)).toEqual(['second', 'first']);
  const data = { ranLast: nodeId('id-first'), holders: [] };
  expect(place([{ ...want('db'), data }], machines()).map(nodeOf)).toEqual(['first']);
});

it('a task without data takes a nearly full disk like any other', () => {
  const machines = [machine('first', { freeDiskBytes: 0 }), machine('roomy', { freeDiskBytes: 100 * GIB })];
  expect(nodeOf(place([want('web')], machines)[0])).toBe('first');
});

describe('filters', () => {
  const docker = { runtime: 'docker', image: 'nginx:1.27' } as const;
  const port = { ports: [{ container: 80, host: 8080, protocol: 'tcp' as const }] };
  it.each<[string, Partial<TaskSpec>, Partial<Candidate>, string]>([
    ['constraint', { constraints: ['node.labels.zone==eu'] }, {}, 'does not match node.labels.zone==eu'],
    [
      'constraint',
      { constraints: ['nonsense'] },
      {},
      "expected KEY==VALUE or KEY!=VALUE, such as node.labels.zone==eu, found 'nonsense'",
    ],
    [
      'runtime',
      { runtime: 'process', stack: 'shop' },
      { runtimes: ['docker'] },
      'has no process runtime (shared volumes need it: start the peer with --runtime both)',
    ],
    ['runtime', docker, { runtimes: ['process'] }, 'has no docker runtime'],
    [
      'fence',
      { onPartition: 'stop' },
      { canFence: false },
      'cannot guarantee to stop a replica in time (its self-test failed), which onPartition: stop needs',
    ],
    ['image', { ...docker, image: 'redis' }, {}, 'has no image redis, and no other machine has it'],
    [
      'platform',
      { ...docker, imagePins: [pinned(1)] },
      { arch: 'arm64', images: ['*', 'nginx:1.27'] },
      'is linux/arm64, and nginx:1.27 is built for linux/amd64',
    ],
    [
      'platform',
      { ...docker, imagePins: [pinned(1, { variant: 'v3' })] },
      { arch: 'x64', cpuVariant: 'v2', images: ['*', 'nginx:1.27'] },
      'is linux/amd64/v2, and nginx:1.27 is built for linux/amd64/v3',
    ],
    [
      'image',
      { ...docker, imagePins: [pinned(1)] },
      { images: ['*'] },
      'has no image nginx:1.27, and no other machine has it',
    ],
    ['cpu', { cpus: 4 }, used({ cpus: 2.5 }), 'needs 4 cores, 1.5 free'],
    ['memory', { memoryBytes: 2 * GIB }, used({ memoryBytes: 7 * GIB }), 'needs 2 GiB of memory, 1 GiB free'],
    ['gpu', { gpus: 1 }, {}, 'needs 1 GPU, 0 free'],
    ['device', { devices: ['fpga'] }, { devices: ['tpu'] }, 'does not offer fpga'],
    ['host port', port, used({ hostPorts: new Set(['8080/tcp']) }), 'its port 8080/tcp is taken'],
  ])('%s: says why in plain words', (filter, spec, fields, reason) => {
    const [p] = place([want('t', spec)], [machine('node2', fields)]);
    expect(p).toMatchObject({ ok: false, rejections: [{ node: 'id-node2', filter, reason: `node2: ${reason}` }] });
    expect(place([want('t', {})], [machine('node2')])[0]?.ok).toBe(true);
  });
  it.each<[Partial<TaskSpec>, Partial<Candidate>, boolean]>([
    [{ constraints: ['node.platform.os==linux'] }, { os: 'Ubuntu 24.04 LTS' }, true],
    [{ constraints: ['node.platform.os==Ubuntu 24.04 LTS'] }, { os: 'Ubuntu 24.04 LTS' }, true],
    [{ constraints: ['node.platform.os!=linux'] }, { os: 'Ubuntu 24.04 LTS' }, false],
    [{ constraints: ['node.platform.os==linux'] }, { os: 'Darwin' }, false],
    [{ devices: ['/dev/ttyUSB0:/dev/radio:rw'] }, { devices: ['/dev/ttyUSB0'] }, true],
    [{ devices: ['/dev/zero:/dev/ttyUSB0:rwm', '/dev/null:/dev/dri', '/dev/full'] }, { devices: [] }, true],
    [{ devices: ['/dev/ttyUSB1'] }, { devices: ['serial', '/dev/ttyUSB0'] }, false],
  ])('%j fits %j: %s', (spec, fields, fits) => {
    expect(place([want('t', spec)], [machine('node2', fields)])[0]?.ok).toBe(fits);
  });
  it('a task with all GPUs shares its machine with no other GPU task', () => {
    const tasks = [want('all', { gpus: 1, allGpus: true }), want('one', { gpus: 1 })];
    for (const order of [tasks, [...tasks].reverse()])
      expect(place(order, [machine('node2', { gpus: 4 })]).map((p) => p.ok)).toEqual([true, false]);
  });
  it('take nothing away that would do', () => {
    const fits = {
      runtime: 'docker',
      image: 'docker.io/library/nginx:1.27',
      cpus: 1.5,
      memoryBytes: GIB,
      onPartition: 'stop',
      constraints: ['node.platform.arch==x86_64', 'node.name!=node3'],
      ...port,
    } as const;
    expect(
      nodeOf(
        place(
          [want('t', { ...fits, constraints: [...fits.constraints] })],
          [machine('node2', used({ cpus: 2.5, memoryBytes: 7 * GIB, hostPorts: new Set(['8080/udp', '80/tcp']) }))],
        )[0],
      ),
    ).toBe('node2');
  });
  it('leave out the machine to avoid', () => {
    const [p] = place([want('t', {}, 0, new Map([[nodeId('id-a'), 'was just lost']]))], [machine('a'), machine('b')]);
    expect(nodeOf(p)).toBe('b');
  });
  it('summed up for a person', () => {
    const small = { memoryBytes: GIB };
    const [p] = place(
      [want('t', { memoryBytes: 2 * GIB, constraints: ['node.labels.zone==eu'] })],
      [...['a', 'b', 'c'].map((n) => machine(n, { ...small, labels: { zone: 'eu' } })), machine('d'), machine('e')],
    );
    expect(p).toMatchObject({
      ok: false,
      reason: '3 of 5 machines lack memory (2 GiB wanted), 2 do not match node.labels.zone==eu',
    });
    expect(place([want('t', { cpus: 9 })], [machine('a')])[0]).toMatchObject({
      reason: 'the only machine lacks cores (9 wanted)',
    });
    expect(place([want('t', { cpus: 9 })], [machine('a'), machine('b')])[0]).toMatchObject({
      reason: 'all 2 machines lack cores (9 wanted)',
    });
    expect(place([want('t')], [])[0]).toMatchObject({ reason: 'no machine is available' });
  });
  it('an image that can be fetched is only preferred', () => {
    const redis = want('t', { runtime: 'docker', image: 'redis' });
    const machines = (): Candidate[] => [machine('a'), machine('b', { images: ['redis:latest'], load: 1 })];
    expect(nodeOf(place([redis], machines())[0])).toBe('b');
    const [fetched] = place([{ ...redis, avoid: new Map([[nodeId('id-b'), 'is full']]) }], machines());
    expect(fetched).toMatchObject({ node: 'id-a', reason: expect.stringContaining('its image has to be fetched') });
    // A machine that is being drained takes no tasks, and gives what it has.
    expect(nodeOf(place([redis], [machine('a')], { imagesElsewhere: ['redis'] })[0])).toBe('a');
  });
  it('an image that nobody has is asked of a registry only where that is allowed', () => {
    const redis = want('t', { runtime: 'docker', image: 'redis' });
    expect(nodeOf(place([redis], [machine('a'), machine('b', { images: ['*'] })])[0])).toBe('b');
    expect(place([redis], [machine('a'), machine('b')])[0]).toMatchObject({
      reason: 'all 2 machines lack the image redis, which no machine has (docker load it on any one)',
    });
  });
});

describe('scores, in order', () => {
  it.each<[string, Partial<Candidate>, Partial<Candidate>]>([
    [
      'fewest replicas of the same task, before all else',
      { replicasOf: new Map([['t', 1]]) },
      { ...used({ cpus: 3, replicas: 9 }), load: 1 },
    ],
    ['lowest reserved share, before load', used({ cpus: 2 }), { ...used({ cpus: 1 }), load: 1 }],
    ['lowest load, before replicas', { load: 0.9 }, used({ replicas: 1 })],
    ['fewest replicas', used({ replicas: 1 }), {}],
  ])('%s', (_name, worse, better) => {
    expect(nodeOf(place([want('t')], [machine('a', worse), machine('b', better)])[0])).toBe('b');
  });
  it('its data, after replicas of the task and before all else', () => {
    const others = { ...used({ replicas: 9, cpus: 3 }), load: 1 };
    const machines = () => [
      machine('a'),
      machine('held', others),
      machine('last', others),
      machine('twin', { replicasOf: new Map([['t', 1]]) }),
    ];
    const ask = (ranLast: string | undefined, ...holders: string[]): PlacementRequest => ({
      ...want('t'),
      data: {
        ranLast: ranLast === undefined ? undefined : nodeId(`id-${ranLast}`),
        holders: holders.map((h) => nodeId(`id-${h}`)),
      },
    });
    const told = (request: PlacementRequest) => {
      const [p] = place([request], machines());
      return [nodeOf(p), p?.reason, p?.ok && p.evidence[1]];
    };
    expect(told(ask('last', 'held', 'last'))).toEqual([
      'last',
      'best of 4 machines that fit, ran it last: its data is there',
      expect.stringContaining('last: 0 replicas of this task, ran it last: its data is there, about 75 % taken'),
    ]);
    expect(told(ask('gone', 'twin', 'held')).slice(0, 2)).toEqual([
      'held',
      'best of 4 machines that fit, holds its newest backup',
    ]);
    expect(told(ask(undefined, 'twin'))).toEqual([
      'a',
      'best of 4 machines that fit',
      expect.stringContaining('its data has to come from others'),
    ]);
    expect(told(ask(undefined))[2]).not.toContain('data');
  });
  it('the id when all else is equal', () => {
    expect(nodeOf(place([want('t')], [machine('b'), machine('a')])[0])).toBe('a');
  });
  it('a small difference in load does not send everything to one machine', () => {
    const machines = [machine('a', { load: 0.1 }), machine('b', { load: 0.12 }), machine('c', { load: 0.05 })];
    const placed = place(
      Array.from({ length: 300 }, (_, i) => want(`t${i}`)),
      machines,
    );
    expect(placed.every((p) => p.ok)).toBe(true);
    expect(machines.map((m) => m.used.replicas)).toEqual([100, 100, 100]);
  });
});

describe('a batch', () => {
  it('places the highest priority first', () => {
    const placed = place([want('low', { cpus: 4 }), want('high', { cpus: 4, priority: 5 })], [machine('a')]);
    expect(placed.map((p) => [p.request.taskId, p.ok])).toEqual([
      ['high', true],
      ['low', false],
    ]);
  });
  it('sees what it has placed: spread, ports, room', () => {
    const machines = ['a', 'b', 'c'].map((n) => machine(n));
    const ports = [{ container: 80, host: 8080, protocol: 'tcp' as const }];
    const placed = place(
      [0, 1, 2, 3].map((slot) => want('t', { ports, replicas: 4 }, slot)),
      machines,
    );
    expect(placed.slice(0, 3).map(nodeOf).sort()).toEqual(['a', 'b', 'c']);
    expect(placed[3]).toMatchObject({ ok: false, reason: 'all 3 machines have the port 8080/tcp taken' });
  });
  it('never reserves more than there is, and never leaves a slot waiting that would fit', async () => {
    const spec = fc.record({
      cpus: fc.constantFrom(0, 0.5, 1, 3),
      memoryBytes: fc.constantFrom(0, GIB, 3 * GIB),
      gpus: fc.constantFrom(0, 0, 1),
      priority: fc.integer({ min: -2, max: 2 }),
    });
    await fc.assert(
      fc.property(
        fc.array(spec, { maxLength: 40, size: 'max' }),
        fc.array(fc.record({ cpus: fc.integer({ min: 1, max: 8 }), gpus: fc.constantFrom(0, 2) }), { maxLength: 6 }),
        (specs, nodes) => {
          const machines = nodes.map((n, i) => machine(`m${i}`, n));
          const placed = place(
            specs.map((s, i) => want(`t${i}`, s)),
            machines,
          );
          expect(placed).toHaveLength(specs.length);
          for (const m of machines) {
            expect(m.used.cpus).toBeLessThanOrEqual(m.cpus + 1e-6);
            expect(m.used.memoryBytes).toBeLessThanOrEqual(m.memoryBytes);
            expect(m.used.gpus).toBeLessThanOrEqual(m.gpus);
          }
          for (const p of placed) {
            if (!p.ok) expect(p.rejections).toHaveLength(machines.length);
            else expect(p.evidence.length).toBeGreaterThan(0);
          }
          // What is used only grows, so a slot that fits at the end also fitted when it was tried.
          const fitsOn = (m: Candidate, wanted: TaskSpec): boolean =>
            (['cpus', 'memoryBytes', 'gpus'] as const).every((of) => m.used[of] + wanted[of] <= m[of]);
          expect(placed.filter((p) => !p.ok && machines.some((m) => fitsOn(m, p.request.spec)))).toEqual([]);
          const sum = placed.filter((p) => p.ok).reduce((n, p) => n + p.request.spec.memoryBytes, 0);
          expect(machines.reduce((n, m) => n + m.used.memoryBytes, 0)).toBe(sum);
        },
      ),
      { numRuns: 100 },
    );
  });
});

describe('constraints', () => {
  const node = { id: 'QmA', name: 'node1', os: 'linux', arch: 'arm64', labels: { zone: 'EU-1', 'a.b': '1' } };
  it.each<[string, boolean]>([
    ['node.labels.zone==eu-1', true],
    ['node.labels.zone != eu-1', false],
    ['node.labels.a.b==1', true],
    ['node.labels.none==x', false],
    ['node.labels.none!=x', true],
    ['node.labels.toString!=x', true],
    ['node.id==QmA', true],
    ['node.name==node1', true],
    ['node.hostname!=node1', false],
    ['node.platform.arch==aarch64', true],
    ['node.platform.os==linux', true],
  ])('%s is %s', (text, expected) => {
    const parsed = parseConstraint(text);
    expect(parsed.ok && matchesConstraint(parsed.constraint, node)).toBe(expected);
  });
  it.each<[string, string]>([
    ['node.role==manager', 'use a label'],
    ['node.lables.x==y', "found 'node.lables.x'"],
    ['node.nam==x', 'did you mean node.name?'],
    ['zone=eu', 'expected KEY==VALUE'],
    ['node.labels.==x', 'expected one of'],
    ['node.name==', 'expected KEY==VALUE'],
  ])('%s is refused', (text, message) => {
    const parsed = parseConstraint(text);
    expect(parsed.ok ? '' : parsed.error).toContain(message);
  });
});

describe('groups', () => {
  const group = (colocate: boolean, ...cores: number[]) =>
    cores.map((cpus, i) => ({ ...want(`t${i}`, { cpus }), group: { id: 'g', colocate } }));

  it('reserve nothing unless every member fits', () => {
    const placed = place([...group(false, 3, 3, 3), want('single', { cpus: 4 })], [machine('a'), machine('b')]);
    expect(placed.map((p) => p.ok)).toEqual([false, false, false, true]);
    expect(place(group(false, 3, 3), [machine('a'), machine('b')]).map(nodeOf)).toEqual(['a', 'b']);
  });

  it('that are colocated go to a machine with room for all', () => {
    expect(place(group(true, 3, 3), [machine('a'), machine('b', { cpus: 6 })]).map(nodeOf)).toEqual(['b', 'b']);
    expect(nodeOf(place(group(true, 3, 3), [machine('a'), machine('b')])[0])).toContain('does not fit as a whole');
  });
});

describe("a stack's replicated volumes", () => {
  const placed = (...specs: Partial<TaskSpec>[]): string[] =>
    place(
      specs.map((spec, i) => want(`t${i}`, { runtime: 'docker', image: 'nginx:1.27', ...spec })),
      ['a', 'b', 'c'].map((name) => machine(name, { canReplicate: true, ...(name !== 'a' && { images: [] }) })),
    ).map(nodeOf);
  const replicated = { stack: 'shop', replication: { copies: 2, minCopies: 1 } };

  it('are spread, even if only one machine has the images', () => {
    expect(placed(replicated, replicated, replicated)).toEqual(['a', 'b', 'c']);
  });
  it('push away no other task', () => {
    expect(placed(replicated, { stack: 'shop' }, { ...replicated, stack: 'blog' })).toEqual(['a', 'a', 'a']);
  });
});
