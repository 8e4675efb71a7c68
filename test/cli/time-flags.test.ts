import type { Command } from 'commander';
import { expect, it } from 'vitest';
import { pathOf, wholeProgram } from '../../config/tooling/command-line.ts';
import { wholeSeconds } from '#terminal/time-options.ts';

const below = (command: Command): Command[] => [command, ...command.commands.flatMap(below)];
const flags = below(await wholeProgram()).flatMap((command) =>
  command.options
    .filter((one) => one.required)
    .map((option) => ({ name: `${pathOf(command)} ${option.long}`, command, option })),
);
const durations = flags.filter(({ option }) => option.flags.endsWith('<duration>'));
const dates = flags.filter(({ option }) => /--(since|until|at) <(?!duration)/.test(option.flags));

it('every flag that is named like a duration takes one', () => {
  const named =
    /(timeout|interval|period|delay|grace|every|wait|expires|-time|-ms) <|<(s|secs?|seconds|ms|minutes|hours|days)>/;
  const others = flags.filter((flag) => named.test(flag.option.flags) && !durations.includes(flag));
  // Docker's CPU periods are numbers of microseconds.
  const periods = ['task-org run --cpu-period', 'task-org run --cpu-rt-period'];
  expect(others.map(({ name }) => name)).toEqual([...periods, 'task-org stress --run-time']);
});

it('every duration flag takes units, and a bare number as seconds', () => {
  const parsed = durations.filter(({ option }) => option.parseArg);
  expect(parsed.length).toBeGreaterThan(30);
  for (const { name, option } of parsed) {
    const parse = (text: string): number => option.parseArg?.(text, 0) ?? Number.NaN;
    const second = parse('1s');
    expect([parse('90s'), parse('5m')], name).toEqual([90 * second, 300 * second]);
    // A container has at most ten minutes to stop.
    if (option.short === '-t') expect(() => parse('1h30m'), name).toThrow('to 10m');
    else expect(parse('1h30m'), name).toBe(5400 * second);
    if (option.long !== '--expires') expect(parse('90'), name).toBe(90 * second);
  }
});

it('a duration flag has no parser only if its text goes to parseDurationMs, as that of a document does', () => {
  expect(new Set(durations.flatMap(({ option }) => (option.parseArg ? [] : option.name())))).toEqual(
    new Set([
      ...['stop-timeout', 'health-interval', 'health-timeout', 'health-start-period', 'time-limit'],
      ...['timeout', 'cpu-time', 'compile-timeout', 'compile-cpu-time'],
      ...['every', 'power-cut-wait', 'stale-after', 'verify-every', 'expires'],
    ]),
  );
});

it('rounds a duration up to whole seconds, within the range', () => {
  expect(['500ms', '0', '10m'].map(wholeSeconds(0, 600))).toEqual([1, 0, 600]);
  for (const text of ['', '0s', '1.5', '-1', '11m'])
    expect(() => wholeSeconds(1, 600)(text), text).toThrow('from 1s to 10m');
});

it('every date flag states its zone, takes an offset, and refuses an impossible date', async () => {
  expect(dates.length).toBeGreaterThan(12);
  for (const { name, command, option } of dates) {
    expect(option.description, name).toMatch(/zone|as for --since/);
    // These read the text in their actions.
    if (option.long === '--at' || name.includes('code search')) continue;
    const operands = command.registeredArguments.filter((one) => one.required).map(() => 'web');
    const read = async (text: string): Promise<unknown> => {
      await command.action(() => {}).parseAsync([...operands, `${option.long}`, text], { from: 'user' });
      return command.getOptionValue(option.name());
    };
    expect(await read('2026-05-31T10:00+02:00'), name).toBe(Date.UTC(2026, 4, 31, 8));
    expect(await read('31 May 2026 at 8am UTC'), name).toBe(Date.UTC(2026, 4, 31, 8));
    await expect(read('2026-02-30'), name).rejects.toThrow('expected an age');
  }
});
