import type { Command } from 'commander';
import { expandDataDir, expandHome, readInput } from '#adapters/host/text-file.ts';
import { TaskOrgError } from '#model/errors.ts';
import { sizeWarning, typedZone, zoneWarning } from '#model/typed-values.ts';
import { printWarnings } from './output.ts';

/** These may start with a path, although their value has another name. */
const OTHER_PATHS = ['env-file', 'from', 'volume'];
/** These have checks of their own. */
const CHECKED_SIZES = ['bwlimit', 'memory'];

/** Treats each flag by the name of its value, such as `<zone>`, `<size>` or `<file>`, before the flag's own parser runs. */
export function checkTypedFlags(command: Command): void {
  for (const option of command.options) {
    const kind = /[<[](zone|size|file|dir|directory|path|source|zip)[>\]]$/.exec(option.flags)?.[1];
    if (kind === undefined && !OTHER_PATHS.includes(option.name())) continue;
    const parse = option.parseArg ?? ((text: string): unknown => text);
    option.argParser((text, previous: unknown) => parse(readFlag(option.name(), kind, text), previous));
  }
}

function readFlag(name: string, kind: string | undefined, typed: string): string {
  if (CHECKED_SIZES.includes(name)) return typed;
  if (kind !== 'zone' && kind !== 'size') return name === 'data-dir' ? expandDataDir(typed) : expandHome(typed);
  const message = kind === 'zone' ? zoneWarning(typed) : sizeWarning(typed);
  if (message) printWarnings([`--${name}: ${message}`]);
  return kind === 'zone' ? typedZone(typed) : typed;
}

/** A second line, quotes, JSON, netrc, or a name before the value, as in the credentials files of other programs. */
const MORE_THAN_A_SECRET =
  /\n|^(["']).*\1$|^\{ *"|^machine |^(export )?[\w.-]{0,64}(pass|secret|token|key)\w{0,64} *[=:] *[^=]/i;

/** The one password or token in a file (`-`: standard input), without the line breaks after it. */
export async function readSecret(flag: string, file: string): Promise<string> {
  const text = await readInput(file).catch((error: Error) => Promise.reject(unreadable(flag, error.cause)));
  if (MORE_THAN_A_SECRET.test(text.trim()))
    printWarnings([`${flag}: the whole file is taken as the secret; remove any name, quotes and other lines`]);
  return text.replace(/\n+$/, '');
}

/** The path is not quoted, because a user may have put the secret itself in its place. */
export function unreadable(flag: string, cause: unknown): TaskOrgError {
  const reason = cause instanceof Error ? cause.message.split(',')[0] : 'it is too large, or not UTF-8 text';
  return new TaskOrgError('invalid_input', `${flag}: cannot read the file (${reason})`, {
    hint: 'give the path of a readable file',
  });
}
