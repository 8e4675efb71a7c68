import { readFileSync } from 'node:fs';
import { describe, expect, it } from 'vitest';
import { type CommandLine, currentCommandLine, type Entry } from '../../config/tooling/command-line.ts';
import {
  breakingChanges,
  FROZEN_FILE,
  frozenText,
  readFrozen,
  readUnreleasedChanges,
} from '../../config/tooling/frozen-command-line.ts';

const frozen = readFrozen();
const present = await currentCommandLine();

it(`the command lines of release ${frozen.release} keep their meaning`, () => {
  expect(breakingChanges(frozen.commands, present, readUnreleasedChanges()).join('\n')).toBe('');
});

it('the frozen command line was never edited', () => {
  expect(frozenText(frozen) === readFileSync(FROZEN_FILE, 'utf8'), `restore ${FROZEN_FILE} with git`).toBe(true);
});

describe('comparing two command lines', () => {
  const flag: Entry = { arity: 'one', default: 'a', aliases: ['-m'], choices: ['a', 'b'], refuses: ['0'] };
  const released: CommandLine = { ls: { '--mode': flag, '--dry-run': {} } };
  const withFlag = (change: Entry): CommandLine => ({ ls: { ...released.ls, '--mode': { ...flag, ...change } } });
  const compare = (current: CommandLine, changelog = '') => breakingChanges(released, current, changelog);

  it.each<[string, CommandLine]>([
    ['a command', { ...released, rm: { '#1': { required: true } } }],
    [
      'a flag that excludes an old one',
      { ls: { ...withFlag({ conflicts: ['all'] }).ls, '--all': { conflicts: ['mode'] } } },
    ],
    ['a choice, an alias and a value', withFlag({ choices: ['a', 'b', 'c'], aliases: ['-m', '-M'], refuses: [] })],
  ])('allows adding %s', (_, current) => {
    expect(compare(current)).toEqual([]);
  });

  it.each<[string, CommandLine]>([
    ['ls: it was removed', {}],
    ['ls --mode: it was removed', { ls: { '--dry-run': {} } }],
    ['ls #1: it is new and required', { ls: { ...released.ls, '#1': { required: true } } }],
    [`'default' was "a" and is "b"`, withFlag({ default: 'b' })],
    ['arity', withFlag({ arity: 'many' })],
    ['choices', withFlag({ choices: ['a'] })],
    ['aliases', withFlag({ aliases: [] })],
    ['required', withFlag({ required: true })],
    ['conflicts', withFlag({ conflicts: ['dryRun'] })],
    ['refuses', withFlag({ refuses: ['0', '1'] })],
    ['repeatable', withFlag({ repeatable: true })],
  ])('reports: %s', (message, current) => {
    expect(compare(current)).toEqual([expect.stringContaining(message)]);
  });

  it('reports another default that the help states', () => {
    expect(breakingChanges(withFlag({ stated: '1h' }), withFlag({ stated: '2h' }), '')).toEqual([
      expect.stringContaining("'stated'"),
    ]);
  });

  it('allows a change only if the changelog names that flag', () => {
    expect(compare(withFlag({ default: 'b' }), '- `ls --mode` defaults to b.')).toEqual([]);
    expect(compare(withFlag({ default: 'b' }), '- `ls` and `ls --dry-run` are faster.')).toHaveLength(1);
  });
});
