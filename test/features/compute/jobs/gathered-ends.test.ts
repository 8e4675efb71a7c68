import { expect, test } from 'vitest';
import type { PeerContext } from '#core/peer/context.ts';
import { createControllers } from '#core/peer/controllers.ts';
import { scheduler } from '#features/compute/jobs/core/controllers.ts';
import type { Command } from '#model/commands.ts';
import { end } from '#test/core/state/fixtures.ts';
import { Bed } from './bed.ts';

/** A leader with the scheduler. Each call of `round` appends and applies what it proposes. */
function lead(bed: Bed) {
  let log: readonly Command[] = [];
  const ctx = {
    self: 'n1',
    leader: () => 'n1',
    now: () => bed.now,
    state: () => bed.state,
    consensus: () => ({ role: 'leader', established: true, term: 1, lastIndex: bed.state.applied + log.length }),
  } as unknown as PeerContext;
  const controllers = createControllers(ctx, [scheduler], {
    context: () => bed.context,
    propose: (commands) => {
      log = commands;
    },
    prefetch: () => {},
  });
  const round = (afterMs = 100): string[] => {
    bed.now += afterMs;
    controllers.evaluate();
    const commands = log;
    log = [];
    return commands.map((one) => `${one.type === 'feature' ? one.name : one.type} ${bed.run(one).ok}`);
  };
  round();
  const report = (name: string, outcome: 'finished' | 'failed' = 'finished', g = 1): boolean =>
    controllers.gather(end(bed.taskId(name), 0, g, outcome) as Command);
  return { round, report };
}

test('one append ends jobs and starts the next on their cores', () => {
  const bed = new Bed([2]);
  bed.submit('a', { array: '0-4', cpus: 1 });
  const { round, report } = lead(bed);
  expect([report('a.0'), report('a.1'), report('a.1')]).toEqual([true, true, true]);
  expect(round()).toEqual(['slot.end true', 'slot.end true', 'job.start true', 'job.start true']);
  expect(bed.states('a.1', 'a.2', 'a.3', 'a.4')).toBe('succeeded running running queued');
});

test('the first end waits briefly for the others, and the last one does not wait', () => {
  const bed = new Bed([2]);
  bed.submit('a', { array: '0-9', cpus: 1 });
  const { round, report } = lead(bed);
  bed.now += 100;
  report('a.0');
  expect(round(9)).toEqual([]);
  expect(round(1)).toEqual(['slot.end true', 'job.start true']);
  report('a.1');
  expect(round(0)).toEqual([]);
  report('a.2');
  expect(round(0)).toEqual(['slot.end true', 'slot.end true', 'job.start true', 'job.start true']);
});

test('no job starts on the core of one whose end is refused', () => {
  const bed = new Bed([1]);
  bed.submit('a', { array: '0-1', cpus: 1 });
  const { round, report } = lead(bed);
  report('a.0', 'finished', 7);
  expect(round()).toEqual(['slot.end false', 'job.start false']);
  expect(bed.states('a.0', 'a.1')).toBe('running queued');
});

test('a gathered end is proposed although the queue has emptied', () => {
  const bed = new Bed([1]);
  bed.submit('a', { cpus: 1 });
  bed.submit('b', { cpus: 1 });
  const { round, report } = lead(bed);
  expect(report('a')).toBe(true);
  bed.run({ type: 'feature', name: 'job.cancel', body: { name: 'b' } });
  expect(round()).toEqual(['slot.end true']);
});

test('an end that may let an earlier job start is not gathered', () => {
  const bed = new Bed([3]);
  bed.submit('fails', { cpus: 1, retries: 1 });
  bed.submit('needed', { cpus: 1 });
  bed.submit('dependent', { cpus: 1, dependsOn: ['needed'] });
  bed.submit('turns', { cpus: 1, array: '0-3%1' });
  const { report } = lead(bed);
  expect(bed.states('fails', 'needed', 'turns.0')).toBe('running running running');
  expect([report('fails', 'failed'), report('needed'), report('turns.0')]).toEqual([false, false, false]);
});
