import { expect, test } from 'vitest';
import { mergeEvents } from '#features/monitoring/web-page/event-order.ts';
import {
  addSteps,
  advanceTrace,
  type LostReplica,
  type Observation,
  type SlotHistory,
  type Step,
  startTrace,
} from '#features/monitoring/web-page/failover.ts';
import { createRng } from '#model/random.ts';

const DEATH = [{ at: 1000, text: 'a is declared dead' }];
const CHAIN = { kind: 'chain', name: 'camera' } as const;
const STRATEGY = { kind: 'strategy', name: 'faces' } as const;
const lost = (taskId: string, ...owners: LostReplica['owners']): LostReplica => ({ taskId, slot: 0, owners });
const slot = (task: string, state = 'lost', node = 'a', ...later: SlotHistory['decisions']): SlotHistory => ({
  ...{ task, state, node, hasSiblings: false },
  decisions: [{ index: 1, what: 'assigned', node: 'a' }, ...later],
});
const event = (index: number, type: string, subject: string, text: string) => ({
  ...{ index, type, subject },
  message: `${type.split('.')[0]} ${subject}${text}`,
});
const seeing = (slots: SlotHistory[], ...events: Observation['events']): Observation => ({
  slotOf: ({ taskId }) => slots.find(({ task }) => task === taskId),
  events,
});
const lineOf = ({ task, chain, strategy, text }: Step): string => `${task ?? chain ?? strategy ?? ''} ${text}`.trim();

test('a replica counts as back once it runs, and not at all once it is removed', () => {
  const next = { index: 5, what: 'assigned', node: 'b' };
  let trace = startTrace('a', DEATH, [lost('db'), lost('web')]);
  trace = advanceTrace(trace, seeing([slot('db', 'starting', 'b', next), slot('web')]), 2000);
  expect(trace).toMatchObject({ replicas: 2, recovered: 0, firstIndex: 5 });
  trace = advanceTrace(trace, seeing([slot('db', 'running', 'b', next)]), 3000);
  expect(trace).toMatchObject({ replicas: 1, recovered: 1, awaited: [] });
  expect(trace.steps.slice(1)).toEqual([
    { at: 2000, task: 'db', text: 'is assigned to b' },
    { at: 3000, task: 'db', text: 'runs on b' },
  ]);
});

test('unrelated chains and later switches are no part of it', () => {
  const switches = [
    event(7, 'strategy.needs-replacement', 'faces', ' deploys light: poor quality'),
    event(8, 'strategy.switched', 'faces', ': switched from best to light'),
  ];
  const others = [
    event(5, 'chain.replanned', 'faces', ' replanned'),
    event(6, 'strategy.switched', 'faces', ': started best'),
  ];
  const begun = startTrace('a', DEATH, [lost('api', STRATEGY)]);
  const settled = advanceTrace(begun, seeing([slot('api', 'running', 'b')], ...others), 2000);
  expect(settled.steps.map(lineOf)).toEqual(['a is declared dead', 'api runs on b']);
  expect(advanceTrace(settled, seeing([], ...switches), 3000).steps).toHaveLength(4);
  expect(advanceTrace(settled, seeing([], ...switches), 600_000).steps).toHaveLength(2);
  expect(advanceTrace({ ...settled, endedAt: 2500 }, seeing([], ...switches), 3000).steps).toHaveLength(2);
});

test('many replicas do not crowd out a strategy', () => {
  const names = Array.from({ length: 100 }, (_, i) => `task${i}`);
  let trace = startTrace('a', DEATH, [...names.map((name) => lost(name)), lost('api', STRATEGY)]);
  trace = advanceTrace(trace, seeing([...names.map((name) => slot(name, 'running', 'b')), slot('api')]), 2000);
  trace = advanceTrace(trace, seeing([slot('api')], event(9, 'strategy.kept', 'faces', ': nothing can run')), 3000);
  expect(trace).toMatchObject({ replicas: 101, recovered: 100 });
  expect(trace.steps.slice(41)).toEqual([{ at: 3000, strategy: 'faces', text: 'nothing can run' }]);
});

test('causes come before effects, whatever the clocks say and however late this peer learns of them', () => {
  for (let seed = 0; seed < 300; seed++) {
    const rng = createRng(seed);
    const skewed = (at: number): number => at + rng.int(-60_000, 60_000);
    const moveOf = (name: string) => [`${name} is taken from a`, `${name} is assigned to b`, `${name} runs on b`];
    const sequences = [
      moveOf('db'),
      moveOf('web'),
      ['camera replanned: a is dead', 'camera runs again'],
      ['faces deploys light: a is dead', 'faces switched from best to light'],
    ];
    const events: Record<string, Parameters<typeof event> extends [number, ...infer Rest] ? Rest : never> = {
      'camera replanned: a is dead': ['chain.replanned', 'camera', ' replanned: a is dead'],
      'camera runs again': ['chain.running', 'camera', ' running: a is dead'],
      'faces deploys light: a is dead': ['strategy.needs-replacement', 'faces', ' deploys light: a is dead'],
      'faces switched from best to light': ['strategy.switched', 'faces', ': switched from best to light'],
    };
    const rest = sequences.map((lines) => [...lines]);
    const happened = rng
      .shuffle(sequences.flatMap((lines, i) => lines.map(() => i)))
      .map((i) => rest[i]?.shift() ?? '');
    const indexOf = (line: string): number => 10 + happened.indexOf(line);

    let trace = startTrace(
      'a',
      DEATH,
      rng.shuffle([lost('db'), lost('web'), lost('stage', CHAIN), lost('api', STRATEGY)]),
    );
    for (let seen = 0, now = 1000; seen < happened.length;) {
      const fresh = happened.slice(seen, seen + rng.int(0, 6));
      seen += fresh.length;
      // This peer's own clock may be set back, too.
      now += rng.int(-200, 1000);
      const known = happened.slice(0, seen);
      const slots = ['db', 'web'].map((name) => {
        const [closed = '', assigned = '', runs = ''] = moveOf(name);
        const decisions = [
          { line: closed, what: 'closed', node: 'a' },
          { line: assigned, what: 'assigned', node: 'b' },
        ].flatMap(({ line, ...one }) =>
          known.includes(line) ? { ...one, index: indexOf(line), at: skewed(now) } : [],
        );
        return slot(name, known.includes(runs) ? 'running' : 'moving', 'b', ...decisions);
      });
      // A chain removes the task that it replaces.
      if (!known.includes('camera replanned: a is dead')) slots.push(slot('stage'));
      const arrived = fresh.flatMap((line) =>
        events[line] ? { ...event(indexOf(line), ...events[line]), at: skewed(now) } : [],
      );
      trace = advanceTrace(trace, seeing([...slots, slot('api')], ...arrived), now);
    }
    trace = addSteps(trace, [{ at: 0, text: 'a is alive' }]);

    const lines = trace.steps.map(lineOf);
    const isLogged = (line: string): boolean => !line.includes('runs on');
    expect(lines.filter(isLogged), `seed ${seed}`).toEqual([
      'a is declared dead',
      ...happened.filter(isLogged),
      'a is alive',
    ]);
    for (const sequence of sequences)
      expect(
        lines.filter((line) => sequence.includes(line)),
        `seed ${seed}`,
      ).toEqual(sequence);
    const times = trace.steps.map(({ at }) => at);
    expect(times, `seed ${seed}`).toEqual(times.toSorted((a, b) => a - b));
    expect(trace, `seed ${seed}`).toMatchObject({ replicas: 4, recovered: 4 });
  }
});

test('events are listed in the order of the log, with what this peer saw in between', () => {
  const view = (message: string, index: number, at: number) => ({ message, index, at, type: '', subject: '' });
  const logged = [view('accepted', 4, 9000), view('taken', 5, 100), view('assigned', 6, 50)];
  const seen = [
    { ...view('suspected', 0, 5000), after: 5 },
    { ...view('dead', 0, 5100), after: 4 },
    { ...view('alive', 0, 6000), after: 6 },
  ];
  expect(
    mergeEvents(logged, seen)
      .map(({ message }) => message)
      .join(' '),
  ).toBe('accepted suspected dead taken assigned alive');
});
