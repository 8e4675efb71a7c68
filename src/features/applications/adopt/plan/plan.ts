import { existsSync } from 'node:fs';
import { realpath, stat } from 'node:fs/promises';
import { isAbsolute, posix } from 'node:path';
import type Docker from 'dockerode';
import { liveMounts } from '#adapters/host/mounts.ts';
import type { ApiClient } from '#client/api-client.ts';
import {
  type AdoptionChoices,
  HOME_VERSION,
  MAX_ADOPTED_MOUNTS,
  SHARED_FOLDERS_VERSION,
} from '#core/state/adoptions.ts';
import { CONTAINER_NAME_VERSION } from '#model/container-name.ts';
import { TaskOrgError } from '#model/errors.ts';
import { PORT_BINDINGS_VERSION } from '#model/task-network.ts';
import type { ClusterView } from '#services/api/schemas.ts';
import { loadProjectTools, type Prepared, type Project } from '#features/applications/compose/client.ts';
import { withTiesTo } from './waiting.ts';
import type { DeployRequest, DeployView } from '#features/applications/compose/schemas.ts';
import { type AllowNeeds, allowNeeds } from '#features/applications/host-access/client.ts';
import { localClosingRules } from '#features/network/sites/client.ts';
import type { AdoptFlags } from '../cli/adopt-flags.ts';
import { measureTree, type TreeSize } from '../copy/mirror.ts';
import { isOurs } from '../docker/containers.ts';
import { driftOf } from '../docker/drift.ts';
import { defaultBindings } from '../docker/inspection.ts';
import { isRunning, nameOf, projectOf, type ServiceContainer, usesNetworkOf } from '../docker/inventory.ts';
import type { LocalPeer } from '../schemas.ts';
import { type BindContext, type BindFate, decideFates } from './bind-fates.ts';
import { namesInScripts } from './container-names.ts';
import { type Copy, expectData, planCopies } from './copies.ts';
import { expectDevices } from './devices.ts';
import { type EarlierData, earlierData } from './earlier-data.ts';
import { compareMounts, findBinds, findVolumes } from './find-mounts.ts';
import type { FoundProject } from './find-project.ts';
import { expectRulesToHold } from './firewall.ts';
import { measureNeeds, type TaskNeed } from './needs.ts';
import { chooseBackups, chooseReceiver, expectRoomOn, expectSendable } from './large-data.ts';
import {
  expectSpace,
  type Load,
  listMachines,
  loadsOf,
  type Machines,
  machineName,
  maxFolderBytes,
  sendAway,
  withCopiedBytes,
} from './space.ts';
import { isWithin } from '#model/host-access.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { DOCKER_RESTARTS_VERSION } from '#model/task-stack.ts';
import { isDirectoryIn } from '../docker/container-files.ts';
import { findOtherUsers, findOwnUses } from './other-users.ts';
import { type Batch, chooseFolderName, planSharing, type SharedFolder } from './shared-folders.ts';

// Plans an adoption: decides and checks as much as possible while Docker still runs the project, and changes nothing.

const NEVER = new AbortController().signal;
const NOTHING: TreeSize = { files: 0, bytes: 0, recentFiles: 0, recentBytes: 0 };

export interface Plan extends FoundProject {
  readonly choices: AdoptionChoices;
  readonly fates: readonly BindFate[];
  readonly copies: readonly Copy[];
  /** The shared folders that it uses. Those that the cluster lacks are adopted first. */
  readonly folders: readonly SharedFolder[];
  readonly needs: readonly TaskNeed[];
  readonly prepared: Prepared;
  /** Translates the same Compose files again, with the binds as they are now. */
  readonly prepare: () => Promise<Prepared>;
  /** The fields of the deployment that do not come from the files. */
  readonly request: Pick<DeployRequest, 'imageIds' | 'keepStopped' | 'bindsOn'>;
  readonly preview: DeployView;
  readonly allow: AllowNeeds;
  readonly machines: Machines;
  readonly loads: readonly Load[];
  /** The project's containers whose service is no longer in the Compose files. They stay under Docker. */
  readonly orphans: readonly ServiceContainer[];
  readonly others: BindContext['others'];
  readonly sharedNetworks: readonly string[];
  /** The running containers of other projects that share the network namespace of a container of this project. */
  readonly joiners: readonly string[];
  readonly earlier: EarlierData;
  /** The other machine to whose Docker the project went last. */
  readonly dockerOn: string | undefined;
}

export async function planAdoption(
  client: ApiClient,
  peer: LocalPeer,
  found: FoundProject,
  all: readonly Docker.ContainerInfo[],
  flags: AdoptFlags,
  batch: Batch,
): Promise<Plan> {
  const { fetchAdoption, joinDockerNetworks, keepLiveBinds, kindLines, loadProject, prepare } =
    await loadProjectTools();
  const adoption = await fetchAdoption(client, found.name);
  const earlier = await earlierData(client, peer, found, adoption);
  const enabled = loadProject(found.options);
  const containers = found.containers.filter(({ service }) => enabled.allServices.has(service));
  expectStoppable(found, containers);
  expectRulesToHold(
    await localClosingRules(),
    containers.map(({ container }) => container),
  );
  const services = [...new Set([...enabled.services.keys(), ...containers.map(({ service }) => service)])];
  const project = loadProject({ ...found.options, services, storage: flags.storage });
  await expectStorable(project, enabled);
  keepLiveBinds(project, adoption?.choices);
  const taken = await takenDirectories(flags.volume, containers);
  const volumes = [...(await compareMounts(project, containers)), ...taken];
  const strangers = all.filter(({ Id }) => !containers.some(({ container }) => container.Id === Id));
  const machines = await listMachines(client, peer);
  const version = (await client.get<ClusterView>('/v1/cluster')).version.current;
  // An interrupted copy continues where it is.
  const begun = earlier === 'partial' ? adoption?.choices?.holders?.filter(({ node }) => node !== undefined) : [];
  const receiver = chooseReceiver(machines, flags.to ?? begun?.[0]?.node);
  const backups = chooseBackups(
    project,
    [...(adoption?.choices?.backups ?? []), ...(flags.backup ?? [])],
    flags.backup,
  );
  const sizes = new Map<string, TreeSize>();
  const ctx: BindContext = {
    files: project.files,
    dataDir: await realpath(peer.dataDir).catch(() => peer.dataDir),
    own: await findOwnUses(project),
    others: await findOtherUsers(
      client,
      project,
      strangers.filter((info) => isRunning(info) || projectOf(info) !== found.name),
    ),
    // A folder that an earlier attempt copied occupies its space already.
    maxBytes: (path) =>
      adoption?.choices?.binds.some((one) => one.path === path && one.as === 'replicated')
        ? Infinity
        : (receiver?.roomBytes ?? maxFolderBytes(machines)),
    measure: async (path) => {
      const size = sizes.get(path) ?? (existsSync(path) ? await measureTree(path, NEVER) : NOTHING);
      sizes.set(path, size);
      return size;
    },
  };
  const binds = await findBinds(project);
  const sharing = await planSharing([...binds, ...(await findVolumes(project))], {
    ...ctx,
    batch: { ...batch, projects: [found.name, ...batch.projects] },
    roomBytes: maxFolderBytes(machines),
    isSupported: version >= SHARED_FOLDERS_VERSION && (await stat(peer.dataDir)).uid === 0,
    nameFor: (folder) => chooseFolderName(client, peer, folder, batch),
  });
  const shared = [...sharing.values()].filter((one) => 'folder' in one);
  const live = [...liveMounts(), ...batch.folders.map(({ path }) => path)];
  const fates = await decideFates(binds, { ...ctx, sharing, live });
  if (receiver !== undefined && flags.to !== undefined) expectRoomOn(receiver, fates);
  const given = (name?: string) => flags.priority?.findLast((one) => one.project === name)?.priority;
  const priority = given(found.name) ?? given() ?? adoption?.choices?.priority;
  const bindings = version >= PORT_BINDINGS_VERSION ? bindingsOf(containers, adoption?.choices) : [];
  const usesHome = version >= HOME_VERSION && project.diagnostics.usedVariables.has('HOME');
  const home = usesHome ? found.options.environment.HOME : undefined;
  const containerNames = version >= CONTAINER_NAME_VERSION ? namesInScripts(project, containers) : [];
  const choices = {
    ...choicesOf(project, fates, volumes, machines[0].canReplicate),
    ...(shared.length > 0 && { folderLinks: shared.map(({ link }) => link) }),
    ...(bindings.length > 0 && { bindings }),
    ...(home && { home }),
    ...(containerNames.length > 0 && { containerNames }),
    ...(priority && { priority }),
    ...(backups.length > 0 && { backups }),
  };
  const sharedNetworks = networksToJoin(project, strangers);
  const translate = (): Promise<Prepared> =>
    prepare(
      client,
      found.options,
      services,
      { dryRun: flags.dryRun === true },
      (one) => joinDockerNetworks(one, peer.name, sharedNetworks),
      choices,
    ).then((one) => withTiesTo(peer.name, one));
  const prepared = await translate();
  expectVariablesSet(prepared, containers);
  const chosen = kindLines(project).flatMap(({ source = '' }) => project.model.volumes?.[source]?.name ?? []);
  const copies = await planCopies(prepared, containers, { ...ctx, sharing }, taken, chosen);
  if (containers.length === 0 && shared.length === 0) expectData(found.name, prepared, copies);
  const specs = prepared.draft.tasks.map(({ spec }) => spec);
  let loads = await loadsOf(specs, copies, peer.dataDir);
  const isResumed = receiver !== undefined && begun?.[0]?.node === receiver.id;
  if (isResumed)
    loads = loads.map((one) => (begun.some(({ task }) => task === one.spec.name) ? { ...one, to: receiver } : one));
  else if (receiver !== undefined) loads = sendAway(loads, machines, receiver);
  expectSendable(loads, specs, copies);
  if (earlier === 'none' || (earlier === 'partial' && receiver && !isResumed))
    expectSpace(loads, machines, peer.dataDir);
  const holders = loads
    .filter(({ spec }) => spec.replication !== undefined)
    .map(({ spec, bytes, to }) => ({ task: spec.name, sizeBytes: bytes, ...(to && { node: to.id }) }));
  const request = {
    imageIds: Object.fromEntries(
      containers.filter(({ isImageGone }) => !isImageGone).map(({ service, container }) => [service, container.Image]),
    ),
    keepStopped: notToStart(prepared, containers, flags.all === true, version),
    ...(fates.some(({ as, bind }) => as === 'pinned' || (as === 'host' && bind.isWritten)) && { bindsOn: peer.id }),
  };
  // A group's member has no holder of its own, so it needs its devices only if it starts.
  const placed = specs.filter(({ name, group }) => group === undefined || !request.keepStopped.includes(name));
  expectDevices(placed, loads, machines[0]);
  const preview = await previewStart(client, found.name, { ...prepared.request, ...request });
  const allow = await allowNeeds(client, prepared.draft.tasks);
  const orphans = found.containers.filter((one) => !containers.includes(one));
  const { others } = ctx;
  return {
    ...found,
    containers,
    choices: { ...choices, ...(holders.length > 0 && { holders }) },
    fates,
    copies,
    folders: [...new Set(shared.map(({ folder }) => folder))],
    needs: await measureNeeds(specs, containers),
    prepared,
    prepare: translate,
    request,
    preview,
    allow,
    machines: earlier === 'partial' ? await withCopiedBytes(client, machines, loads) : machines,
    loads,
    orphans,
    others,
    sharedNetworks: sharedNetworks.filter((name) =>
      prepared.draft.tasks.some(({ spec }) => spec.networks?.some((one) => one.name === name && one.dockerOn)),
    ),
    joiners: strangers
      .filter((info) => isRunning(info) && containers.some(({ container }) => usesNetworkOf(info, container.Id)))
      .map(nameOf),
    earlier,
    dockerOn:
      earlier === 'unknown' && (adoption?.phase === 'ejected' || adoption?.phase === 'failed')
        ? await machineName(client, adoption.node)
        : undefined,
  };
}

/** A dry run of the deployment that starts the services. */
export function previewStart(client: ApiClient, name: string, request: Prepared['request']): Promise<DeployView> {
  const adoption = { step: 'start', attempt: '', basis: '' };
  return client.json('PUT', `/v1/stacks/${encodeURIComponent(name)}`, { ...request, adoption, dryRun: true });
}

function expectStoppable({ name, containers: all }: FoundProject, containers: readonly ServiceContainer[]): void {
  if (all.length > 0 && containers.length === 0)
    throw new TaskOrgError('refused', `the Compose file has none of the services that Docker runs as ${name}`, {
      hint: 'name the right file with -f',
    });
  const temporary = containers.find(({ container }) => container.HostConfig.AutoRemove);
  if (temporary !== undefined)
    throw new TaskOrgError(
      'refused',
      `${temporary.service} was started with --rm, so Docker could not start it again after a failure`,
      {
        hint: 'run it without --rm first',
      },
    );
}

/** The directories that `--volume` names. */
async function takenDirectories(texts: readonly string[], containers: readonly ServiceContainer[]) {
  const taken: { service: string; target: string }[] = [];
  for (const text of new Set(texts)) {
    const refusal = (problem: string) => new TaskOrgError('invalid_input', `--volume ${text}: ${problem}`);
    const [, service = '', path] = /^([^:]+):(\/[^:]*)$/.exec(text) ?? [];
    const target = posix.resolve(path ?? '/');
    if (target === '/') throw refusal('expected SERVICE:PATH, with a directory in the container');
    const own = containers.filter((one) => one.service === service).map(({ container }) => container);
    if (own[0] === undefined || own.length > 1)
      throw refusal(`Docker has ${own.length} containers of a service ${service}; name a service that has one`);
    if (own[0].Mounts.some(({ Destination }) => isWithin(target, Destination)))
      throw refusal('that is in a mount already; leave out this option');
    if (!(await isDirectoryIn(own[0].Id, target))) throw refusal('the container has no such directory');
    taken.push({ service, target });
  }
  return taken;
}

/** `sudo` drops the variables of the user's shell. A service might then start with an empty password, or generate a new key. */
function expectVariablesSet({ project, draft }: Prepared, containers: readonly ServiceContainer[]): void {
  const unset = [...project.diagnostics.unsetVariables.keys()];
  for (const { spec } of unset.length > 0 ? draft.tasks : []) {
    const own = containers.find(({ service }) => service === spec.service);
    const [difference] = own ? driftOf(spec, own.container, own.image) : [];
    if (difference !== undefined)
      throw new TaskOrgError(
        'refused',
        `${spec.service}: ${difference}, and there is no value for ${unset.join(', ')}`,
        {
          hint: "put those variables into the project's .env, or name their file with --env-file",
        },
      );
  }
}

/** Throws if `--storage` gives a volume a kind other than `replicated`, because an adoption stores kinds only for binds. */
async function expectStorable(withFlags: Project, withoutFlags: Project): Promise<void> {
  const { kindLines } = await loadProjectTools();
  const inFiles = kindLines(withoutFlags);
  for (const { service, path, kind, mount } of kindLines(withFlags))
    if (
      mount?.type !== 'bind' &&
      kind !== 'replicated' &&
      !inFiles.some((one) => one.service === service && one.path === path)
    )
      throw new TaskOrgError('invalid_input', `--storage: ${service} has a volume at ${path}, which adopt replicates`, {
        hint: 'a volume takes another kind only from x-task-org.mounts in the file',
      });
}

/** A stopped container has no bindings, so those of an earlier attempt count. */
function bindingsOf(containers: readonly ServiceContainer[], earlier: AdoptionChoices | undefined) {
  const found = containers.map(({ service, container }) => ({ service, addresses: defaultBindings(container) }));
  const all = [...(earlier?.bindings ?? []), ...found.filter(({ addresses }) => addresses.length > 0)];
  return [...new Map(all.map((one) => [one.service, one])).values()];
}

function choicesOf(
  project: Project,
  fates: readonly BindFate[],
  volumes: AdoptionChoices['volumes'],
  canReplicate: boolean,
): AdoptionChoices {
  // The defaults need no entry: `up` delivers relative binds, and leaves absolute binds on the host.
  const binds = fates.flatMap(({ as, bind: { storedAs: path } }) =>
    as === 'inside' || as === 'folder' || as === (isAbsolute(path) ? 'host' : 'copied') ? [] : { path, as },
  );
  if (Math.max(binds.length, volumes.length) > MAX_ADOPTED_MOUNTS)
    throw new TaskOrgError(
      'too_large',
      `a project can have at most ${MAX_ADOPTED_MOUNTS} adopted binds, and as many image volumes`,
    );
  const hasVolumes = [...project.services.values()].some((service) =>
    service.volumes?.some(({ type }) => type === 'volume'),
  );
  const hasData =
    hasVolumes ||
    volumes.length > 0 ||
    fates.some(({ as, bind }) => as === 'replicated' || (as === 'copied' && bind.isWritten));
  const live = fates.flatMap(({ bind }) => (bind.chosen === 'live' ? bind.storedAs : []));
  return { replication: canReplicate && hasData, binds, ...(live.length > 0 && { live }), volumes };
}

/** Returns the external networks, and those of the project's own networks to which an outside container is attached. */
function networksToJoin({ model }: Project, strangers: readonly Docker.ContainerInfo[]): string[] {
  const attached = strangers
    .filter((info) => !isOurs(info))
    .flatMap((info) => Object.keys(info.NetworkSettings?.Networks ?? {}));
  return Object.values(model.networks ?? {}).flatMap(({ name = '', external }) =>
    external || attached.includes(name) ? name : [],
  );
}

/**
 * Lists the tasks that stay stopped: neither they nor a dependant runs under Docker. A dependency that has exited with 0 does not run again.
 * Without `--all`, a stopped project starts.
 */
function notToStart(
  { draft }: Prepared,
  containers: readonly ServiceContainer[],
  isAll: boolean,
  version: number,
): string[] {
  const specs = draft.tasks.map(({ spec }) => spec);
  const started = new Set(
    specs.filter((spec) =>
      containers.some(({ service, container }) => service === spec.service && container.State.Running),
    ),
  );
  if (started.size === 0 && !isAll) return [];
  const hasCompleted = (spec: TaskSpec): boolean => {
    const states = containers.flatMap(({ service, container }) => (service === spec.service ? container.State : []));
    // One with volumes of its own has to start, because it ends only with their last backup.
    return (
      spec.backup === undefined &&
      states.length > 0 &&
      states.every(({ Status, ExitCode }) => Status === 'exited' && ExitCode === 0)
    );
  };
  // The set grows while it is walked.
  for (const { group, dependsOn = [] } of started)
    for (const other of specs) {
      const dependency = dependsOn.find(({ task }) => task === other.name);
      const isMet = dependency?.condition !== 'healthy' && hasCompleted(other) && version >= DOCKER_RESTARTS_VERSION;
      if (other.name === group || (dependency !== undefined && !isMet)) started.add(other);
    }
  return specs.filter((spec) => !started.has(spec)).map(({ name }) => name);
}
