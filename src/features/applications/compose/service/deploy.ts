import { lostWithSpecs } from '#core/backup/history-loss.ts';
import { adoptions } from '#core/state/adoptions.ts';
import { dataSetsOf } from '#core/state/apply-data.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { renamedStacks } from '#core/state/renamed-stacks.ts';
import { taskNamed } from '#core/state/task-named.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import { TaskOrgError } from '#model/errors.ts';
import { imageFor } from '#model/image-pin.ts';
import { LIMITS } from '#model/limits.ts';
import { hasEnded, type TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { expectNoTestStack } from '#services/api/expect-no-test-stack.ts';
import { type ApiContext, commitAndApply, metaOf } from '#services/api/context.ts';
import { replaceData } from '#services/api/replace-data.ts';
import { planSpace, type SpaceChange } from '#services/api/space-plan.ts';
import { hiddenVolumeWarnings } from '#services/api/volume-warnings.ts';
import type { Transfer } from '#features/data/project-volumes/core.ts';
import type { VolumeTransfers } from '#features/data/project-volumes/service.ts';
import { sameReplicas } from '#features/applications/rolling-updates/model.ts';
import { checkAllowed, missingGrantsOf } from '#features/applications/secrets/service.ts';
import { adoptionRefusal } from '../core/adoption.ts';
import { type DeployBody, deploymentCommands } from '../core/commands.ts';
import {
  expectNoOneOffInterrupted,
  keepDeployed,
  notToStart,
  withConsequences,
  withMoves,
} from '../core/deploy-options.ts';
import { type PlanStep, planDeployment } from '../core/plan.ts';
import { failoverOf, holdsData, recoveryPointWarnings } from '../core/recovery-points.ts';
import { revisionRefusal } from '../core/revisions.ts';
import { stopWaves } from '../core/start-plan.ts';
import { withJoinedDockerNetworks } from './docker-networks.ts';
import { withImportedImageVolumes } from './imported-volumes.ts';
import { expectNotRenamed, stacks, stacksWithData, stackTasks } from '../model.ts';
import type { DeployRequest, DeployView } from '../schemas.ts';
import { backUpBeforeDeployment } from './back-up-first.ts';
import { checkPathsOfOtherStacks, expectNoOutdatedBind } from './bind-imports.ts';
import { applyChoices, keepUnchangedBinds, planHostPaths } from './host-paths.ts';
import { joinProblem } from './joined-container.ts';
import { describeRename } from './left-data.ts';
import { planMachineTies } from './machine-ties.ts';
import { planRegrouping, type Regrouping, withoutOwnReplication } from './regroup.ts';
import { planShares } from './shares.ts';
import { resolveSpecs, storeValues } from './specs.ts';
import { checkStackData, knownVolumes } from './stack-data.ts';
import { planRevision, type RevisionRequest } from './stored-files.ts';
import { trashedDataWarnings } from './trashed-data.ts';
import { socketWarnings } from '#model/task-socket-view.ts';

/** How another feature commits a deployment. */
export interface Handover {
  /** Makes the command that takes the place of `stack.deploy`. */
  readonly command: (deployment: DeployBody) => Command;
  /** That command leaves the deployment to an update. Nothing is stopped here, and what an update cannot undo is refused. */
  readonly isGuarded: boolean;
}

interface Request extends DeployRequest {
  readonly handover?: Handover | undefined;
  readonly id?: string;
  /** The `definitionVersion` that the stack must still have. */
  readonly basis?: string;
  /** Tasks that are not deployed now but are no orphans. */
  readonly untouched?: readonly string[];
  readonly revision?: RevisionRequest;
}

/** `prepare` runs once the plan has passed its checks, if there is anything to change. */
export async function deploy(
  api: ApiContext,
  name: string,
  request: Request,
  volumes: VolumeTransfers,
  prepare?: () => Promise<unknown>,
): Promise<DeployView> {
  const { peer } = api.driver;
  // Outdated records could make a changed stack look unchanged.
  if (!(await api.driver.readCurrent()).ok)
    throw new TaskOrgError('no_master', `stack ${name}: no master answers`, {
      retryable: true,
      hint: 'task-org cluster status',
    });
  if (request.id !== undefined && stacks.get(peer.state(), name)?.deployment === request.id)
    return { name, changed: true, repeated: true, steps: [], warnings: [] };
  expectNoTestStack(peer.state(), name);
  expectNotRenamed(name, renamedStacks.get(peer.state(), name)?.to);
  expectAdoptionKept(peer.state(), name, request);
  const stale = revisionRefusal(peer.state(), name, request.revision);
  if (stale !== undefined) throw new TaskOrgError('refused', `stack ${name}: ${stale.reason}`);
  const ties = await planMachineTies(api, name, request);
  const tasks = ties.tasks.map((document) =>
    withJoinedDockerNetworks(peer.state(), withImportedImageVolumes(peer.state(), withoutOwnReplication(document))),
  );
  const resolved = await resolveSpecs(api, name, { ...request, tasks });
  const { shares, ...sharing } = await planShares(api, resolved, { ...request, tasks });
  const { specs: wanted, warnings: deferred } = keepUnchangedBinds(peer.state(), name, sharing.specs, request);
  const requested = keepDeployed(peer.state(), wanted, request.keep);
  for (const spec of requested) expectNoOutdatedBind(peer.state(), spec);
  const outdated = requested.flatMap((spec) => checkPathsOfOtherStacks(peer.state(), spec));
  const notAllowed = allowListProblem(api, requested, request);
  const before = stackTasks(peer.state(), name);
  const deployed = before.map(({ spec }) => spec);
  const { remove: unwanted, orphans, warnings } = leftovers(deployed, requested, request);
  const regrouping = await planRegrouping(
    api,
    volumes,
    { stack: name, specs: requested, remove: unwanted },
    ties.tasks,
  );
  const { specs = requested, holders } = regrouping ?? {};
  api.permit?.(specs, holders);
  const keepStopped = request.noStart
    ? notToStart(peer.state(), specs)
    : (request.keepStopped ?? regrouping?.keepStopped);
  const remove = [...new Set([...leftovers(deployed, specs, request).remove, ...(regrouping?.formerOwners ?? [])])];
  const deployment = {
    name,
    specs,
    remove,
    recreate: request.recreate === true,
    holders,
    keepStopped,
    noDeps: request.noDeps,
    graceMs: request.timeout === undefined ? undefined : request.timeout * 1000,
  };
  warnings.push(...(regrouping?.warnings ?? []));
  const plan = planDeployment(peer.state(), deployment);
  if (!plan.ok)
    throw new TaskOrgError(
      plan.code === 'name_in_use' ? plan.code : 'refused',
      `stack ${name} was not changed: ${plan.reason}`,
    );
  expectNoOneOffInterrupted(peer.state(), plan.steps);
  const { command: last, isGuarded } = request.handover ?? {};
  const irreversible = whyIrreversible(plan.steps, regrouping, request);
  if (isGuarded && irreversible !== undefined && !request.dryRun)
    throw new TaskOrgError('refused', `stack ${name} was not changed: ${irreversible}, which an update cannot undo`, {
      hint: 'deploy that part of the edit by itself with task-org up',
    });
  const created = plan.steps.flatMap(({ action, spec }) => (action === 'create' ? [spec] : []));
  for (const spec of created) expectNoForeignData(peer.state(), name, spec);
  const active = before.filter((task) => orphans.includes(task.spec) && task.desired === 'running' && !hasEnded(task));
  const rename = describeRename(
    active.map(({ spec }) => spec),
    created,
  );
  const twoWriters = request.removeOrphans ? undefined : rename;
  if (twoWriters !== undefined && !request.dryRun)
    throw new TaskOrgError('refused', `stack ${name} was not changed: ${twoWriters}`);
  const { leftData, importable, blocked: shared } = await checkStackData(api, volumes, name, plan.steps, request);
  if (leftData.length === 0) warnings.push(...plan.steps.flatMap(({ task, spec }) => hiddenVolumeWarnings(task, spec)));
  warnings.push(...specs.flatMap(socketWarnings), ...specs.flatMap((spec) => joinProblem(peer.state(), spec) ?? []));
  warnings.push(...specs.flatMap((spec) => api.views.warnings(spec, specs)));
  const endsHistory = lostWithSpecs(peer.state(), specs, api.clock.wall());
  warnings.push(...endsHistory, ...trashedDataWarnings(peer.state(), plan.steps));
  if (request.dryRun || plan.steps.some(({ action, spec }) => action === 'create' && holdsData(spec))) {
    const untouched = deployed.filter((spec) => !plan.steps.some((step) => step.spec.name === spec.name));
    warnings.push(...recoveryPointWarnings(peer.state(), [...specs, ...untouched]));
  }
  const hostPaths = await planHostPaths(api, name, plan.steps, request);
  warnings.push(...ties.warnings, ...outdated, ...deferred, ...sharing.warnings, ...hostPaths.warnings);
  warnings.push(...(await api.views.creationWarnings(created)));
  const blocked = notAllowed ?? shared ?? twoWriters ?? hostPaths.blocked;
  const reported = withConsequences(peer.state(), plan.steps, keepStopped);
  const changed = !request.dryRun && reported.some(({ action }) => action !== 'unchanged');
  const named = request.project && { ...(await knownVolumes(api, name)), ...request.volumes };
  const revision = planRevision(api, name, specs, { ...request, volumes: named }, request.revision);
  if (changed || (revision.isNew && !request.dryRun)) {
    if (changed) await prepare?.();
    for (const command of revision.staging) await commitAndApply(api, `stack ${name}`, command);
    await storeValues(api, name, request, false);
    await applyChoices(api, hostPaths);
    const id = request.id ?? Buffer.from(api.random.bytes(16)).toString('base64url');
    const { replacement } = request;
    const commands = (transfer?: Transfer) =>
      deploymentCommands(
        metaOf(api),
        {
          ...deployment,
          id,
          source: request.source ?? 'API',
          transfer,
          basis: request.basis,
          adoption: request.adoption,
          revision: revision.step,
        },
        last,
      ).map((command, i, all) =>
        replacement && i === all.length - 1 ? { ...command, commits: [replacement] } : command,
      );
    if (!isGuarded && request.adoption === undefined) await backUpBeforeDeployment(api, name, plan.steps);
    const removed = isGuarded ? [] : before.filter(({ spec }) => remove.includes(spec.name));
    const change = { stack: name, removed, regrouping, isRename: rename !== undefined && !isGuarded };
    warnings.push(...(await commitDeployment(api, volumes, change, commands)));
  }
  if (!request.dryRun) await applyChoices(api, hostPaths);
  const targets = hostPaths.choices.flatMap(({ users, node }) => users.specs.map(({ name }) => [name, node] as const));
  const steps = withMoves(reported, new Map(targets)).map(({ spec, task, action, changed: fields }) => ({
    revision: task?.update?.revision ?? 0,
    task: spec.name,
    service: spec.service ?? '',
    action,
    fields: [...fields],
    ...(action === 'update' && !sameReplicas(task.spec, spec) && { replaces: true }),
    hasImage: spec.imagePins !== undefined,
    ...(holdsData(spec) && { failover: failoverOf(peer.state(), spec) }),
    ...(request.imageIds?.[spec.service ?? ''] !== undefined && { pinnedImage: imageFor(spec, process.arch) }),
    ...(action !== 'remove' && spec.imagePins?.some(({ held }) => held) && { imageHeld: true }),
  }));
  const space = request.dryRun ? await planSpace(api, spaceChanges(peer.state(), plan.steps, request)) : [];
  const missingGrants = missingGrantsOf(api, specs);
  const needs = missingGrants.length > 0 && { missingGrants, notAllowed: notAllowed !== undefined };
  return {
    name,
    changed,
    steps,
    warnings,
    ...(endsHistory.length > 0 && { endsHistory }),
    ...needs,
    ...(blocked && { blocked }),
    ...(request.dryRun && leftData.length > 0 && { leftData }),
    ...(request.dryRun && importable?.length && { importable }),
    ...(request.dryRun && irreversible && { irreversible }),
    ...(shares.length > 0 && { shares }),
    ...(space.length > 0 && { space }),
  };
}

/** Names a change of where data is kept. A backup from before such a change does not fit the tasks after it. */
function whyIrreversible(steps: readonly PlanStep[], regrouping: Regrouping | undefined, { bindsOn }: Request) {
  const [move] = regrouping?.moves ?? [];
  if (move !== undefined) return `data moves from ${move.from} to ${move.to}`;
  if (bindsOn !== undefined) return `services move to the files of ${bindsOn}`;
  const converted = steps.find(({ task, spec }) => task && !task.spec.replication !== !spec.replication);
  return (
    converted && `the replication of ${converted.spec.name} is turned ${converted.spec.replication ? 'on' : 'off'}`
  );
}

/** A volume that exists receives only the files that have changed, so its upload does not count. */
const spaceChanges = (
  state: ClusterState,
  steps: readonly PlanStep[],
  { uploads = [] }: DeployRequest,
): SpaceChange[] =>
  steps.flatMap(({ action, task, spec }) => {
    const isNew = (volume: string): boolean =>
      task ? !task.spec.volumes.some(({ name }) => name === volume) : dataSetsOf(state, spec.name).length === 0;
    const own = uploads.filter((upload) => upload.task === spec.name && isNew(upload.volume));
    const uploadBytes = own.reduce((sum, { bytes }) => sum + bytes, 0);
    return action === 'remove' ? [] : { before: task?.spec, spec, uploadBytes };
  });

/** Data is kept by task name, and the service `db-main` of `shop` has the same one as `main` of `shop-db`. */
function expectNoForeignData(state: ClusterState, stack: string, { name }: TaskSpec): void {
  const owners = stacksWithData(state, name);
  if (owners.length > 0 && !owners.includes(stack) && dataSetsOf(state, name).length > 0)
    throw new TaskOrgError(
      'name_in_use',
      `stack ${stack} was not changed: ${name} has data of the stack ${owners[0]}`,
      {
        hint: `rename the service, or delete that stack with its data: task-org compose -p ${owners[0]} down -v`,
      },
    );
}

/** A client that does not know the choices would mount the folders of an adopted stack as they were under Docker. */
function expectAdoptionKept(state: ClusterState, name: string, request: Request): void {
  if (request.dryRun && request.adoption !== undefined) return;
  const refusal = adoptionRefusal(state, name, request.adoption);
  if (refusal !== undefined) throw new TaskOrgError('refused', refusal.reason);
  // An edit has a basis, and starts from the deployed tasks.
  if (adoptions.get(state, name)?.choices !== undefined && !request.hasAdoptionChoices && request.basis === undefined)
    throw new TaskOrgError('refused', `stack ${name} was adopted, and this client does not know where its data is`, {
      hint: 'use task-org up; nothing was changed',
    });
}

/**
 * Proposes the commands of `deploymentWith`, and returns warnings. Tasks whose data moves are stopped first, and so are removed
 * ones with data: the next deployment may want their last writes. It goes on if the client disconnects.
 */
async function commitDeployment(
  api: ApiContext,
  volumes: VolumeTransfers,
  change: {
    readonly stack: string;
    readonly removed: readonly TaskRecord[];
    readonly regrouping: Regrouping | undefined;
    /** A removed task must be gone before a new one starts on its data. */
    readonly isRename: boolean;
  },
  deploymentWith: (transfer?: Transfer) => Command[],
): Promise<readonly string[]> {
  const { stack, removed, regrouping, isRename } = change;
  const { specs = [], moves = [], holders = [], stopped = [] } = regrouping ?? {};
  // A replicated volume outlives its task as it is.
  const left = removed.flatMap(({ spec, slots }) =>
    spec.backup && !spec.replication ? slots.map(({ slot }) => dataSetOf(spec.name, slot)) : [],
  );
  if (regrouping === undefined && left.length === 0 && !isRename) {
    for (const command of deploymentWith()) await commitAndApply(api, `stack ${stack}`, command);
    return [];
  }
  const signal = AbortSignal.timeout(LIMITS.dataWorkMs);
  for (const name of holders) expectLastMachine(api, name);
  await volumes.prefetch(moves, signal);
  const stop = [...stopped, ...removed.filter(({ id }) => !stopped.some((one) => one.id === id))];
  const { warnings = [] } = await replaceData(api, {
    what: `deployment of stack ${stack}`,
    kind: 'rollout',
    stop: stopWaves(stop),
    keepStopped: stop.filter(hasEnded),
    sets: [...new Set([...holders.map((name) => dataSetOf(name, 0)), ...left])],
    readsData: regrouping !== undefined,
    stage: async () => {
      for (const name of holders) expectLastMachine(api, name);
      return deploymentWith(regrouping && (await volumes.build(moves, specs, signal)));
    },
  });
  return warnings;
}

/** Throws if the machine that ran the task last cannot be asked. Its unsaved writes would stay behind under the former name. */
function expectLastMachine({ driver: { peer } }: ApiContext, name: string): void {
  const state = peer.state();
  const task = taskNamed(state, name);
  const data = task && dataLocation(state, task);
  const node = data?.kind === 'backup' ? data.places?.ranLast : undefined;
  const machine = node && state.peers.get(node);
  if (machine === undefined || node === peer.self || peer.members().get(machine.nodeId)?.status === 'alive') return;
  throw new TaskOrgError(
    'refused',
    `the volumes of ${name} have to move, but ${machine.name} ran it last and does not answer`,
    {
      hint: `nothing was changed; deploy again once that machine is back or ${name} runs on another (task-org start ${name})`,
    },
  );
}

/** Throws, except in a dry run, which still shows its plan. */
function allowListProblem(api: ApiContext, specs: readonly TaskSpec[], { dryRun }: DeployRequest): string | undefined {
  try {
    checkAllowed(api, specs);
    return undefined;
  } catch (error) {
    if (dryRun && error instanceof TaskOrgError) return `${error.message}; ${error.hint}`;
    throw error;
  }
}

/** Deployed tasks that the request leaves out. A group's owner stays for exactly as long as it has members. */
function leftovers(
  deployed: readonly TaskSpec[],
  specs: readonly TaskSpec[],
  request: Request,
): { remove: string[]; orphans: TaskSpec[]; warnings: string[] } {
  const absent = deployed.filter(({ name, volumesOnly }) => !volumesOnly && !specs.some((spec) => spec.name === name));
  const owners = absent.filter(
    ({ name, service }) => service === undefined && deployed.some(({ group }) => group === name),
  );
  const orphans = absent.filter(
    (spec) =>
      !spec.oneOff &&
      !owners.includes(spec) &&
      !request.services?.includes(spec.service ?? '') &&
      !request.untouched?.includes(spec.name),
  );
  const removed = request.removeOrphans ? orphans : [];
  const remaining = [...specs, ...absent.filter((spec) => !removed.includes(spec))];
  const unused = owners.filter(({ name }) => !remaining.some(({ group }) => group === name));
  return {
    remove: [...removed, ...unused].map(({ name }) => name),
    orphans,
    warnings: request.removeOrphans
      ? []
      : orphans.map(({ name }) => `${name} is no longer in the project; remove it with --remove-orphans`),
  };
}
