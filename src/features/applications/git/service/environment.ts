import { posix } from 'node:path';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import { type Environment, GIT_LIMITS } from '../model.ts';
import type { RepositoryChange } from '../schemas.ts';

const invalid = (message: string): TaskOrgError => new TaskOrgError('invalid_input', message);

/** Sets entries, and removes those that `changes` has as null. */
function merged<T>(field: string, before: Record<string, T> = {}, changes: [string, T | null][]): Record<string, T> {
  const entries = new Map(Object.entries(before));
  for (const [name, value] of changes)
    if (value !== null) entries.set(name, value);
    else if (!entries.delete(name)) throw invalid(`${field}: the repository has no ${name}`);
  return Object.fromEntries([...entries].sort(([a], [b]) => (a < b ? -1 : 1)));
}

/** A repository's variables and env files after a change. Throws invalid_input. */
export function withEnvironment(before: Environment, change: Pick<RepositoryChange, keyof Environment>): Environment {
  const [variables, files] = [Object.entries(change.variables ?? {}), Object.entries(change.envFiles ?? {})];
  // The name is not quoted, since a mistyped one may be a secret.
  if (variables.some(([name]) => !/^(?!COMPOSE_)[A-Za-z_]\w{0,127}$/.test(name)))
    throw invalid('variables: expected names of letters, digits and _, which start with neither a digit nor COMPOSE_');
  if (files.some(([path]) => !/^\P{Cc}{1,256}$/u.test(path) || /(^|\/)\.{0,2}$/.test(path)))
    throw invalid("envFiles: expected the path of a file, such as '.env', in at most 256 characters");
  if (variables.length + files.length === 0) return {};
  const environment = {
    variables: merged('variables', before.variables, variables),
    envFiles: merged(
      'envFiles',
      before.envFiles,
      files.map(([path, file]) => [posix.normalize(path), file]),
    ),
  };
  if (Buffer.byteLength(JSON.stringify(environment)) > GIT_LIMITS.environmentBytes)
    throw new TaskOrgError(
      'too_large',
      `a repository's variables and env files may have ${formatBytes(GIT_LIMITS.environmentBytes)}`,
      {
        hint: 'leave out the comments, or encrypt a file with SOPS and commit it',
      },
    );
  return environment;
}
