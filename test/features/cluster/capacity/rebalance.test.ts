import { expect, test } from 'vitest';
import { rebalanceController, setRebalanceSchedule } from '#features/cluster/capacity/core/rebalance-schedule.ts';
import { type PlannedMove, planRebalance } from '#features/cluster/capacity/core/rebalance.ts';
import { monoMs, type NodeId } from '#model/ids.ts';
import { A, B, C, capacityBed } from './bed.ts';

const MINUTE = 60_000;

test('a rebalance moves by needs, and nothing to a machine without room', () => {
  const h = capacityBed({ A: 5000, B: 5000, C: 600 });
  for (const name of ['p1', 'p2', 'p3', 'p4']) h.add(name, A, 1000);
  expect(planRebalance(h.view()).map(({ to }) => to)).toEqual([B, B]);
});

/** Returns the moves of `next` until it has none, as `TASK TO`. */
function runUntilEven(h: ReturnType<typeof capacityBed>, next: (moves: PlannedMove[]) => PlannedMove[]): string[] {
  const made: string[] = [];
  for (let moves = planRebalance(h.view()); moves.length > 0; moves = planRebalance(h.view()))
    for (const { task, to } of next(moves)) {
      h.run({ type: 'slot.move', taskId: task.id, slot: 0, to });
      h.rest();
      made.push(`${task.id} ${to}`);
    }
  return made;
}

test.each([
  ['the command', (moves: PlannedMove[]) => moves],
  ['a schedule', (moves: PlannedMove[]) => moves.slice(0, 1)],
])('%s moves no small task that the later moves would send back', (_, next) => {
  const h = capacityBed({ A: 2400, B: 500, C: 500 });
  for (const [name, node, mib] of [
    ['web', C, 10],
    ['pg', C, 60],
    ['ra', C, 336],
    ['rb', B, 336],
    ['rc', A, 336],
  ] as const)
    h.add(name, node, mib);
  expect(runUntilEven(h, next)).toEqual(['ra A', 'rb A', 'web B']);
});

test('status calls the cluster lopsided until its advice is followed', () => {
  const h = capacityBed({ A: 5000, B: 5000, C: 5000 });
  for (const name of ['p1', 'p2']) h.add(name, A, 1000, { copyOn: [] });
  expect(h.report().lopsided).toEqual({
    problem: 'node-A runs 2 replicas in 1.95 GiB of 4.88 GiB, and node-B runs nothing',
    remedy: 'task-org cluster rebalance --copy-data',
  });
  expect([false, true].map((copyData) => planRebalance(h.view(), { copyData }).length)).toEqual([0, 1]);

  const even = capacityBed({ A: 5000, B: 5000, C: 5000 });
  even.add('p1', A, 4000);
  expect(even.report().lopsided).toBeUndefined();
});

test('many small idle tasks on one machine do not make the cluster lopsided', () => {
  const h = capacityBed({ A: 21_000, B: 21_000, C: 21_000 });
  for (let i = 0; i < 13; i++) h.add(`p${i}`, A, 8, { copyOn: [B] });
  expect(planRebalance(h.view())).not.toEqual([]);
  expect(h.report().lopsided).toBeUndefined();
});

test('a task that waits for room beside its copy is named, and a rebalance makes that room', () => {
  const h = capacityBed({ A: 1000, B: 900, C: 5000 });
  h.add('high', B, 600, { priority: 5 });
  h.add('other', A, 300);
  h.add('db', C, 700, { copyOn: [B] });
  h.status(C, 'dead');
  h.rest();
  expect(h.report().lopsided).toEqual({
    problem: 'db waits for room on node-B, which has its volumes',
    remedy: 'task-org cluster rebalance --copy-data',
  });
  expect(planRebalance(h.view()).map(({ task, to }) => [task.id, to])).toEqual([['high', A]]);
  h.run({ type: 'slot.move', taskId: h.task('high').id, slot: 0, to: A });
  h.rest();
  expect(h.on('high', 'db')).toBe('A B');
});

function scheduled(copyOn?: NodeId[]) {
  const h = capacityBed({ A: 5000, B: 5000 });
  const names = ['p1', 'p2', 'p3', 'p4', 'p5', 'p6'];
  for (const name of names) h.add(name, A, 500, copyOn && { copyOn });
  const schedule = { cron: '0 1 * * *', timezone: 'UTC', windowMs: 30 * MINUTE, copyData: true };
  h.apply([setRebalanceSchedule.create(h.meta(), { schedule })]);
  const step = rebalanceController.create();
  return Object.assign(h, {
    /** Returns the moves that the controller orders until that minute. */
    until(minute: number): string[] {
      const moves: string[] = [];
      while (h.now < minute * MINUTE) {
        h.at(h.now + 5000);
        const { commands = [] } = step(h.view() as never, monoMs(h.now));
        h.apply(commands);
        moves.push(...commands.flatMap((one) => (one.type === 'slot.move' ? `${one.taskId} to ${one.to}` : [])));
      }
      return moves;
    },
  });
}

test('a scheduled one moves only in its window, and waits until each moved replica is healthy', () => {
  const h = scheduled();
  expect([h.until(59), h.until(65)]).toEqual([[], ['p1 to B']]);
  h.replica(B, 0, 2, { health: 'starting' }, 'p1');
  expect(h.until(70)).toEqual([]);
  h.replica(B, 0, 2, { health: 'healthy' }, 'p1');
  expect(h.until(91)).toEqual(['p2 to B']);
  h.replica(B, 0, 2, {}, 'p2');
  expect([h.until(24 * 60 + 59), h.until(25 * 60 + 5)]).toEqual([[], ['p3 to B']]);
});

test('a replica moves at most once in a window', () => {
  const h = scheduled();
  expect(h.until(65)).toEqual(['p1 to B']);
  h.add('large', B, 4400);
  h.replica(B, 0, 2, {}, 'p1');
  expect([h.until(95), h.until(25 * 60 + 5)]).toEqual([[], ['p1 to A']]);
});

test('a move whose copy is not finished at the end of the window is cancelled', () => {
  const h = scheduled([]);
  h.replica(A, 0, 1, {}, 'p1');
  expect([h.until(89), h.until(92)]).toEqual([['p1 to B'], ['p1 to A']]);
  expect(h.task('p1').slots[0]?.state).not.toHaveProperty('move');
});
