import { realpath, stat } from 'node:fs/promises';
import { TaskOrgError } from '#model/errors.ts';
import {
  allowAdvice,
  bindGrants,
  ENGINE_SOCKETS,
  type Grantee,
  grantPath,
  isTimeZoneBind,
  missingGrants,
  requiredGrants,
} from '#model/host-access.ts';
import { mayCreate } from '#model/host-paths.ts';
import { needsShare, shareProblem } from '#model/shares.ts';
import type { Bind } from '#model/task-container.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { expectOutside } from './data-directory.ts';
import type { FoundPath } from './examine.ts';
import { createDirectory, examine, reportShare } from './inspect.ts';

/** The usual socket path stands for the engine that this peer uses. */
export const localPath = (source: string): string =>
  (ENGINE_SOCKETS.includes(source) ? /^unix:\/\/(.+)/.exec(process.env.DOCKER_HOST ?? '')?.[1] : undefined) ?? source;

/** Says why a missing path must not be created for this start. Returns undefined if the path may be created. */
export type CreationCheck = (bind: Bind) => Promise<string | undefined>;

interface Machine {
  /** The paths of the peer's data directory. */
  readonly hidden?: readonly string[];
  /** Whom the advice of a refusal names. */
  readonly grantee?: Grantee | undefined;
}

/**
 * The machine's own check before every start, whatever the master decided. Returns the spec with symbolic links resolved.
 * Without `checkCreation`, nothing is created.
 */
export async function enforceAllowList(
  spec: TaskSpec,
  allow: readonly string[],
  checkCreation?: CreationCheck,
  { hidden = [], grantee }: Machine = {},
): Promise<TaskSpec> {
  const refuse = (missing: readonly string[], why = ''): void => {
    if (missing.length > 0)
      throw new TaskOrgError('invalid_input', `this machine does not allow ${missing.join(', ')}${why}`, {
        hint: allowAdvice(missing, grantee),
      });
  };
  refuse(missingGrants(requiredGrants(spec), allow));
  if (spec.binds === undefined) return spec;
  const binds: Bind[] = [];
  const absent: string[] = [];
  for (const bind of spec.binds) {
    if (isTimeZoneBind(bind)) {
      const isFile = (await stat(bind.source).catch(() => undefined))?.isFile();
      // It needs no grant, so it gets no option that could change the machine's file.
      if (isFile) binds.push({ source: await realpath(bind.source), target: bind.target, readOnly: true });
      continue;
    }
    const { path: source, kind } = await expectUsable(bind);
    expectOutside(hidden, bind, source);
    if (source !== bind.source && !ENGINE_SOCKETS.includes(bind.source))
      refuse(await missingForTarget({ ...bind, source }, allow), `, to which ${bind.source} links`);
    // A test stack gets an empty directory of its own instead.
    if (kind === 'missing' && !isInTestStack(spec)) {
      if (checkCreation === undefined || !mayCreate(bind) || !mayCreate({ ...bind, source }))
        throw cannotMount(bind, 'ENOENT');
      const obstacle = needsShare(bind) ? undefined : await checkCreation(bind);
      if (obstacle !== undefined) throw cannotMount(bind, `it is not created because ${obstacle}`);
      absent.push(source);
    }
    binds.push({ ...bind, source });
  }
  // The directories are created last, so that a refused task leaves nothing behind.
  for (const source of absent) {
    const created = await createDirectory(source);
    if (created.kind === 'failed') throw cannotMount({ source }, created.cause);
  }
  return { ...spec, binds };
}

const cannotMount = ({ source }: Pick<Bind, 'source'>, why: string | undefined): TaskOrgError =>
  new TaskOrgError('runtime_failed', `cannot mount ${source} (${why})`, { hint: 'create it on this machine' });

/** Throws runtime_failed if the source cannot be examined, or is not on the bind's share. */
export async function expectUsable(bind: Bind): Promise<FoundPath> {
  const found = await examine(localPath(bind.source));
  if (found.kind === 'failed' && found.share === undefined) throw cannotMount(bind, found.cause);
  const report = reportShare(bind.source, found);
  const problem = needsShare(bind) ? shareProblem(bind, report) : report.problem;
  if (found.kind !== 'failed' && problem === undefined) return found;
  throw new TaskOrgError('runtime_failed', `${problem}`, { hint: 'the task starts by itself once the share is there' });
}

async function missingForTarget(bind: Pick<Bind, 'source' | 'readOnly'>, allow: readonly string[]): Promise<string[]> {
  const missing = missingGrants(bindGrants(bind), allow);
  return missing.length === 0 ? [] : missingGrants(missing, await Promise.all(allow.map(resolveGrant)));
}

/** Whether the allow-list covers both the path and the target of its symbolic links. */
export async function allowsTarget(
  bind: Pick<Bind, 'source' | 'readOnly'>,
  allow: readonly string[],
): Promise<boolean> {
  if (missingGrants(bindGrants(bind), allow).length > 0) return false;
  const target = await examine(bind.source);
  return target.kind !== 'failed' && (await missingForTarget({ ...bind, source: target.path }, allow)).length === 0;
}

async function resolveGrant(grant: string): Promise<string> {
  const found = grant.startsWith('/') ? await examine(grantPath(grant)) : undefined;
  return found === undefined || found.kind === 'failed'
    ? grant
    : `${found.path}:${grant.endsWith(':ro') ? 'ro' : 'rw'}`;
}
