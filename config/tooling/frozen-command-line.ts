// The command line of the last release, and what may not change in it. See "Change the command line" in docs/architecture.md.
import { hash } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { isDeepStrictEqual } from 'node:util';
import type { CommandLine, Entry } from './command-line.ts';

export const FROZEN_FILE = 'test/cli/released/command-line.json';

interface Frozen {
  readonly release: string;
  readonly commands: CommandLine;
}

export const readFrozen = (): Frozen => JSON.parse(readFileSync(FROZEN_FILE, 'utf8'));
/** The changelog's first section. */
export const readUnreleasedChanges = (): string => readFileSync('CHANGELOG.md', 'utf8').split(/^## /m)[1] ?? '';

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

type Field = keyof Entry;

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

/** A conflict with a flag that the release lacks refuses none of its command lines. */
function withReleasedConflicts(one: Entry, released: Readonly<Record<string, Entry>>): Entry {
  const isReleased = (attribute: string): boolean => {
    const name = attribute.replaceAll(/[A-Z]/g, (letter) => `-${letter.toLowerCase()}`);
    return `--${name}` in released || `--no-${name}` in released;
  };
  return one.conflicts ? { ...one, conflicts: one.conflicts.filter(isReleased) } : one;
}

function changesOf(was: Entry | undefined, now: Entry | undefined): string[] {
  if (now === undefined) return ['it was removed'];
  if (was === undefined) return now.required ? ['it is new and required'] : [];
  return (Object.keys(IS_KEPT) as Field[])
    .filter((field) => !isKept(field, was, now))
    .map((field) => `'${field}' was ${show(was[field])} and is ${show(now[field])}`);
}

/** Each way in which `current` breaks a command line of `released`, unless `changelog` names that command, flag or argument. */
export function breakingChanges(released: CommandLine, current: CommandLine, changelog: string): string[] {
  const unlessNamed = (name: string, changes: string[]): string[] => {
    const quoted = `\`${name.replace(/^task-org /, '').replace(/ #\d+$/, '')}\``;
    if (changelog.includes(quoted)) return [];
    return changes.map(
      (change) => `${name}: ${change}. Restore it, or name ${quoted} in the changelog, with the upgrade step.`,
    );
  };
  return Object.entries(released).flatMap(([path, entries]) => {
    const present = current[path];
    if (present === undefined) return unlessNamed(path, ['it was removed']);
    return Object.keys({ ...entries, ...present }).flatMap((key) => {
      const now = present[key];
      return unlessNamed(`${path} ${key}`.trim(), changesOf(entries[key], now && withReleasedConflicts(now, entries)));
    });
  });
}
