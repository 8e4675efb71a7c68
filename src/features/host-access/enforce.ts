import { realpath } from 'node:fs/promises';
import { TaskOrgError } from '../../model/errors.ts';
import {
  allowAdvice,
  bindGrants,
  ENGINE_SOCKETS,
  grantPath,
  missingGrants,
  requiredGrants,
} from '../../model/host-access.ts';
import type { Bind } from '../../model/task-container.ts';
import type { TaskSpec } from '../../model/task-spec.ts';

/** The usual socket path stands for the engine that this peer uses. */
export const localPath = (source: string): string =>
  (ENGINE_SOCKETS.includes(source) ? /^unix:\/\/(.+)/.exec(process.env.DOCKER_HOST ?? '')?.[1] : undefined) ?? source;

/** The machine's own check before every start, whatever the master decided. Returns the spec with symbolic links resolved. */
export async function enforceAllowList(spec: TaskSpec, allow: readonly string[]): Promise<TaskSpec> {
  const refuse = (missing: readonly string[], why = ''): void => {
    if (missing.length > 0)
      throw new TaskOrgError('invalid_input', `this machine does not allow ${missing.join(', ')}${why}`, {
        hint: allowAdvice([...allow, ...missing]),
      });
  };
  refuse(missingGrants(requiredGrants(spec), allow));
  if (spec.binds === undefined) return spec;
  const binds: Bind[] = [];
  for (const bind of spec.binds) {
    const source = await realpath(localPath(bind.source)).catch(({ code }: NodeJS.ErrnoException) => {
      throw new TaskOrgError('runtime_failed', `cannot mount ${bind.source} (${code})`, {
        hint: 'create it on this machine',
      });
    });
    if (source !== bind.source && !ENGINE_SOCKETS.includes(bind.source))
      refuse(
        missingGrants(bindGrants({ ...bind, source }), await Promise.all(allow.map(resolveGrant))),
        `, to which ${bind.source} links`,
      );
    binds.push({ ...bind, source });
  }
  return { ...spec, binds };
}

async function resolveGrant(grant: string): Promise<string> {
  if (!grant.startsWith('/')) return grant;
  return await realpath(grantPath(grant)).then(
    (path) => `${path}:${grant.endsWith(':ro') ? 'ro' : 'rw'}`,
    () => grant,
  );
}
