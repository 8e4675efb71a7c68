import type { TSchema } from 'typebox';
import { COMMAND_VERSION } from '../commands.ts';
import { type Checked, checker } from '../record-schemas.ts';
import version7 from './commands-v7.json' with { type: 'json' };

// The command schemas of each released records version, frozen. Checking a command against them finds every new command, new
// field and raised limit, so none of these needs a version check of its own. Never edit the JSON files.

type Checks = ReadonlyMap<string, (value: unknown) => Checked<unknown>>;

const checksOf = (schemas: Readonly<Record<string, TSchema>>): Checks =>
  new Map(Object.entries(schemas).map(([type, schema]) => [type, checker(schema)]));

const RELEASED: ReadonlyMap<number, Checks> = new Map([[7, checksOf(version7)]]);

/** What a peer of that released version could not decode in the command. Undefined: it can, or the version is the current one. */
export function unreadableAt(version: number, command: { readonly type: string }): string | undefined {
  const checks = RELEASED.get(version);
  if (checks === undefined) return undefined;
  const checked = checks.get(command.type)?.({ v: COMMAND_VERSION, ...command });
  if (checked === undefined) return command.type;
  return checked.ok
    ? undefined
    : checked.error
        .split(' ')[0]
        ?.replace(/^(\/submission)?(\/spec)?\//, '')
        .replaceAll('/', '.');
}

export const isReleasedCommand = (version: number, type: string): boolean => RELEASED.get(version)?.has(type) === true;
