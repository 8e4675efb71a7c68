import { expect, test } from 'vitest';
import { type Loss, traceFailover } from '../../../src/features/web/failover.ts';

const loss: Loss = { node: 'a', at: 60_000, steps: [] };
const assigned = (node: string, at: number) => ({ at, node, slot: 0, what: 'assigned', generation: node });
const task = (state: string, node: string, ...later: ReturnType<typeof assigned>[]) => ({
  name: 'db',
  slots: [{ slot: 0, node, state, generation: node, startedAt: 65_000, restarts: 0 }],
  decisions: [assigned('a', 0), ...later],
});

test('a replica counts as back once it runs', () => {
  const next = assigned('b', 64_000);
  expect(traceFailover(loss, [task('lost', 'a'), task('starting', 'b', next)])).toMatchObject({
    replicas: 2,
    recovered: 0,
  });
  expect(traceFailover(loss, [task('running', 'b', next)])).toMatchObject({
    recovered: 1,
    steps: [{ text: 'is assigned to b' }, { at: 65_000, text: 'runs on b' }],
  });
});

test('moves before the loss or after the return are no part of it', () => {
  const tasks = [
    task('running', 'b', assigned('b', 1000)),
    task('running', 'b', assigned('b', 99_000)),
    task('finished', 'a'),
  ];
  expect(traceFailover({ ...loss, endedAt: 90_000 }, tasks)).toMatchObject({ replicas: 0, steps: [] });
});
