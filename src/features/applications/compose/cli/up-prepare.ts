import { existsSync, readFileSync, statSync } from 'node:fs';
import type { ApiClient } from '#client/api-client.ts';
import type { AdoptionChoices } from '#core/state/adoptions.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { LIMITS } from '#model/limits.ts';
import type { Listing } from '#terminal/output.ts';
import {
  deployedTasksOf,
  type PreparedMounts,
  prepareMounts,
  ignoreUnavailable,
} from '#features/data/project-volumes/client.ts';
import { type DeployedTask, namedVolumesOf } from '#features/data/project-volumes/document.ts';
import type { DockerNetworksView } from '#features/network/service-network/schemas.ts';
import { isKeepable, type ProjectView, TOO_LARGE } from '../files-schemas.ts';
import { type LoadOptions, loadProject, type Project } from '../loader/load-project.ts';
import type { StackNetwork } from '../model.ts';
import type { DeployRequest } from '../schemas.ts';
import { planStoredMounts, storedBytes } from '../stored-project.ts';
import { withAdoptedHome, withChoices } from '../translate/adoption.ts';
import { type ClusterNetwork, resolveExternalNetworks } from '../translate/docker-networks.ts';
import { remainingTasks } from '../translate/groups.ts';
import { networksToSettle, settleNetwork } from '../translate/network-kinds.ts';
import { setProjectReplication } from '../translate/replication.ts';
import { expectImageNames, serviceMounts, translateProject } from '../translate/stack.ts';
import { projectValues } from '../translate/values.ts';
import { fetchAdoption } from './adoption.ts';
import { folderId, withStoredVolumes } from './identity.ts';
import { expectBackedUp, expectOriginalsUnchanged, planImports } from './import-binds.ts';
import { captureProject, fetchRevisions } from './kept-files.ts';
import { expectDataKept } from './kind-changes.ts';
import { livePathsOf } from './live-binds.ts';
import { stackRoute } from './project.ts';
import { checkForUp, type UpFlags } from './up-flags.ts';
import { applyUpFlags, stopsOnExit } from './up-overrides.ts';

export type Prepared = Awaited<ReturnType<typeof prepare>>;

export const readBytes = (path: string): Uint8Array | undefined =>
  existsSync(path) && !statSync(path).isDirectory() ? readFileSync(path) : undefined;

async function settleNetworks(client: ApiClient, project: Project): Promise<void> {
  const networks = networksToSettle(project);
  const hasExternal = networks.some(({ external }) => external);
  const listing = hasExternal
    ? await client.get<Listing<ClusterNetwork>>('/v1/networks').catch(ignoreUnavailable)
    : undefined;
  const docker = listing && (await client.get<DockerNetworksView>('/v1/network/docker').catch(ignoreUnavailable));
  if (listing !== undefined) resolveExternalNetworks(project, listing.items, docker);
  for (const network of networks) {
    const route = `${stackRoute(project.name)}/networks/${encodeURIComponent(network.name ?? '')}`;
    const known = await client.get<StackNetwork>(route).catch((error: unknown) => {
      // The translation reports an invalid name with its line.
      if (!hasCode(error, 'unreachable', 'invalid_input')) throw error;
      return undefined;
    });
    settleNetwork(project, network, known, docker);
  }
}

/** The holdings have no paths, so that nothing is read, uploaded or mounted on this machine. */
function storedMounts(project: Project, deployed: readonly DeployedTask[], { seeds }: ProjectView) {
  const plan = planStoredMounts(
    project,
    deployed,
    (volume) => seeds[volume],
    () => false,
  );
  const mounts: PreparedMounts = {
    ...plan,
    holdings: plan.holdings.map(({ path: _, ...one }) => one),
    manifests: new Map(),
  };
  return { plan, mounts };
}

/** Room in a request for what is added later. */
const REQUEST_RESERVE_BYTES = 32 * 1024;

/**
 * Groups depend on the whole project, so it is translated whole even if only some services are deployed. `adopting`: the choices of an
 * adoption that has yet to start the stack.
 */
export async function prepare(
  client: ApiClient,
  given: LoadOptions,
  named: readonly string[],
  flags: UpFlags,
  adjust?: (project: Project) => void,
  adopting?: AdoptionChoices,
) {
  const asGiven = loadProject({ ...given, services: named });
  const adoption = adopting ? undefined : await fetchAdoption(client, asGiven.name);
  const options = withAdoptedHome(given, adoption?.choices);
  const withDependencies = options === given ? asGiven : loadProject({ ...options, services: named });
  const loaded =
    named.length === 0
      ? withDependencies
      : loadProject({ ...options, services: [...named, ...loadProject(options).services.keys()] });
  const isSelected = (name: string): boolean =>
    flags.deps === false && named.length > 0 ? named.includes(name) : withDependencies.services.has(name);
  const selected = { services: new Map([...loaded.services].filter(([name]) => isSelected(name))) };
  if (flags.exitCodeFrom !== undefined && !selected.services.has(flags.exitCodeFrom))
    throw new TaskOrgError(
      'invalid_input',
      `--exit-code-from: ${flags.exitCodeFrom} is not among the services to start`,
    );
  applyUpFlags(loaded, flags);
  const chosen = withChoices(loaded, adopting ?? adoption?.choices);
  adjust?.(loaded);
  const { stored, kept } = options;
  const replication = flags.replication ?? kept?.replication;
  setProjectReplication(loaded, replication);
  // An adoption has chosen its shared folders, since the same path may have other files on its machine.
  const current = { ...(await withStoredVolumes(client, chosen, true)), ...(adopting && { folderLinks: [] }) };
  if (flags.importBinds) await checkForUp(flags, () => expectOriginalsUnchanged(client, current));
  if (!adopting && !stored) await expectDataKept(client, current, flags, options.bindSources === undefined);
  const imports = await planImports(client, current, [...selected.services.keys()], flags);
  const project = { ...current, importedBinds: [...(current.importedBinds ?? []), ...imports.map(({ path }) => path)] };
  const services = serviceMounts(project);
  await settleNetworks(client, project);
  const present = adopting ? [] : await deployedTasksOf(client, project.name);
  const deployed = remainingTasks(project, present, flags.removeOrphans);
  const fromCluster = stored && storedMounts(project, deployed, stored);
  const { seeds = new Map<string, string>(), bindSources } = options;
  const livePaths = stored || adopting ? undefined : await livePathsOf(client, project, present, flags.useProject);
  const mountPlan =
    fromCluster?.mounts ??
    (await prepareMounts({ ...project, deployed, seeds, bindSources, livePaths }, services, (one) => !seeds.has(one)));
  const whole = translateProject(project, mountPlan);
  expectImageNames({ ...project, ...selected });
  expectBackedUp(whole, imports);
  const groups = [...selected.services.keys()].flatMap((name) => mountPlan.fields.get(name)?.group ?? []);
  const tasks = whole.tasks.filter(
    ({ spec }) => selected.services.has(spec.service ?? '') || groups.includes(spec.name),
  );
  const holdings = mountPlan.holdings.filter(({ task }) => tasks.some(({ spec }) => spec.name === task));
  const draft = { tasks, holdings, mounts: whole.mounts.filter(({ service }) => selected.services.has(service)) };
  // A one-off task must not restart its service through the group that the service shares with a dependency.
  const ownGroup = mountPlan.fields.get(flags.dependenciesOf ?? '')?.group;
  const keep = flags.recreate === false ? tasks.map(({ spec }) => spec.name) : ownGroup && [ownGroup];
  const skipsDependencies = selected.services.size < withDependencies.services.size;
  const values = new Map<string, Uint8Array | string | undefined>();
  const read = (path: string) =>
    values.set(path, stored ? storedBytes(stored.project, path) : (options.readBytes ?? readBytes)(path)).get(path);
  const isInFolder = client.isLocal && !stored && (adopting !== undefined || flags.mayImport === true);
  const folder = isInFolder ? folderId(project.directory) : undefined;
  const request: DeployRequest = {
    tasks: tasks.map(({ document }) => document),
    services: [...project.allServices.keys()],
    values: projectValues({ ...project, services: selected.services }, read, 'error'),
    source: project.files.join(),
    ...(project.knownVolumes && { volumes: namedVolumesOf(mountPlan), ...(folder && { folder }) }),
    ...(keep && { keep }),
    ...(project.choices && { hasAdoptionChoices: true }),
    ...(kept && { reuseBuilds: true }),
    ...(skipsDependencies && { noDeps: true }),
    ...(flags.start === false && { noStart: true }),
    ...(flags.timeout !== undefined && { timeout: flags.timeout }),
    recreate: flags.forceRecreate === true,
    removeOrphans: flags.removeOrphans === true,
    ...(flags.bindsOn !== undefined && { bindsOn: flags.bindsOn }),
  };
  const isDeploying = adopting !== undefined || flags.mayImport === true || flags.isEdit === true;
  const files = isDeploying
    ? captureProject(options, project, fromCluster?.plan ?? mountPlan, { values, replication })
    : undefined;
  // The dependencies of a one-off task are not worth a revision's files.
  if (files && flags.dependenciesOf === undefined && (await fetchRevisions(client, project.name)) !== undefined) {
    const isPartial =
      tasks.length < whole.tasks.length || Boolean(keep) || Boolean(flags.scale?.length) || stopsOnExit(flags);
    const sizeBytes = Buffer.byteLength(JSON.stringify([request, files])) + REQUEST_RESERVE_BYTES;
    if (isKeepable(files) && sizeBytes <= LIMITS.rpcFrameBytes) Object.assign(request, { project: files, isPartial });
    else project.diagnostics.warnings.add(`the cluster does not keep these files: ${TOO_LARGE}`);
  }
  const withSource = (holding: (typeof holdings)[number]) => {
    const path = bindSources?.get(holding.volume);
    return path === undefined ? holding : { ...holding, path };
  };
  const untouched = deployed.flatMap(({ name }) => (request.keep?.includes(name) ? name : []));
  return {
    project,
    files,
    untouched,
    whole,
    draft,
    request,
    imports,
    wholePlan: mountPlan,
    mountPlan: { ...mountPlan, holdings: holdings.map(withSource) },
  };
}
