import { readFileSync } from 'node:fs';
import { describe, expect, it } from 'vitest';
import { type CommandLine, currentCommandLine, type Entry } from '../../config/tooling/command-line.ts';
import {
  breakingChanges,
  FROZEN_FILE,
  frozenText,
  readFrozen,
  readReworded,
} from '../../config/tooling/frozen-command-line.ts';

const frozen = readFrozen();
const present = await currentCommandLine();

it(`the command lines of release ${frozen.release} keep their meaning`, () => {
  expect(breakingChanges(frozen.commands, present, readReworded()).join('\n')).toBe('');
});

it('the frozen command line was never edited', () => {
  expect(frozenText(frozen) === readFileSync(FROZEN_FILE, 'utf8'), `restore ${FROZEN_FILE} with git`).toBe(true);
});

describe('comparing two command lines', () => {
  const flag: Entry = { help: 'how', arity: 'one', default: 'a', aliases: ['-m'], choices: ['a', 'b'], refuses: ['0'] };
  const released: CommandLine = { ls: { '--mode': flag, '--dry-run': {} } };
  const withFlag = (change: Entry): CommandLine => ({ ls: { ...released.ls, '--mode': { ...flag, ...change } } });
  const compare = (current: CommandLine, reworded = {}) => breakingChanges(released, current, reworded);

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
    ['ls was removed', {}],
    ['ls --mode was removed', { ls: { '--dry-run': {} } }],
    ['ls #1 is new and required', { ls: { ...released.ls, '#1': { required: true } } }],
    [`'default' was "a" and is "b"`, withFlag({ default: 'b' })],
    ['arity', withFlag({ arity: 'many' })],
    ['choices', withFlag({ choices: ['a'] })],
    ['aliases', withFlag({ aliases: [] })],
    ['required', withFlag({ required: true })],
    ['conflicts', withFlag({ conflicts: ['dryRun'] })],
    ['refuses', withFlag({ refuses: ['0', '1'] })],
    ['repeatable', withFlag({ repeatable: true })],
    ['reworded.json: "ls --mode": "why"', withFlag({ help: 'why' })],
  ])('reports: %s', (message, current) => {
    expect(compare(current)).toEqual([expect.stringContaining(message)]);
  });

  it('allows only the listed rewording, and no other change with it', () => {
    const reworded = { 'ls --mode': 'in which way' };
    expect(compare(withFlag({ help: 'in which way' }), reworded)).toEqual([]);
    expect(compare(withFlag({ help: 'why' }), reworded)).toHaveLength(1);
    expect(compare(withFlag({ help: 'in which way', default: 'b' }), reworded)).toHaveLength(1);
    expect(compare(released, reworded)).toEqual([expect.stringContaining('is not reworded')]);
    expect(
      breakingChanges(withFlag({ stated: '1h' }), withFlag({ help: 'in which way', stated: '2h' }), reworded),
    ).toEqual([expect.stringContaining("'stated'")]);
  });
});
