import { describe, expect, it } from 'vitest';
import { statusOf } from '#cli/commands/status.ts';
import { summarizeData } from '#cli/commands/task/summaries.ts';
import { problemLines } from '#features/monitoring/status/text.ts';
import type { ClusterView, NodeView, TaskList, TaskView } from '#services/api/schemas.ts';

const data = { recoveryPointAt: Date.now() - 150_000, copies: 2, copiesWanted: 2, branches: 0, error: '' };
const replication = {
  state: 'in-sync',
  inSync: ['a', 'b'],
  copies: 2,
  catchingUp: [],
  connecting: [],
  writesWaiting: '',
  reason: '',
};
const task = (change: object): TaskView =>
  ({ name: 'db', state: 'running', error: '', slots: [], data, ...change }) as unknown as TaskView;

it.each([
  [{}, 'backup 2m ago'],
  [{ data: null }, '-'],
  [{ data: null, unprotected: ['/data'] }, 'UNPROTECTED'],
  [{ data: { ...data, recoveryPointAt: null } }, 'NO BACKUP YET'],
  [{ data: { ...data, copies: 0 } }, '0/2 backup copies'],
  [{ data: { ...data, error: 'disk full' } }, 'BACKUP ERROR'],
  [{ data: { ...data, comparedError: 'differs' } }, 'CHECK FAILED'],
  [{ slots: [{ error: '', replication }] }, 'in sync 2/2'],
  [{ slots: [{ replication: { ...replication, state: 'degraded', inSync: ['a'] } }] }, 'degraded 1/2'],
  [{ slots: [{ replication: { ...replication, differingPieces: 1 } }] }, 'REPLICATION ERROR'],
])('summarizes the data of %j', (change, summary) => expect(summarizeData(task(change))).toBe(summary));

function status(hasQuorum: boolean, machine: string, items: TaskView[], more: Partial<TaskList> = {}) {
  const quorum = { ok: hasQuorum, alive: 1, needed: 2 };
  const cluster = { quorum, voters: ['a', 'b', 'c'], conflicts: [], unaccounted: [] } as unknown as ClusterView;
  const nodes = [
    { name: 'a', status: 'alive' },
    { name: 'b', status: machine },
  ] as NodeView[];
  return statusOf(cluster, nodes, { items, ...more } as TaskList);
}

it('status lists machines, then tasks, then data', () => {
  expect(status(true, 'alive', [task({})])).toMatchObject({ data: { tasks: 1, atRisk: 0 }, problems: [] });
  const { problems } = status(true, 'dead', [task({ state: 'lost', data: { ...data, copies: 0 } })]);
  expect(problems.map(({ kind }) => kind)).toEqual(['machine', 'task', 'data']);
});

it('status counts history that is out of reach as at risk, and does not suggest removing its machine', () => {
  const backups = { count: 3, oldestAt: Date.now() - 9.5 * 86_400_000, newestAt: Date.now() - 9e6, sizeBytes: 2 ** 32 };
  const text = '3 backups (2 hours to 9 days old, up to 4 GiB each)';
  const nodes = [{ name: 'b', status: 'dead', onlyCopies: [{ set: 'db.0', backups }] }] as NodeView[];
  const items = [
    task({ slots: [{ error: '', replication }], data: { ...data, outOfReach: { ...backups, nodes: ['b'] } } }),
  ];
  const cluster = { quorum: { ok: true }, conflicts: [], unaccounted: [] } as unknown as ClusterView;
  const shown = statusOf(cluster, nodes, { items } as TaskList);
  expect(shown.data.atRisk).toBe(1);
  expect(problemLines(shown.problems)).toMatchObject([
    { kind: 'machine', next: `check its power, network and peer; removing it would lose ${text} of db.0` },
    { kind: 'data', problem: `history is out of reach: ${text} only on b` },
  ]);
});

it.each([
  [2, 'a drained machine takes no copies: task-org node undrain b'],
  [3, 'task-org backup ls db'],
])('status blames a drain for missing copies only if the %i other machines are too few', (count, next) => {
  const others = Array.from({ length: count }, (_, i) => ({ name: `n${i}`, status: 'alive' }));
  const nodes = [...others, { name: 'b', status: 'alive', availability: 'drain' }] as NodeView[];
  const cluster = { quorum: { ok: true }, conflicts: [], unaccounted: [] } as unknown as ClusterView;
  const items = [task({ data: { ...data, copies: 1 } })];
  expect(statusOf(cluster, nodes, { items } as TaskList).problems).toMatchObject([{ kind: 'data', next }]);
});

it('status names an image that one machine has, and how to copy it', () => {
  const { problems } = status(true, 'alive', [], { soleImages: [{ image: 'shop:3', node: 'b', tasks: ['web'] }] });
  expect(problems).toMatchObject([{ kind: 'image', name: 'shop:3', next: 'task-org image push shop:3 NODE' }]);
});

it('status names a successor that lacks an image, unless it says that no other machine has that', () => {
  const tasks = [task({ imageMissingOn: ['b'], slots: [{ error: '', node: 'a' }] })];
  expect(status(true, 'alive', tasks).problems).toMatchObject([
    {
      name: 'b',
      problem: expect.stringContaining('lacks the image of db'),
      next: expect.stringContaining('inspect a'),
    },
  ]);
  const soleImages = [{ image: 'shop:3', node: 'a', tasks: ['db'] }];
  expect(status(true, 'alive', tasks, { soleImages }).problems).toMatchObject([{ name: 'shop:3' }]);
});

it('status shows a newer image as a notice, and a failing check as a problem', () => {
  expect(status(true, 'alive', [task({ newerImage: 'sha256:1' })])).toMatchObject({ outdated: ['db'], problems: [] });
  expect(status(true, 'alive', [], { imageCheckProblem: 'it fails' }).problems).toMatchObject([
    { problem: 'it fails' },
  ]);
});

it('status does not call data safe without a quorum', () => {
  expect(status(false, 'alive', [task({})])).toMatchObject({ data: { atRisk: null }, problems: [{ kind: 'cluster' }] });
});

it('status does not count a frozen task as running', () => {
  const frozen = task({ error: 'it waits', slots: [{ error: 'it waits', cause: { kind: 'frozen' } }] });
  expect(status(true, 'alive', [frozen])).toMatchObject({ tasks: { frozen: 1 }, problems: [{ problem: 'it waits' }] });
});

it('status does not count the copy of an unfinished adoption as running, or as data at risk', () => {
  const holder = task({ state: 'copying', stack: 'shop', data: { ...data, copies: 0 } });
  expect(status(true, 'alive', [holder])).toMatchObject({
    tasks: { copying: 1 },
    problems: [{ kind: 'task', next: 'task-org adopt shop' }],
  });
});

it('status says when each stack would be back, by its slowest task, and lists the slowest machine first', () => {
  const on = (node: string, stack: string, backInMs: number) =>
    task({ node, stack, backInMs, data: null, slots: [{ error: '' }] });
  const items = [
    on('a', 'x', 4000),
    on('a', 'y', 6000),
    on('b', 'y', 30_000),
    on('b', 'z', 9000),
    on('b', 'z', 12_000),
    on('c', 'x', 50_000),
    ...['x', 'y'].map(
      (stack) => ({ ...on('away', stack, 60_000), slots: [{ error: '', waitsFor: 'away' }] }) as TaskView,
    ),
  ];
  expect(status(true, 'alive', items).failover).toEqual([
    {
      node: 'b',
      stacks: [
        { name: 'z', ms: 12_000 },
        { name: 'y', ms: 30_000 },
      ],
    },
    {
      node: 'a',
      stacks: [
        { name: 'x', ms: 4000 },
        { name: 'y', ms: 6000 },
      ],
    },
  ]);
});

it('status counts the tasks that wait for their turn, and lists them after those that have failed', () => {
  const queued = task({
    name: 'web',
    stack: 'shop',
    state: 'preparing',
    readyInMs: 7000,
    slots: [{ cause: { kind: 'queued' } }],
  });
  const found = status(true, 'alive', [queued, task({ state: 'failed' })], {
    overloaded: [{ node: 'b', leaseMs: 12_000 }],
  });
  expect(found).toMatchObject({
    tasks: { queued: 1, failed: 1 },
    queued: [{ name: 'shop', ms: 7000 }],
    overloaded: [{ node: 'b' }],
    problems: [{ name: 'db' }, { name: 'web', problem: 'queued' }],
  });
});

describe('one cause is one line', () => {
  const behind = { ...replication, state: 'degraded', inSync: ['a'], reason: 'b is down' };
  const several = (change: object, prefix = 'db') =>
    [1, 2, 3, 4].map((n) => task({ name: `${prefix}${n}`, ...change }));
  const lines = (machine: string, items: TaskView[], more: Partial<TaskList> = {}) =>
    problemLines(status(true, machine, items, more).problems);

  it('a dead machine stands for the copies that it had, and the JSON still lists each', () => {
    const items = several({ slots: [{ error: '', replication }], data: { ...data, copies: 1 } });
    expect(lines('dead', items)).toMatchObject([
      {
        name: 'b',
        severity: 'notice',
        effect: 'db1, db2, db3 and 1 more are in sync, with fewer copies of their backups',
      },
    ]);
    expect(status(true, 'dead', items).problems.map(({ causedBy }) => causedBy)).toEqual([
      undefined,
      'b',
      'b',
      'b',
      'b',
    ]);
    expect(lines('dead', several({ slots: [{ error: '', replication: behind }] }))).toMatchObject([
      { severity: 'warning' },
    ]);
  });

  it('a task that waits for it is not moving', () => {
    const items = [task({ state: 'moving', slots: [{ replication: behind, waitsFor: 'b' }] })];
    expect(status(true, 'dead', items).tasks).toEqual({ waiting: 1 });
    expect(lines('dead', items)).toMatchObject([
      { name: 'b', severity: 'critical', effect: 'db waits for it (see task-org why db)' },
    ]);
  });

  it('a task whose newest writes it has gets a line, with the command that goes on without them', () => {
    const unsavedData = { problem: 'waits for b', next: 'task-org restore db --backup abc' };
    const items = [task({ state: 'moving', slots: [{ waitsFor: 'b', unsavedData }] })];
    expect(lines('dead', items)).toMatchObject([{ name: 'b' }, { name: 'db', next: unsavedData.next }]);
  });

  it.each([
    [{ data: { ...data, copies: 0 } }],
    [{ data: { ...data, comparedError: 'differs' } }],
    [{ slots: [{ error: '', replication: { ...behind, writesWaiting: 'too few copies' } }] }],
    [{ slots: [{ error: '', replication: { ...replication, inSync: ['a'], copies: 1 } }] }],
    [{ slots: [{ error: '', replication: { ...behind, hasLostData: true } }] }],
    [{ slots: [{ error: '', replication: behind }], data: { ...data, overdue: true } }],
  ])('it hides nothing that it does not explain: %j', (change) => {
    expect(lines('dead', [task(change)]).map(({ kind }) => kind)).toEqual(['machine', 'data']);
  });

  it('nobody is told to push an image to it', () => {
    expect(lines('dead', [], { soleImages: [{ image: 'shop:3', node: 'a', tasks: ['web'] }] })).toMatchObject([
      { name: 'b', effect: 'shop:3 is an image that only one machine has' },
    ]);
  });

  it('a machine that catches up stands for its copies, and equal problems share a line', () => {
    const catchingUp = { ...behind, state: 'catching-up', reason: '', catchingUp: [{ node: 'b', percent: 5 }] };
    const items = [
      ...several({ slots: [{ error: '', replication: catchingUp }] }),
      task({ name: 'wiki', data: { ...data, copies: 1 } }),
      ...several({ data: { ...data, error: 'full' } }, 'web'),
    ];
    expect(lines('alive', items).map(({ title, problem }) => `${title}: ${problem}`)).toEqual([
      'b: its copies are catching up',
      'web1 and 3 more: backup: full',
    ]);
  });
});
