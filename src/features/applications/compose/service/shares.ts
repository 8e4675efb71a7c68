import { pinnedMachines, pinningPaths } from '#core/state/host-pins.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import { HOST_ACCESS_LIMITS, pinningHostPaths, readsMachineData } from '#model/host-access.ts';
import { isDataPath, isPerMachine, namedMachine } from '#model/host-paths.ts';
import type { NodeId } from '#model/ids.ts';
import { needsShare, writesSharedStorage } from '#model/shares.ts';
import type { Bind } from '#model/task-container.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { isWorkerByDefault } from '#services/api/default-exclusive.ts';
import type { ApiContext } from '#services/api/context.ts';
import { findNode } from '#services/api/views.ts';
import { type MachinePaths, survey } from '#features/applications/host-access/service.ts';
import { stackTasks } from '../model.ts';
import type { DeployRequest, DeployView } from '../schemas.ts';

// Finds out before a deployment which host paths are on shares, and records the result in the binds.

/** The settings that a task's document states explicitly. In its spec they look the same as defaults. */
interface Stated {
  readonly name?: string;
  readonly onNodeLoss?: TaskSpec['onNodeLoss'];
  readonly onPartition?: TaskSpec['onPartition'];
}

export interface SharePlan {
  readonly specs: TaskSpec[];
  readonly warnings: string[];
  readonly shares: NonNullable<DeployView['shares']>;
}

interface Context {
  readonly state: ClusterState;
  readonly machines: readonly MachinePaths[];
  readonly chosen?: NodeId | undefined;
  readonly recreate?: boolean | undefined;
  /** `adopt` has yet to allow the paths, so no machine has looked at them. */
  readonly isAdoptionPlan?: boolean | undefined;
}

/** A bind that propagates mounts is not checked for a share, because its service may start before the mount exists. */
const mayBeShare = (bind: Bind): boolean =>
  needsShare(bind) || (isDataPath(bind.source) && (bind.propagation ?? 'private').endsWith('private'));
const machinesWith = ({ machines }: Context, { source }: Bind, from: string | undefined): string[] =>
  machines.flatMap(({ name, states }) => (from !== undefined && states?.get(source)?.mount?.from === from ? name : []));
const declaration = ({ target }: Bind): string => `x-task-org: {mounts: {${target}: shared}}`;

/** `specs` must be the parsed form of `request.tasks`. */
export async function planShares(api: ApiContext, specs: TaskSpec[], request: DeployRequest): Promise<SharePlan> {
  const { peer } = api.driver;
  const paths = new Set(specs.flatMap(({ binds = [] }) => binds.filter(mayBeShare).map(({ source }) => source)));
  if (paths.size === 0) return { specs, warnings: [], shares: [] };
  const machines = await survey(api, specs[0]?.stack ?? '', [...paths].slice(0, HOST_ACCESS_LIMITS.paths));
  const chosen = request.bindsOn === undefined ? undefined : findNode(peer, request.bindsOn);
  const isAdoptionPlan = request.dryRun && request.adoption !== undefined;
  return decideShares(
    { state: peer.state(), machines, chosen, recreate: request.recreate, isAdoptionPlan },
    specs,
    request.tasks,
  );
}

export function decideShares(ctx: Context, given: readonly TaskSpec[], documents: readonly unknown[]): SharePlan {
  const warnings = new Set<string>();
  const specs = given.map((spec): TaskSpec => {
    if (!spec.binds?.some(mayBeShare)) return spec;
    const stated = (documents as readonly Stated[]).find(({ name }) => name === spec.name) ?? {};
    const warn = (text: string): void => void warnings.add(text);
    const next = {
      ...spec,
      binds: spec.binds.map((bind) => (mayBeShare(bind) ? decideBind(ctx, { spec, stated, bind, warn }) : bind)),
    };
    const onNodeLoss = stated.onNodeLoss ?? (pinningHostPaths(next).length > 0 ? 'wait' : 'reschedule');
    if (!writesSharedStorage(next)) {
      // What it reads has turned out to be on a share.
      const isFreed = pinningHostPaths(next).length < pinningHostPaths(spec).length;
      return isFreed && !(spec.replicas === 1 && isWorkerByDefault(spec, stated)) ? { ...next, onNodeLoss } : next;
    }
    return { ...next, onNodeLoss, onPartition: stated.onPartition ?? 'stop' };
  });
  const shares = specs.flatMap((spec) =>
    (spec.binds ?? []).filter(needsShare).map((bind) => viewShare(ctx, spec, bind)),
  );
  return { specs: specs.map((spec) => withMembersPins(spec, specs)), warnings: [...warnings], shares };
}

/** If a group left the machine whose data a member reads, that member could not start even when the machine is back. */
function withMembersPins(owner: TaskSpec, specs: readonly TaskSpec[]): TaskSpec {
  const isTied = specs.some(
    ({ group, onNodeLoss, binds }) => group === owner.name && onNodeLoss === 'wait' && binds?.some(readsMachineData),
  );
  return isTied ? { ...owner, onNodeLoss: 'wait' } : owner;
}

interface Subject {
  readonly spec: TaskSpec;
  readonly stated: Stated;
  readonly bind: Bind;
  readonly warn: (text: string) => void;
}

function decideBind(ctx: Context, subject: Subject): Bind {
  const { spec, stated, bind, warn } = subject;
  const sameBind = (other: TaskSpec | undefined) => other?.binds?.find(({ source }) => source === bind.source);
  const own = sameBind(taskNamed(ctx.state, spec.name)?.spec);
  const others = stackTasks(ctx.state, spec.stack ?? '').flatMap((task) => sameBind(task.spec) ?? []);
  const before = bind.pinned ? undefined : (own ?? others.find(needsShare));
  const remembered = bind.mountedFrom ?? before?.mountedFrom;
  const isAbsent = machinesWith(ctx, bind, remembered).length === 0;
  const isKept = remembered !== undefined && !(isAbsent && ctx.recreate);
  // Recording a share restarts nothing. It is postponed, because that update would replace the requested restart.
  const isPutOff = ctx.recreate && own !== undefined && remembered === undefined && own.shared === bind.shared;
  const found =
    isKept || isPutOff ? undefined : findShare(ctx, subject, bind.shared === true || before?.shared === true);
  const mountedFrom = found?.from ?? remembered;
  // Such binds keep the defaults that they had before shares were recognised.
  const keepsSettings = bind.pinned || own !== undefined || stated.onNodeLoss === 'reschedule';
  const shared = bind.shared || before?.shared || (!keepsSettings && found?.isNetwork);
  if (isKept && isAbsent)
    warn(`no machine has ${remembered} at ${bind.source} now; if another share replaces it, use up --force-recreate`);
  if (shared && mountedFrom === undefined && !isPutOff && !ctx.isAdoptionPlan)
    warn(`no machine has a share at ${bind.source} yet; once one has, run up again, so that only that share counts`);
  return { ...bind, ...(shared && { shared }), ...(mountedFrom !== undefined && { mountedFrom }) };
}

/** Returns the machines that the service runs on or is tied to. */
function homesOf({ state, machines, chosen }: Context, spec: TaskSpec): readonly MachinePaths[] {
  const slots = taskNamed(state, spec.name)?.slots ?? [];
  const ids = [
    ...pinnedMachines(state, spec),
    ...slots.map(({ state: slot }) => slot.kind === 'assigned' && slot.node),
  ];
  const named = namedMachine(spec);
  return machines.filter(({ id, name }) =>
    chosen === undefined ? ids.includes(id) || [id, name].some((one) => one.toLowerCase() === named) : id === chosen,
  );
}

/** An undeclared path counts as a share only if the service then loses no machine that has local files there. */
function findShare(
  ctx: Context,
  { spec, stated, bind, warn }: Subject,
  isDeclared: boolean,
): { readonly from?: string; readonly isNetwork: boolean } | undefined {
  const { source } = bind;
  const stateOn = ({ states }: MachinePaths) => states?.get(source);
  const machines = ctx.machines.filter(stateOn);
  const isNetwork = machines.some((one) => stateOn(one)?.mount?.isNetwork || stateOn(one)?.failure === 'unmounted');
  // `onNodeLoss: reschedule` says that the written paths are shared storage, on whatever file system.
  if (!isNetwork && !isDeclared && (stated.onNodeLoss !== 'reschedule' || bind.readOnly)) return undefined;
  const shareOn = (machine: MachinePaths): string | undefined => {
    const mount = stateOn(machine)?.mount;
    return mount?.isNetwork === isNetwork ? mount.from : undefined;
  };
  const homes = homesOf(ctx, spec);
  const needed = isPerMachine(spec) ? machines : homes;
  const local = ctx.machines.find(
    (one) =>
      shareOn(one) === undefined &&
      stateOn(one)?.failure === undefined &&
      (stateOn(one)?.kind === 'data' || needed.includes(one)),
  );
  const voters = (isDeclared || ctx.chosen !== undefined) && homes.some(shareOn) ? homes : machines;
  const [from, other] = new Set(voters.flatMap((one) => shareOn(one) ?? []));
  const differ = `${source} is on ${from} and on ${other}, depending on the machine`;
  if (other !== undefined && isDeclared)
    throw new TaskOrgError('refused', differ, {
      hint: 'mount one share under the same name everywhere, or name the machine whose share counts with up --binds-on NODE',
    });
  if (isDeclared || (local === undefined && other === undefined))
    return { isNetwork, ...(from !== undefined && { from }) };
  if (isNetwork && !isPerMachine(spec))
    warn(
      `${local ? `${source} is not known to be on a share on ${local.name}` : differ}, so it counts as a path of each machine; if it is shared storage, set ${declaration(bind)}`,
    );
  return undefined;
}

function viewShare(ctx: Context, spec: TaskSpec, bind: Bind): SharePlan['shares'][number] {
  const { source, target, mountedFrom } = bind;
  const names = machinesWith(ctx, bind, mountedFrom);
  const pins = pinningPaths(spec).includes(source);
  const where = `${mountedFrom ?? source}, mounted on ${names.join(', ') || 'no machine'}`;
  return {
    service: spec.service ?? spec.name,
    source,
    target,
    pins,
    survives: !pins && names.length > 1,
    reason: pins
      ? `pins the service, although it is on ${where}; to fail over, set ${declaration(bind)}`
      : `shared: ${where}`,
  };
}
