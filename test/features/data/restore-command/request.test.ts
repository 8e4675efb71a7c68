import { expect, it } from 'vitest';
import { landmarks } from '#features/data/restore-command/cli/choices.ts';
import { usersOf } from '#features/data/restore-command/cli/outcome.ts';
import { type Flags, readRequest, subjectOf } from '#features/data/restore-command/cli/request.ts';
import type { TaskView } from '#services/api/schemas.ts';
import type { BackupView } from '#services/api/schemas-data.ts';

it.each<[string | undefined, Flags, string]>([
  ['db', { stack: 'shop' }, 'either db or --stack shop'],
  ['', { at: '1h' }, 'empty'],
  ['db', { backup: '' }, 'empty'],
  ['db', { keyFile: 'key' }, 'off-site'],
  ['db:/data', { at: '1h', backup: 'abcdef' }, 'either --at or --backup'],
  ['db', { at: '1h', backup: 'cloud@2026-05-31' }, 'either --at or --backup'],
  ['/data/cat.jpg', {}, 'needs its task'],
  ['db', { wholeDatabase: true }, 'only to TASK:PATH'],
  [undefined, { at: '1h', offsite: true }, 'name what to restore'],
])('refuses %s with %j', (name, flags, message) => {
  expect(() => readRequest(name, name, flags)).toThrow(message);
});

it("a word may be a service's task or a stack, and is refused if it is both", () => {
  const names = { task: 'wiki-wiki', stack: 'wiki' };
  expect(readRequest('wiki-wiki', 'wiki', {})).toEqual({ kind: 'whole', names, isOffsite: false });
  expect(() => subjectOf(names)).toThrow('both a stack and its service');
  expect(subjectOf({ stack: 'wiki' })).toEqual({ kind: 'stack', name: 'wiki' });
});

it('waits for all tasks that share the data, or for all of a stack', () => {
  const tasks = [
    { name: 'v', stack: 's' },
    { name: 'a', stack: 's', group: 'v' },
    { name: 'b', stack: 's' },
    { name: 'c' },
  ];
  const users = (kind: 'task' | 'stack', name: string) =>
    usersOf({ kind, name }, tasks as TaskView[])
      .map((one) => one.name)
      .join('');
  expect([
    users('task', 'v.0'),
    users('task', 'a'),
    users('task', 'c'),
    users('task', 'gone'),
    users('stack', 's'),
  ]).toEqual(['va', 'va', 'c', '', 'vab']);
});

it('the short list of a stack has the oldest and the newest backup, the manual ones and the branches', () => {
  const kept: Partial<BackupView>[] = [
    { kind: 'branch', reason: 'restore' },
    {},
    {},
    { pinned: true, keptFor: 'manual' },
    {},
    { newest: true },
  ];
  const views = kept.map((one, at) => ({ kind: 'backup', at, ...one }) as BackupView);
  expect(landmarks(views).map(({ at }) => at)).toEqual([0, 1, 3, 5]);
});
