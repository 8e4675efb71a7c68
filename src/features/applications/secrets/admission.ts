import { sameValue } from '#core/state/stable.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { NotAllowed, TaskOrgError } from '#model/errors.ts';
import { allowCommand, type Grantee, granteeFlags, missingGrants, requiredGrants } from '#model/host-access.ts';
import { LIMITS } from '#model/limits.ts';
import { referencesOf } from '#model/task-secrets.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { sealEnv } from './cipher.ts';
import { envOwner, SEALED_TASKS_VERSION } from './model.ts';
import { asVariable, secretValue } from './values.ts';
import { granteeIn, hostAccessOf } from '#core/state/host-grants.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { MissingGrants } from '#services/api/schemas.ts';

type Context = Pick<ApiContext, 'driver' | 'dataKeys'>;

/** The task schema's limit for one value. */
const MAX_VALUE_LENGTH = 32768;

interface Options {
  readonly dryRun?: boolean | undefined;
  /** Its tasks get other names, so only the grants for every task hold for it. */
  readonly isTemplate?: boolean;
}

const granteeOfAll = (
  { driver: { peer } }: Pick<Context, 'driver'>,
  [first]: readonly TaskSpec[],
  { isTemplate }: Options,
): Grantee | undefined => (first === undefined || isTemplate ? undefined : granteeIn(peer.state(), first));

/** `specs` are one task, or those of one stack. Leaves out witnesses, and machines whose list is unknown. */
export function missingGrantsOf(
  ctx: Pick<Context, 'driver'>,
  specs: readonly TaskSpec[],
  options: Options = {},
): MissingGrants {
  const { peer } = ctx.driver;
  const grantee = granteeOfAll(ctx, specs, options);
  const machines = [...peer.state().peers.values()]
    .filter(({ nodeId, witness }) => !witness && peer.facts().has(nodeId))
    .map(({ nodeId, name }) => ({ name, allow: hostAccessOf(peer.state(), peer.facts().get(nodeId), grantee)?.allow }));
  return [...new Set(specs.flatMap(requiredGrants))].flatMap((entry) => {
    const nodes = machines.flatMap(({ name, allow }) => (missingGrants([entry], allow).length > 0 ? name : [])).sort();
    return nodes.length > 0 ? { entry, nodes, ...(grantee && { [grantee.kind]: grantee.name }) } : [];
  });
}

/** Refuses tasks that no machine allows, with one command that would allow them all. While a machine's list is unknown, they wait instead. */
export function checkAllowed(ctx: Pick<Context, 'driver'>, specs: readonly TaskSpec[], options: Options = {}): void {
  const { peer } = ctx.driver;
  const asking = specs.filter((spec) => {
    const current = taskNamed(peer.state(), spec.name);
    const present = current?.spec.stack === spec.stack && !options.isTemplate ? current?.spec : undefined;
    return missingGrants(requiredGrants(spec), present && requiredGrants(present)).length > 0;
  });
  if (asking.length === 0) return;
  const machines = [...peer.state().peers.keys()].map((id) => peer.facts().get(id));
  if (machines.includes(undefined)) return;
  const grantee = granteeOfAll(ctx, specs, options);
  const lists = machines.map((facts) => hostAccessOf(peer.state(), facts, grantee));
  const refused = asking.filter((spec) =>
    lists.every((one) => missingGrants(requiredGrants(spec), one?.allow).length > 0),
  );
  if (refused.length === 0) return;
  const open = lists.filter((one) => one?.acceptsGrants !== false);
  const missing = (open.length > 0 ? open : lists).flatMap((one) =>
    missingGrants(specs.flatMap(requiredGrants), one?.allow),
  );
  const needs = refused.map((spec) => `${spec.name} (${requiredGrants(spec).join(', ')})`);
  // A task without a name gets another one each time.
  const whom = grantee?.kind === 'task' ? ` for a task with --name ${grantee.name}` : '';
  const hint =
    open.length > 0
      ? `to allow it on all machines${whom}, run as an admin: ${allowCommand(missing, '--all', ...granteeFlags(grantee))}`
      : `to allow it${whom}, run on each machine that may run it: ${allowCommand(missing, ...granteeFlags(grantee))}`;
  throw new NotAllowed(`no machine allows ${needs.join(', ')}`, hint, missingGrantsOf(ctx, specs, options));
}

/** Checks a submitted spec against the cluster, and returns it as it is to be stored. In a dry run its secrets need not exist yet. */
export function admitSpec(ctx: Context, spec: TaskSpec, options: Options = {}): TaskSpec {
  checkAllowed(ctx, [spec], options);
  for (const { kind, source, env } of options.dryRun ? [] : referencesOf(spec)) {
    const value = secretValue(ctx.driver.peer.state(), ctx.dataKeys, kind, source);
    if (env !== undefined) asVariable(value, `${kind} ${source}`);
  }
  // A chain fills its parameters into the variables, and a job's schedule is restored without being encrypted again.
  return options.isTemplate && spec.stack === undefined ? spec : sealSpec(ctx, spec);
}

/** Encrypts a task's environment. */
export function sealSpec(ctx: Context, spec: TaskSpec): TaskSpec {
  const state = ctx.driver.peer.state();
  const stored = taskNamed(state, spec.name)?.spec;
  if (spec.stack === undefined) {
    // Encrypting variables that are stored in the clear would restart the task, so that waits for a change which restarts it anyway.
    const isUnchanged = stored?.stack === undefined && stored?.image === spec.image && sameValue(stored.env, spec.env);
    if (isUnchanged || !clusterSupports(state, SEALED_TASKS_VERSION)) return spec;
  }
  const sealed = { ...spec, env: sealEnv(ctx.dataKeys, envOwner(spec), spec.env, stored?.env) };
  if (
    Buffer.byteLength(JSON.stringify(sealed)) > LIMITS.taskSpecBytes ||
    Object.values(sealed.env).some((value) => value.length > MAX_VALUE_LENGTH)
  )
    throw new TaskOrgError('invalid_input', `env of ${spec.name} is too large once encrypted`, {
      hint: 'move large values into secrets or configs',
    });
  return sealed;
}
