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
