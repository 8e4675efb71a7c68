import { existsSync } from 'node:fs';
import { dirname, join, relative, resolve } from 'node:path';
import type { Command } from 'commander';
import { TaskOrgError } from '#model/errors.ts';
import { collect } from '#terminal/command.ts';
import type { RepositoryChange } from '../schemas.ts';
import { readFlagFile } from './key-files.ts';

export interface EnvironmentOptions {
  readonly env?: string[];
  readonly envFile?: string[];
  readonly envRm?: string[];
  readonly envFileRm?: string[];
}

export const repeated = (value: string, before: string[] = []): string[] => collect(value, before);

export const environmentOptions = (command: Command): Command =>
  command
    .option(
      '-e, --env <name[=value]>',
      "a variable for all stacks; without a value, this shell's (repeatable)",
      repeated,
    )
    .option(
      '--env-file <[path=]file>',
      'a file of variables that git lacks; PATH is where the stacks expect it, by default its place in this clone (repeatable)',
      repeated,
    );

function variableFrom(text: string): [name: string, value: string] {
  const [name = '', ...parts] = text.split('=');
  const value = parts.length > 0 ? parts.join('=') : process.env[name];
  if (value === undefined)
    throw new TaskOrgError('invalid_input', '--env: expected NAME=VALUE, or an exported variable');
  return [name, value];
}

/** A file's path in the clone that it is in, or else its absolute path. */
function placeOf(path: string): string {
  for (let top = dirname(path); top !== dirname(top); top = dirname(top))
    if (existsSync(join(top, '.git'))) return relative(top, path);
  return path;
}

async function envFileFrom(given: string): Promise<[path: string, file: { text: string; origin?: string }]> {
  const [, path, file = given] = (existsSync(given) ? undefined : /^([^=]*)=(.*)$/s.exec(given)) ?? [];
  if (file === '-' && path === undefined)
    throw new TaskOrgError('invalid_input', '--env-file: standard input needs a path, as in .env=-');
  const text = await readFlagFile('--env-file', file);
  const { namesIn } = await import('../runner/env-files.ts');
  if (namesIn(text) === undefined)
    throw new TaskOrgError('invalid_input', `--env-file: ${file} has a line that is not NAME=VALUE, or an open quote`);
  return path === undefined ? [placeOf(resolve(file)), { text, origin: resolve(file) }] : [path, { text }];
}

/** Has only the fields whose flags were given. */
export async function environmentFrom(options: EnvironmentOptions): Promise<RepositoryChange> {
  const { env = [], envFile = [], envRm = [], envFileRm = [] } = options;
  const removals = (names: string[]): [string, null][] => names.map((name) => [name, null]);
  const variables = [...removals(envRm), ...env.map(variableFrom)];
  const envFiles = [...removals(envFileRm), ...(await Promise.all(envFile.map(envFileFrom)))];
  return {
    ...(variables.length > 0 && { variables: Object.fromEntries(variables) }),
    ...(envFiles.length > 0 && { envFiles: Object.fromEntries(envFiles) }),
  };
}
