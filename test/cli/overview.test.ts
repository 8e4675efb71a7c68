import { expect, it } from 'vitest';
import { statusOf } from '../../src/cli/commands/status.ts';
import { summarizeData } from '../../src/cli/commands/task/summaries.ts';
import type { ClusterView, NodeView, TaskList, TaskView } from '../../src/services/api/schemas.ts';

const data = { recoveryPointAt: Date.now() - 150_000, copies: 2, copiesWanted: 2, branches: 0, error: '' };
const replication = { state: 'in-sync', inSync: ['a', 'b'], copies: 2, catchingUp: [], writesWaiting: '', reason: '' };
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
  [{ slots: [{ replication }] }, 'in sync 2/2'],
  [{ slots: [{ replication: { ...replication, state: 'degraded', inSync: ['a'] } }] }, 'degraded 1/2'],
  [{ slots: [{ replication: { ...replication, differingPieces: 1 } }] }, 'REPLICATION ERROR'],
])('summarizes the data of %j', (change, summary) => expect(summarizeData(task(change))).toBe(summary));

function status(hasQuorum: boolean, machine: string, items: TaskView[], more: Partial<TaskList> = {}) {
  const quorum = { ok: hasQuorum, alive: 1, needed: 2 };
  const cluster = { quorum, voters: ['a', 'b', 'c'], conflicts: [], unaccounted: [] } as unknown as ClusterView;
  return statusOf(cluster, [{ name: 'b', status: machine } as NodeView], { items, ...more } as TaskList);
}

it('status lists machines, then tasks, then data', () => {
  expect(status(true, 'alive', [task({})])).toMatchObject({ data: { tasks: 1, atRisk: 0 }, problems: [] });
  const { problems } = status(true, 'dead', [task({ state: 'lost', data: { ...data, copies: 0 } })]);
  expect(problems.map(({ kind }) => kind)).toEqual(['machine', 'task', 'data']);
});

it('status names an image that one machine has, and how to copy it', () => {
  const { problems } = status(true, 'alive', [], { soleImages: [{ image: 'shop:3', node: 'b', tasks: ['web'] }] });
  expect(problems).toMatchObject([{ kind: 'image', name: 'shop:3', next: 'task-org image push shop:3 NODE' }]);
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
