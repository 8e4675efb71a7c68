import { expect, test } from 'vitest';
import { MountModel, type Reading } from './oracle.ts';
import { DELETIONS, FAULTS, planOf, STEPS } from './schedule.ts';

const database = (...log: string[]): Reading => ({ log, written: log, loose: [] });
const photos = (...loose: string[]): Reading => ({ log: [], written: [], loose });
const replace = (...entries: string[]) => ({ kind: 'replace', entries: new Set(entries) }) as const;

test('an acknowledged write must be there, and an unanswered one may be', () => {
  const model = new MountModel(['a']);
  model.sent('b');
  expect(model.observe(database('a', 'b')).kind).toBe('ok');
  expect(model.observe(database('a')).kind).toBe('ok');
  model.acknowledged('b');
  expect(model.observe(database('a')).kind).toBe('lost');
});

test('files or lines of another history are a mixture', () => {
  const model = new MountModel(['a']);
  expect(model.observe({ ...database('a'), written: ['a', 'x', 'y'] }).kind).toBe('mixed');
  expect(model.observe({ ...database('a'), written: [] }).kind).toBe('mixed');
  expect(model.observe(database('a', 'x')).kind).toBe('mixed');
});

test('a command allows its exact result, once, and what it replaces is owed', () => {
  const model = new MountModel(['a', 'b', 'c']);
  model.allow(replace('a'));
  expect(model.observe(database('a', 'b')).kind).toBe('lost');
  expect(model.observe(database('a', 'b', 'c'))).toEqual({ kind: 'ok' });
  expect(model.observe(database('a'))).toMatchObject({ kind: 'ok', replaced: { toKeep: new Set(['a', 'b', 'c']) } });
  model.acknowledged('d');
  expect(model.observe(database('a')).kind).toBe('lost');
});

test('the changes of commands that succeeded must show, in their order', () => {
  const model = new MountModel(['a', 'b']);
  model.allow(replace('a')).isDue = true;
  model.allow({ kind: 'add', entry: 'note' }).isDue = true;
  expect(model.observe(database('a', 'b')).kind).toBe('not-applied');
  expect(model.observe(database('a')).kind).toBe('not-applied');
  expect(model.observe({ ...database('a'), loose: ['note'] }).kind).toBe('ok');
});

test('a rollback may return only to a state that the mount has had', () => {
  const model = new MountModel(['a']);
  for (const entry of ['b', 'c']) model.acknowledged(entry);
  model.allow({ kind: 'revert' });
  expect(model.observe(database()).kind).toBe('lost');
  expect(model.observe(database('a', 'b')).kind).toBe('ok');
});

test('a library may gain photos, and lose none', () => {
  const model = new MountModel(['p'], true);
  expect(model.observe(photos('p', 'q')).kind).toBe('ok');
  expect(model.observe(photos('p')).kind).toBe('lost');
});

test('a seed fixes its sequence, and a hundred seeds have every command and fault', () => {
  expect(planOf('a/1')).toEqual(planOf('a/1'));
  const steps = Array.from({ length: 100 }, (_, i) => planOf(`a/${i + 1}`).steps).flat();
  expect(new Set(steps.map(({ kind }) => kind))).toEqual(new Set([...STEPS, ...DELETIONS]));
  expect(new Set(steps.flatMap(({ fault }) => fault?.kind ?? []))).toEqual(new Set(FAULTS));
});

test('a seed can leave the deletions out, or ask for one', () => {
  const kinds = (seed: string): string[] => planOf(seed).steps.map(({ kind }) => kind);
  const ordinary = kinds('a/1+none');
  expect(STEPS).toEqual(expect.arrayContaining(ordinary));
  expect(kinds('a/1').slice(0, ordinary.length)).toEqual(ordinary);
  expect(kinds('a/1+rm-fv')).toEqual([ordinary[0], 'rm-fv']);
  expect(() => planOf('a/1+rm')).toThrow('rm is not none or one of down-v');
});
