// The command line of the last release, and what may not change in it. See "Change the command line" in docs/architecture.md.
import { hash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { isDeepStrictEqual } from 'node:util';
import type { CommandLine, Entry } from './command-line.ts';

export const FROZEN_FILE = 'test/cli/released/command-line.json';
export const REWORDED_FILE = 'test/cli/released/reworded.json';

interface Frozen {
  readonly release: string;
  readonly commands: CommandLine;
}

/** The present help text of each entry that says the same as the release's in other words. */
type Reworded = Readonly<Record<string, string>>;

export const readFrozen = (): Frozen => JSON.parse(readFileSync(FROZEN_FILE, 'utf8'));
export const readReworded = (): Reworded => JSON.parse(readFileSync(REWORDED_FILE, 'utf8'));

/** One entry a line. The checksum shows an edit by hand. */
export function frozenText({ release, commands }: Frozen): string {
  const block = (lines: string[]): string => `{\n${lines.join(',\n')}}`;
  const body = block(
    Object.entries(commands).map(([path, entries]) => {
      const lines = Object.entries(entries).map(([name, one]) => `  ${JSON.stringify(name)}: ${JSON.stringify(one)}`);
      return `${JSON.stringify(path)}: ${block(lines)}`;
    }),
  );
  return `{"release": "${release}", "sha256": "${hash('sha256', body)}", "commands": ${body}}\n`;
}

const includesAll = (all: readonly string[] = [], some: readonly string[] = []): boolean =>
  some.every((one) => all.includes(one));

type Field = Exclude<keyof Entry, 'help'>;

/** Whether every command line of the release is still accepted, and means the same. */
const IS_KEPT: { readonly [F in Field]: (was: Entry[F], now: Entry[F]) => boolean } = {
  arity: isDeepStrictEqual,
  default: isDeepStrictEqual,
  stated: (was, now) => was === undefined || was === now,
  implies: isDeepStrictEqual,
  passesThrough: isDeepStrictEqual,
  sets: isDeepStrictEqual,
  repeatable: isDeepStrictEqual,
  aliases: (was, now) => includesAll(now, was),
  choices: (was, now) => now === undefined || (was !== undefined && includesAll(now, was)),
  required: (was, now) => was === true || now !== true,
  conflicts: includesAll,
  refuses: includesAll,
};
const isKept = <F extends Field>(field: F, was: Entry, now: Entry): boolean => IS_KEPT[field](was[field], now[field]);

const show = (value: unknown): string => JSON.stringify(value) ?? 'none';
const byName = (commands: CommandLine): Map<string, Entry> =>
  new Map(
    Object.entries(commands).flatMap(([path, entries]) =>
      Object.entries(entries).map(([name, one]) => [`${path} ${name}`.trim(), one] as const),
    ),
  );

/** A conflict with a flag that the release lacks refuses none of its command lines. */
function withReleasedConflicts(one: Entry, released: Readonly<Record<string, Entry>>): Entry {
  const isReleased = (attribute: string): boolean => {
    const name = attribute.replaceAll(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
    return `--${name}` in released || `--no-${name}` in released;
  };
  return one.conflicts ? { ...one, conflicts: one.conflicts.filter(isReleased) } : one;
}

function changesOf(name: string, was: Entry, now: Entry, reworded: Reworded): string[] {
  const changes = (Object.keys(IS_KEPT) as Field[])
    .filter((field) => !isKept(field, was, now))
    .map(
      (field) =>
        `${name}: '${field}' was ${show(was[field])} and is ${show(now[field])}. Restore it, and give the new behaviour a new flag.`,
    );
  if (changes.length > 0 || was.help === undefined || [was.help, reworded[name]].includes(now.help ?? ''))
    return changes;
  return [
    `${name}: its help was ${show(was.help)}. If the meaning has changed, restore it, and give the new behaviour a new flag. ` +
      `If only the words have, or they cover an addition, put this in ${REWORDED_FILE}: ${show(name)}: ${show(now.help ?? '')}`,
  ];
}

/** Each way in which `current` breaks a command line of `released`, with what to do about it. */
export function breakingChanges(released: CommandLine, current: CommandLine, reworded: Reworded): string[] {
  const changes = Object.entries(released).flatMap(([path, entries]) => {
    const present = current[path];
    if (present === undefined) return [`${path} was removed. Restore it; it may be hidden from the help.`];
    return Object.keys({ ...entries, ...present }).flatMap((key) => {
      const [name, was, now] = [`${path} ${key}`.trim(), entries[key], present[key]];
      if (now === undefined) return [`${name} was removed. Restore it; it may be hidden from the help.`];
      if (was === undefined) return now.required ? [`${name} is new and required. Make it optional.`] : [];
      return changesOf(name, was, withReleasedConflicts(now, entries), reworded);
    });
  });
  const [before, after] = [byName(released), byName(current)];
  const unused = Object.keys(reworded).filter((name) =>
    [undefined, after.get(name)?.help].includes(before.get(name)?.help),
  );
  return [...changes, ...unused.map((name) => `${name} is not reworded. Remove it from ${REWORDED_FILE}.`)];
}
