import { writtenDataBinds } from '#model/host-path-backups.ts';
import { asksForBackup } from '#model/task-document-words.ts';
import { mayHoldData, pinningHostPaths, writtenHostPaths } from '#model/host-access.ts';
import { sharedMounts } from '#model/shares.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { type MountPlan, planMounts, type ServiceMounts } from '#features/data/project-volumes/document.ts';
import type { Service } from '../loader/file-schema.ts';
import type { Project } from '../loader/load-project.ts';
import { STACK_LIMITS } from '../model.ts';
import { groupNameOf } from './groups.ts';
import { localVolumeGroup } from './local-volumes.ts';
import { checkKindsFit } from './mount-kinds.ts';
import { type SortedMounts, sortMounts, withTiedReaders } from './mounts.ts';
import { taskNameOf } from './names.ts';
import { joinedServices, namespaceFields } from './namespaces.ts';
import { decidingMember, replicationOf } from './replication.ts';
import { type Fields, replicasOf, hasRestartPolicy, serviceFields } from './service.ts';
import { asPinnedBind, isTiedToItsMachine } from './shared-folders.ts';
import { checkSupport } from './support.ts';
import { isSocketBind } from '#model/task-socket-view.ts';

// From a loaded project to task documents. Pure.

export interface StackDraft {
  /** Each after its dependencies. Tasks without a `service` hold the shared volumes of a group. */
  readonly tasks: readonly { readonly document: Fields; readonly spec: TaskSpec }[];
  /** Whether each mount survives the loss of its machine. `unreplicatedIn`: the task that holds it, unless the file replicates that. */
  readonly mounts: (MountPlan['verdicts'][number] & { readonly unreplicatedIn?: string })[];
  readonly holdings: MountPlan['holdings'];
}

/** The Compose keys that a task field comes from, where that is not its name in snake_case. */
const ORIGINS: Readonly<Record<string, readonly string[]>> = {
  address: ['networks'],
  args: ['command'],
  binds: ['volumes'],
  shares: ['volumes'],
  tmpfsVolumes: ['volumes'],
  command: ['entrypoint'],
  containerRuntime: ['runtime'],
  cpuQuota: ['cpu_quota', 'cpus', 'deploy'],
  deviceRequests: ['gpus', 'deploy'],
  env: ['environment'],
  healthCheck: ['healthcheck'],
  links: ['links', 'external_links'],
  macAddress: ['mac_address', 'networks'],
  memory: ['mem_limit', 'deploy'],
  replicas: ['scale', 'deploy'],
  runsWith: ['network_mode'],
  stopGrace: ['stop_grace_period'],
  constraints: ['deploy', 'platform'],
  update: ['deploy'],
  workdir: ['working_dir'],
};

function settingsOf({ model }: Project, service: Service, hasData: boolean): Fields {
  // A key without entries must not replace the project's value, or one from the service's other keys.
  const given = (section: Fields = {}): Fields =>
    Object.fromEntries(Object.entries(section).filter(([, value]) => value !== null));
  const { backup, ...defaults } = given(model['x-task-org']);
  if (hasRestartPolicy(service)) delete defaults.restart;
  // A task's `group` names its owner, which `planMounts` decides. The loopback setting goes into the ports.
  const merged: Fields = { ...defaults, ...(hasData && { backup }), ...given(service['x-task-org']) };
  const { group: _group, loopbackOnEveryMachine: _loopback, mounts: _mounts, ...settings } = merged;
  return settings;
}

/** What keeps a service with others: its named group, shared namespaces, and volumes that exist on one machine. */
function companionsOf(
  project: Project,
  name: string,
  service: Service,
): Pick<ServiceMounts, 'group' | 'runsWith' | 'isJoined'> {
  const { runsWith, isJoined } = joinedServices(project, name, service);
  const local = localVolumeGroup(project, service);
  return { group: groupNameOf(project, service) ?? local.name, runsWith: [...runsWith, ...local.users], isJoined };
}

/** The input of `planMounts`. Throws invalid_input for keys that cannot work here. */
export function serviceMounts(project: Project): ServiceMounts[] {
  const { services, diagnostics, model } = project;
  if (services.size === 0 || services.size > STACK_LIMITS.services)
    diagnostics.error(
      diagnostics.locate(model, 'services'),
      `expected 1 to ${STACK_LIMITS.services} enabled services, found ${services.size}`,
    );
  for (const key of ['domains', 'mounts'] as const)
    if (model['x-task-org']?.[key] !== undefined)
      diagnostics.error(
        diagnostics.locate(model, 'x-task-org'),
        `${key} belong to one service; move them to the x-task-org of that service`,
      );
  checkSupport(project);
  checkKindsFit(project);
  const sorted = sortMounts(project);
  const all = [...services].map(([name, service]) => ({
    name,
    taskName: taskNameOf(project.name, name),
    replicas: replicasOf(service),
    global: service.deploy?.mode === 'global',
    mounts: sorted.get(name)?.mounts ?? [],
    backup: (settingsOf(project, service, true).backup ?? undefined) as ServiceMounts['backup'],
    ...companionsOf(project, name, service),
  }));
  diagnostics.throwErrors();
  return all;
}

/** Throws invalid_input with files and lines. A project with relative binds needs the `plan` of `prepareMounts` to be deployed. */
export function translateProject(project: Project, plan = planMounts(project, serviceMounts(project))): StackDraft {
  const sorted = sortMounts(project);
  const draft = translateMounted(project, plan, sorted);
  const specs = draft.tasks.map(({ spec }) => spec);
  const tied = specs
    .filter((spec) => isTiedToItsMachine(spec, project.commonDevices))
    .map(({ group, name }) => group ?? name);
  let isChanged = false;
  for (const { service = '', group, name } of specs) {
    const mounts = sorted.get(service);
    if (!mounts?.folders.length || !tied.includes(group ?? name)) continue;
    sorted.set(service, { ...mounts, folders: [], binds: [...mounts.binds, ...mounts.folders.map(asPinnedBind)] });
    isChanged = true;
  }
  return isChanged ? translateMounted(project, plan, sorted) : draft;
}

function translateMounted(project: Project, plan: MountPlan, sorted: ReadonlyMap<string, SortedMounts>): StackDraft {
  const { diagnostics } = project;
  const tasks = plan.owners.flatMap((owner) => {
    const members = [...project.services].flatMap(([name, one]) =>
      plan.fields.get(name)?.group === owner.name ? one : [],
    );
    const [first = {}] = members;
    const { onNodeLoss: given, priority } = settingsOf(project, first, false);
    // If the group left, such a member could not start even when its machine is back. Only new settings decide this.
    const isTiedToMachine = [...sorted].some(
      ([name, { binds }]) =>
        plan.fields.get(name)?.group === owner.name &&
        (binds.some(({ pinned }) => pinned) ||
          (project.choices !== undefined &&
            pinningHostPaths({ binds }).length > 0 &&
            settingsOf(project, project.services.get(name) ?? {}, false).onNodeLoss !== 'reschedule')),
    );
    const onNodeLoss = isTiedToMachine ? 'wait' : given;
    const decider = decidingMember(project, members);
    const replication = decider && replicationOf(project, decider, true);
    return checked(project, decider ?? first, { onNodeLoss, priority, ...owner, replication, stack: project.name });
  });
  const mounts = [...plan.verdicts];
  for (const [name, service] of project.services) {
    const { binds = [], folders = [], shares = [], tmpfs = [], tmpfsVolumes = [] } = sorted.get(name) ?? {};
    const fields = {
      ...serviceFields(project, name, service),
      ...namespaceFields(project, name, service),
      binds,
      ...(shares.length > 0 && { shares }),
      tmpfs,
      tmpfsVolumes,
      ...plan.fields.get(name),
      volumes: [...(plan.fields.get(name)?.volumes ?? []), ...folders],
    };
    const hasData =
      plan.verdicts.some((mount) => mount.service === name && !mount.survives) ||
      plan.holdings.some(({ task, backedUp }) => backedUp && task === taskNameOf(project.name, name));
    const settings = settingsOf(project, service, hasData);
    settings.replication = replicationOf(project, service, hasData);
    if (!binds.some(isSocketBind)) settings.socketView = service['x-task-org']?.socketView;
    if (binds.some((bind) => bind.pinned && isSocketBind(bind))) settings.socketView = false;
    if (binds.some(({ pinned }) => pinned)) settings.onNodeLoss = 'wait';
    if (fields.group !== undefined) delete settings.backup;
    // Host paths have backups by default, also those of a group's member and of a global service.
    const hasHostData = writtenDataBinds({ binds }).length > 0;
    const { backup } = settingsOf(project, service, true);
    const refusesBackups = backup !== undefined && !asksForBackup(backup);
    if (hasHostData && refusesBackups) settings.backup = 'off';
    if (fields.group !== undefined) settings.replication &&= 'none';
    if (service.deploy?.mode === 'global') {
      if (asksForBackup(service['x-task-org']?.backup ?? undefined))
        diagnostics.warn(
          diagnostics.locate(service, 'x-task-org'),
          'the volumes of a global service are never backed up',
        );
      settings.backup = hasHostData && !hasData && !refusesBackups ? undefined : 'off';
      settings.onPartition ??= 'keep';
    }
    tasks.push(...checked(project, service, { ...fields, ...settings }));
    for (const { path: target, from } of folders)
      mounts.push({ service: name, target, survives: true, reason: `in the shared folder ${from}` });
    for (const { target, share } of sharedMounts({ binds, shares }))
      mounts.push({ service: name, target, survives: true, reason: `shared: ${share}, wherever it can be mounted` });
    for (const { source, target, pinned } of binds.filter(({ shared }) => !shared)) {
      const isWritten = writtenHostPaths({ binds }).includes(source);
      const isRead = tasks.at(-1)?.spec.onNodeLoss === 'wait' && pinningHostPaths({ binds }).includes(source);
      const survives = !isWritten && !isRead;
      const saved = hasHostData && !refusesBackups && mayHoldData(source) ? 'backed up' : 'not backed up';
      const reason = survives
        ? `uses ${source} of whichever machine allows and has it`
        : `${isWritten ? `writes to ${source}: ${saved}, and` : `reads ${source}, which`} pins the service to its machine`;
      if (pinned)
        mounts.push({ service: name, target, survives: false, reason: `pinned: waits for the machine of ${source}` });
      else
        mounts.push({ service: name, target, survives, reason: isSocketBind({ source }) ? 'holds no data' : reason });
    }
    for (const entry of [...tmpfs, ...tmpfsVolumes.map(({ target }) => target)])
      mounts.push({ service: name, target: entry.replace(/:.*/, ''), survives: false, reason: 'in memory' });
  }
  diagnostics.throwErrors();
  const specs = tasks.map(({ spec }) => spec);
  const holderOf = ({ service, target }: MountPlan['verdicts'][number]): TaskSpec | undefined => {
    const { group: holder = taskNameOf(project.name, service), volumes = [] } = plan.fields.get(service) ?? {};
    const name = volumes.find(({ path }) => path === target)?.name;
    const isBackedUp = plan.holdings.some(
      ({ task, volume, backedUp }) => backedUp && task === holder && volume === name,
    );
    return isBackedUp ? specs.find((spec) => spec.name === holder) : undefined;
  };
  const described = withTiedReaders(mounts, specs).map((mount) => {
    const holder = holderOf(mount);
    if (holder?.replication !== undefined) return { ...mount, reason: `replicated, ${mount.reason}` };
    return holder === undefined ? mount : { ...mount, unreplicatedIn: holder.name };
  });
  return { tasks, mounts: described, holdings: plan.holdings };
}

function checked({ diagnostics, model }: Project, service: Service, fields: Fields): StackDraft['tasks'] {
  const document = JSON.parse(JSON.stringify(fields)) as Fields;
  const parsed = parseTaskDocument(document);
  if (parsed.ok) return [{ document, spec: parsed.spec }];
  for (const { path, message } of parsed.issues) {
    const [field = ''] = path.split(/[.[]/);
    const settings = [service['x-task-org'], model['x-task-org']].find((section) => section && field in section);
    const keys = ORIGINS[field] ?? [field.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`)];
    const key = keys.find((one) => one in service);
    const where = settings ? diagnostics.locate(settings, field) : diagnostics.locate(service, key);
    diagnostics.error(where, path === '' || path === key ? message : `${path}: ${message}`);
  }
  return [];
}

/** Throws invalid_input for a name that an unset variable has left incomplete, which would otherwise fail only at the pull. */
export function expectImageNames({ services, diagnostics }: Pick<Project, 'services' | 'diagnostics'>): void {
  for (const [name, service] of services)
    if (/(^|[/:@])([/:@]|$)/.test((service.image || name).replace(/^\[[\da-f:]+\]/i, 'host')))
      diagnostics.error(diagnostics.locate(service, 'image'), `a part of the image's name ${service.image} is empty`);
  diagnostics.throwErrors();
}
