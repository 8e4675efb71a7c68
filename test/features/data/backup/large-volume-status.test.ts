import { expect, it } from 'vitest';
import { dataRiskOf } from '#features/monitoring/status/text.ts';
import type { NodeFacts } from '#model/facts.ts';
import type { TaskDataView } from '#services/api/schemas-data.ts';
import { POLICY } from '#test/core/state/fixtures.ts';
import { N1, N2, N3, N4, replicatedCluster } from '#test/fixtures/replicated-cluster.ts';

// n1 runs the task and has a disk of 1 TB. n3 holds its backup of 100 GB, and n2 and n4 hold none.

function viewWith(diskBytes: number, diskUsedBytes: number, history?: 'one-machine') {
  const cluster = replicatedCluster({ spec: { backup: { ...POLICY, copies: 2, ...(history && { history }) } } });
  for (const set of cluster.state.dataSets.values()) Object.assign(set.backups[0] ?? {}, { holders: [N3] });
  for (const id of [N1, N2, N4]) {
    const facts = cluster.facts.get(id) as NodeFacts;
    const [size, used] = id === N1 ? [1e12, 0] : [diskBytes, diskUsedBytes];
    const load = { ...facts.load, diskUsedBytes: used };
    cluster.facts.set(id, { ...facts, resources: { ...facts.resources, diskBytes: size }, load });
  }
  return cluster.taskView();
}

it.for([
  ['have room', 1e12, 0, '1/2 backup copies'],
  ['are as large as the first, but full', 1e12, 0.99e12, '1/2 backup copies'],
  ['have a disk of less than twice the data', 1.5e11, 0, undefined],
  ['are much smaller than the first, and lack room', 2.5e11, 2e11, undefined],
] as const)('expects a further backup of machines that %s, or not', ([, diskBytes, usedBytes, label]) => {
  expect(dataRiskOf(viewWith(diskBytes, usedBytes))?.label).toBe(label);
});

it('is calm about a history on one machine', () => {
  expect(dataRiskOf(viewWith(1e12, 0, 'one-machine'))).toBeUndefined();
});

it('counts a volume that is in sync as at risk until its first backup is complete', () => {
  const task = viewWith(1e11, 0);
  const riskWith = (fields: Partial<TaskDataView>) =>
    dataRiskOf({ ...task, data: { ...(task.data as TaskDataView), ...fields } });
  const progress = { doneBytes: 2 ** 30, totalBytes: 2 ** 32 };
  expect(riskWith({ recoveryPointAt: null })).toMatchObject({ label: 'NO BACKUP YET', isSafe: false });
  expect(riskWith({ recoveryPointAt: null, error: 'no room' })).toMatchObject({ label: 'BACKUP ERROR', isSafe: false });
  expect(riskWith({ recoveryPointAt: null, progress })).toMatchObject({
    label: 'FIRST BACKUP 25%',
    problem: 'its first backup is running: 1 GiB of 4 GiB read',
    isSafe: false,
  });
  expect(riskWith({ progress })).toMatchObject({ label: 'BACKUP 25%', isSafe: true });
  expect(riskWith({ progress: { ...progress, doneBytes: 2 ** 32 - 1 } })).toBeUndefined();
});
