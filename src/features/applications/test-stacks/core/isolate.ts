import { isTunnel } from '#core/state/exposure.ts';
import { digestOf } from '#core/state/stable.ts';
import { missingDevices } from '#model/devices.ts';
import { bindGrants, isSystemPath, isTimeZoneBind, requiredGrants } from '#model/host-access.ts';
import type { NodeId } from '#model/ids.ts';
import { isImageVolumePart, MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { needsShare } from '#model/shares.ts';
import { type Bind, capabilityName } from '#model/task-container.ts';
import { DEFAULT_NETWORK, networkMode, networksOf } from '#model/task-network.ts';
import { isAddedOwner, ownMounts } from '#model/task-mounts.ts';
import { bindsSocket } from '#model/task-socket-view.ts';
import { MAX_ALIASES, type NetworkAttachment, type TaskSpec } from '#model/task-spec.ts';
import { draftTask } from '#features/applications/compose/core.ts';

// Turns the specs of a stack into those of a test stack that can touch nothing. README.md has the argument.

const OPT_OUT_LABEL = 'task-org.try';
/** Tools that read an engine's real socket see the test stack's containers, and leave alone those that have these labels. */
const LABELS = { 'traefik.enable': 'false', 'com.centurylinklabs.watchtower.enable': 'false' };
const LOWEST_PRIORITY = -1000;
const FIRST_TO_BE_KILLED = 1000;
const MAX_NAME = 63;

/** The optional fields that a test stack keeps as they are. It lacks every other one, so a new field is safe by default. */
const KEPT_FIELDS = [
  ...(['imagePins', 'stopSignalExplicit', 'healthCheck', 'imageHealthCheck', 'service', 'secrets', 'configs'] as const),
  ...(['hostname', 'domainname', 'tmpfs', 'shmSize', 'ulimits', 'pidsLimit', 'init', 'readOnly', 'tty'] as const),
  ...(['stdinOpen', 'expose', 'extraHosts', 'dnsSearch', 'dnsOpt', 'capDrop', 'groupAdd', 'ipcShareable'] as const),
  ...(['tmpfsVolumes', 'containerRuntime', 'cpuPeriod', 'cpuQuota', 'memswapLimit', 'storageOpt'] as const),
  'links',
] satisfies readonly (keyof TaskSpec)[];

export interface Isolation {
  readonly stack: string;
  readonly testStack: string;
  readonly node: NodeId;
  /** Whether the test stack's machine has the files that this task binds. */
  hasFilesOf(spec: TaskSpec): boolean;
  /** The memory that is set aside for the task. */
  memoryOf(spec: TaskSpec): number;
  /** The host name that the real task has without asking for it. */
  hostnameOf(spec: TaskSpec): string | undefined;
}

export interface Isolated {
  readonly specs: TaskSpec[];
  /** By the name of a real task: why the test stack has no such service. */
  readonly leftOut: ReadonlyMap<string, string>;
  /** By the name of a real task: what it has to do without in the test stack. It may fail for that reason alone. */
  readonly lacks: ReadonlyMap<string, readonly string[]>;
}

const shortened = (name: string): string =>
  name.length <= MAX_NAME ? name : `${name.slice(0, MAX_NAME - 9)}-${digestOf(name).slice(0, 8)}`;

/** Replaces the stack's name at the start of a name, or puts the test stack's in front. */
export function nameInTestStack({ stack, testStack }: Pick<Isolation, 'stack' | 'testStack'>, name: string): string {
  const isOwn = name.startsWith(stack) && /^[-_.]/.test(name.slice(stack.length));
  return shortened(isOwn ? testStack + name.slice(stack.length) : `${testStack}__${name}`);
}

/** The names of image volumes follow from their paths, and are the same for every task. */
export const volumeInTestStack = (names: Pick<Isolation, 'stack' | 'testStack'>, volume: string): string =>
  volume === MEMBER_VOLUMES || isImageVolumePart(`volume/${volume}`) ? volume : nameInTestStack(names, volume);

function whyLeftOut(spec: TaskSpec): string | undefined {
  if (isAddedOwner(spec)) return undefined;
  if (/^(false|f|0)$/i.test(spec.labels[OPT_OUT_LABEL] ?? '')) return `it has the label ${OPT_OUT_LABEL}=false`;
  if (spec.replicas === 0 || spec.volumesOnly) return 'it has no replicas';
  if (spec.runtime !== 'docker') return 'a process cannot be isolated';
  if (bindsSocket(spec)) return 'it needs the real Docker socket';
  const isVpn = spec.devices.some((device) => device.startsWith('/dev/net/tun'));
  return isVpn || isTunnel(draftTask(spec, undefined)) ? 'it is a tunnel' : undefined;
}

/** Such a path holds devices, sockets or the state of the kernel, which a private layer cannot protect. */
export const reachesMachine = (bind: Bind): boolean =>
  !isTimeZoneBind(bind) &&
  (bind.filesystem !== undefined ||
    (isSystemPath(bind.source) && !bind.source.startsWith('/etc/')) ||
    bindGrants(bind).includes('engine-socket'));

/** The binds whose files exist only on the machine that runs the task. */
export const localBinds = ({ binds = [] }: TaskSpec): Bind[] =>
  binds.filter((bind) => !isTimeZoneBind(bind) && !needsShare(bind) && !reachesMachine(bind));

function hostMounts(spec: TaskSpec, isolation: Isolation) {
  const elsewhere = isolation.hasFilesOf(spec) ? [] : localBinds(spec);
  const dropped = [...elsewhere, ...(spec.binds ?? []).filter(reachesMachine)];
  const [kept, shares] = [(spec.binds ?? []).filter((bind) => !dropped.includes(bind)), spec.shares ?? []];
  const binds = kept.map(
    ({ pinned: _pinned, propagation: _propagation, selinux: _label, recursive: _recursive, ...bind }) =>
      isTimeZoneBind(bind) ? bind : { ...bind, readOnly: true, create: false as const },
  );
  return {
    fields: {
      ...(binds.length > 0 && { binds }),
      ...(shares.length > 0 && { shares: shares.map((share) => ({ ...share, readOnly: true })) }),
    },
    writable: [...kept, ...shares].flatMap(({ readOnly, target }) => (readOnly ? [] : target)),
    lacks: [...dropped.map(({ source }) => source), ...spec.volumes.flatMap(({ from, path }) => (from ? path : []))],
  };
}

/** With NET_ADMIN, a container could take the address of a real one. */
export function privileges(spec: TaskSpec) {
  const plain = { ...spec, binds: [] };
  const lost = requiredGrants(plain).filter((grant) => grant !== 'host-network');
  const isKept = (name: string): boolean =>
    !lost.includes(`cap:${capabilityName(name)}`) && capabilityName(name) !== 'NET_ADMIN';
  const capAdd = (spec.capAdd ?? []).filter(isKept);
  const securityOpt = (spec.securityOpt ?? []).filter((option) => option.startsWith('no-new-privileges'));
  const sysctls = Object.entries(spec.sysctls ?? {}).filter(([name]) => !/^net[./]ipv6/.test(name));
  const hasNetAdmin = spec.capAdd?.some((name) => capabilityName(name) === 'NET_ADMIN');
  return {
    fields: {
      ...(spec.preStart && { preStart: spec.preStart.map(({ privileged: _, ...step }) => step) }),
      ...(spec.postStart && { postStart: spec.postStart.map(({ privileged: _, ...hook }) => hook) }),
      ...(capAdd.length > 0 && { capAdd }),
      ...(securityOpt.length > 0 && { securityOpt }),
      ...(sysctls.length > 0 && { sysctls: Object.fromEntries(sysctls) }),
    },
    lacks: [
      ...lost,
      ...(hasNetAdmin ? ['cap:NET_ADMIN'] : []),
      ...missingDevices(spec.devices, []),
      ...(spec.gpus > 0 || spec.deviceRequests ? ['a GPU'] : []),
    ],
  };
}

/** `via` is the task whose networks it had: itself, or the one that it joined and that is left out. */
function attachments(spec: TaskSpec, via: TaskSpec, isolation: Isolation): NetworkAttachment[] {
  const own = [spec.service ?? [], spec.name, `${spec.name}-1`].flat();
  const fallback: NetworkAttachment = { name: `${isolation.stack}_${DEFAULT_NETWORK}`, aliases: [] };
  return (networkMode(via) === 'bridge' ? networksOf(via) : [fallback]).map(({ name, aliases, address }) => ({
    name: nameInTestStack(isolation, name),
    aliases: [...new Set([...aliases, ...own])].slice(0, MAX_ALIASES),
    ...(address !== undefined && via === spec && { address }),
    internal: true,
  }));
}

function networking(spec: TaskSpec, all: readonly TaskSpec[], runs: ReadonlySet<string>, isolation: Isolation) {
  const joined = Object.entries(spec.namespaces ?? {});
  const kept = joined.flatMap(([kind, name]) => (runs.has(name) ? [[kind, nameInTestStack(isolation, name)]] : []));
  const target = spec.namespaces?.network;
  const hasNone = target === undefined ? networkMode(spec) === 'none' : runs.has(target);
  const via = all.find(({ name }) => name === target) ?? spec;
  return {
    fields: {
      networks: hasNone ? [{ name: 'none', aliases: [] }] : attachments(spec, via, isolation),
      ...(kept.length > 0 && { namespaces: Object.fromEntries(kept) }),
      ...(runs.has(spec.runsWith ?? '') && { runsWith: nameInTestStack(isolation, spec.runsWith ?? '') }),
      ...(spec.socketView && { socketView: spec.socketView }),
    },
    lacks: [
      ...(networkMode(spec) === 'host' ? ["its machine's network"] : []),
      ...joined.flatMap(([, name]) => (runs.has(name) ? [] : name)),
    ],
  };
}

const originOf = (spec: TaskSpec, { stack }: Isolation): NonNullable<TaskSpec['copyOf']> => ({
  stack,
  task: spec.name,
  ...(spec.volumes.some(({ seed }) => seed !== undefined) && { volumes: ownMounts(spec).map(({ name }) => name) }),
});

/** The fields that every task of a test stack has, including a group's owner. */
function baseOf(spec: TaskSpec, isolation: Isolation): TaskSpec {
  const { runtime, image, command, args, env, workdir, user, cpus, memoryBytes, restart, stopSignal } = spec;
  return {
    ...{ runtime, image, command, args, env, workdir, user, cpus, memoryBytes, restart, stopSignal },
    name: nameInTestStack(isolation, spec.name),
    stack: isolation.testStack,
    copyOf: originOf(spec, isolation),
    volumes: ownMounts(spec).map(({ importedFrom: _, ...one }) => ({
      ...one,
      name: volumeInTestStack(isolation, one.name),
    })),
    ...(spec.group !== undefined && { group: nameInTestStack(isolation, spec.group) }),
    reservations: { cpus: 0, memoryBytes: isolation.memoryOf(spec) },
    ...{ replicas: 1, gpus: 0, devices: [], ports: [], labels: {}, stopGraceMs: 0 },
    ...{ onPartition: 'stop', onNodeLoss: 'wait', priority: LOWEST_PRIORITY },
    constraints: [`node.id==${isolation.node}`],
  };
}

function isolateService(spec: TaskSpec, all: readonly TaskSpec[], runs: ReadonlySet<string>, isolation: Isolation) {
  const [mounts, rights] = [hostMounts(spec, isolation), privileges(spec)];
  const network = networking(spec, all, runs, isolation);
  const { dependsOn: wanted = [] } = spec;
  const dependsOn = wanted.flatMap((one) =>
    runs.has(one.task) ? { ...one, task: nameInTestStack(isolation, one.task) } : [],
  );
  // Programs such as RabbitMQ find their data by the host name.
  const hostname = spec.volumes.length > 0 || spec.backup ? isolation.hostnameOf(spec) : undefined;
  const { writable } = mounts;
  const isolated: TaskSpec = {
    ...baseOf(spec, isolation),
    ...(hostname !== undefined && { hostname }),
    ...Object.fromEntries(KEPT_FIELDS.flatMap((field) => (spec[field] === undefined ? [] : [[field, spec[field]]]))),
    ...{ ...mounts.fields, ...rights.fields, ...network.fields },
    ...(dependsOn.length > 0 && { dependsOn }),
    labels: LABELS,
    oomScoreAdj: FIRST_TO_BE_KILLED,
    copyOf: { ...originOf(spec, isolation), ...(writable.length > 0 && { writable }) },
  };
  const missing = wanted.flatMap(({ task, required = true }) => (runs.has(task) || !required ? [] : task));
  return { spec: isolated, lacks: [...new Set([...mounts.lacks, ...rights.lacks, ...network.lacks, ...missing])] };
}

/** `stopped` names the tasks that the user has stopped. The environments stay sealed for the real stack. */
export function isolate(all: readonly TaskSpec[], stopped: readonly string[], isolation: Isolation): Isolated {
  const leftOut = new Map<string, string>();
  for (const spec of all) {
    const why = whyLeftOut(spec) ?? (stopped.includes(spec.name) && !isAddedOwner(spec) ? 'it is stopped' : undefined);
    if (why !== undefined) leftOut.set(spec.name, why);
  }
  const services = all.filter((spec) => !leftOut.has(spec.name) && !isAddedOwner(spec));
  const runs = new Set(services.map(({ name }) => name));
  const owners = all.filter(({ name }) => !runs.has(name) && services.some(({ group }) => group === name));
  const isolated = services.map((spec) => ({ name: spec.name, ...isolateService(spec, all, runs, isolation) }));
  const holderOf = (spec: TaskSpec): TaskSpec => ({
    ...baseOf(spec, isolation),
    ...(!isAddedOwner(spec) && { volumesOnly: true, ...(spec.imagePins && { imagePins: spec.imagePins }) }),
  });
  return {
    specs: [...owners.map(holderOf), ...isolated.map(({ spec }) => spec)],
    leftOut,
    lacks: new Map(isolated.flatMap(({ name, lacks }) => (lacks.length > 0 ? [[name, lacks]] : []))),
  };
}
