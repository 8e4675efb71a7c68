import type { FieldIssue } from './errors.ts';
import { joinPath, withoutSecret } from './schema-check.ts';
import type { TaskDocument } from './task-document-schema.ts';
import { ENV_NAME_PATTERN, type TaskSpec } from './task-spec.ts';

const ENV_NAME = new RegExp(ENV_NAME_PATTERN);
/** Process tasks start through /bin/sh, which drops variables with other names. */
const SHELL_NAME = /^[A-Za-z_][A-Za-z0-9_]*$/;

/** `env` of a task document: a map, or a list of NAME=VALUE. Problems are appended to `issues`. */
export function readEnv(
  env: TaskDocument['env'],
  runtime: TaskSpec['runtime'],
  issues: FieldIssue[],
): Record<string, string> {
  const variables = new Map<string, string>();
  const add = (key: string | number, name: string, value: string): void => {
    const message = variables.has(name) ? `${name} is given twice` : problem(name, value, runtime);
    if (message === undefined) variables.set(name, value);
    else issues.push({ path: joinPath('env', key), message });
  };
  if (Array.isArray(env)) {
    for (const [i, line] of env.entries()) {
      if (line === null) continue;
      const at = line.indexOf('=');
      if (at >= 0) add(i, line.slice(0, at), line.slice(at + 1));
      else
        issues.push({
          path: joinPath('env', i),
          message: 'expected NAME=VALUE; values of your own environment are not passed on',
        });
    }
  } else {
    // The schema check has reported malformed names and values of a map.
    for (const [name, value] of Object.entries(env ?? {}))
      if (ENV_NAME.test(name) && typeof value !== 'object') add(name, name, String(value));
  }
  return Object.fromEntries(variables);
}

function problem(name: string, value: string, runtime: TaskSpec['runtime']): string | undefined {
  if (!ENV_NAME.test(name)) return 'expected a name of 1 to 128 characters without spaces or =';
  if (name === '__proto__') return 'the name __proto__ is reserved';
  if (runtime === 'process' && !SHELL_NAME.test(name))
    return `expected a name of letters, digits and _ for a process, found '${withoutSecret(name)}'; start the command with: env ${withoutSecret(name)}=VALUE`;
  return value.includes('\0') ? 'expected a value without NUL characters' : undefined;
}
