import { sameValue } from '#core/state/stable.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { hasContainerName } from '#model/container-name.ts';
import { configuresRuntime, isTimeZoneBind } from '#model/host-access.ts';
import { MEMBER_VOLUMES } from '#model/image-volumes.ts';
import { isUnset } from '#model/json.ts';
import { capabilityName } from '#model/task-container.ts';
import { coversName } from '#model/task-domains.ts';
import { isAddedOwner, SEED_CONTENT } from '#model/task-mounts.ts';
import { networksOf } from '#model/task-network.ts';
import { referencesOf } from '#model/task-secrets.ts';
import type { NetworkAttachment, TaskSpec } from '#model/task-spec.ts';
import { hasPrivilegedHook } from '#model/task-hooks.ts';
import { forbidden, isOwn, originalOf, type Scope, specsOf, stackOfName, taskNameProblem } from './scope.ts';

// What a limited token may put into a task. FIELDS has a rule for every field of a spec: add new rules there.

export interface Subject {
  readonly scope: Scope;
  readonly stack: string;
  readonly spec: TaskSpec;
  /** The value that is deployed is this one. */
  readonly isUnchanged: boolean;
}

/** Returns why the field is refused. It is called only for fields that are present. */
type Rule = (subject: Subject) => string | false | undefined;

const free: Rule = () => undefined;
const hostAccess: Rule = () => 'it gives access to the machine';
const privilegedHook: Rule = ({ spec }) => hasPrivilegedHook(spec) && 'a privileged hook gives access to the machine';
/** For what affects others but gives no access: once an unlimited token has deployed a value, a limited one may keep it. */
const unlessDeployed =
  (rule: Rule): Rule =>
  (subject) =>
    !subject.isUnchanged && rule(subject);
const first = <T>(items: readonly T[] | undefined, problem: (item: T) => ReturnType<Rule>) =>
  items?.map(problem).find(Boolean);
const ownTasks =
  (names: (spec: TaskSpec) => readonly string[] | undefined): Rule =>
  ({ scope, stack, spec }) =>
    first(names(spec), (name) => taskNameProblem(scope, stack, name));

const DOCKER_DEFAULT_CAPABILITIES =
  /^(AUDIT_WRITE|CHOWN|DAC_OVERRIDE|FOWNER|FSETID|KILL|MKNOD|NET_BIND_SERVICE|NET_RAW|SETFCAP|SETGID|SETPCAP|SETUID|SYS_CHROOT)$/;

// biome-ignore format: the fields without a rule are listed compactly
export const FIELDS: { readonly [Field in keyof TaskSpec]-?: Rule } = {
  name: ownTasks(({ name }) => [name]),
  group: ownTasks(({ group }) => [group ?? '']),
  runsWith: ownTasks(({ runsWith }) => [runsWith ?? '']),
  namespaces: ownTasks(({ namespaces }) => Object.values(namespaces ?? {})),
  dependsOn: unlessDeployed(ownTasks(({ dependsOn }) => dependsOn?.map(({ task }) => task))),
  runtime: ({ spec }) => spec.runtime === 'process' && !isVolumeOwner(spec) && 'a process runs on the machine itself',
  volumes: (subject) => first(subject.spec.volumes, (volume) => volumeProblem(subject, volume)),
  secrets: (subject) => referenceProblem(subject, 'secret'),
  configs: (subject) => referenceProblem(subject, 'config'),
  networks: (subject) =>
    subject.spec.networks?.[0]?.name === 'host' ? hostAccess(subject) : unlessDeployed(networkProblem)(subject),
  hostname: unlessDeployed(networkProblem),
  domains: unlessDeployed(domainProblem),
  publishOn: publishOnProblem,
  managed: hostAccess,
  address: unlessDeployed(() => 'a floating address could be that of another task or host'),
  ports: unlessDeployed(({ scope, spec }) =>
    first(spec.ports, ({ hostIp }) =>
      hostIp !== undefined && specsOf(scope).some(({ address }) => address === hostIp) && `${hostIp} is a floating address`)),
  containerName: unlessDeployed(containerNameProblem),
  macAddress: unlessDeployed(() => 'it could be that of another container'),
  priority: unlessDeployed(({ spec }) => spec.priority > 0 && 'above 0 it evicts other tasks'),
  oomScoreAdj: unlessDeployed(({ spec }) => (spec.oomScoreAdj ?? 0) < 0 && 'below 0 other tasks are killed first'),
  labels: ({ spec }) => first(Object.keys(spec.labels), (key) => /^(org\.)?task-org\./.test(key) && `${key} is reserved`),
  job: () => 'jobs are outside the stack',
  binds: ({ spec }) => first(spec.binds, (bind) => !isTimeZoneBind(bind) && `${bind.source} is a path of the machine`),
  shares: hostAccess,
  capAdd: ({ spec }) =>
    first(spec.capAdd, (name) => !DOCKER_DEFAULT_CAPABILITIES.test(capabilityName(name)) && `${name} is not in Docker's default set`),
  securityOpt: ({ spec }) => spec.securityOpt?.some((one) => !one.startsWith('no-new-privileges')) && 'only no-new-privileges is allowed',
  logging: ({ spec }) =>
    !['json-file', 'local', 'none'].includes(spec.logging?.driver ?? 'local') && 'only the drivers json-file, local and none are allowed',
  devices: (subject) => subject.spec.devices.length > 0 && hostAccess(subject),
  socketView: () => "it shows other tasks through the engine's socket",
  privileged: hostAccess, pid: hostAccess, uts: hostAccess, usernsMode: hostAccess,
  deviceCgroupRules: hostAccess, cgroupParent: hostAccess, containerRuntime: hostAccess,
  ipc: (subject) => subject.spec.ipc === 'host' && hostAccess(subject),
  cgroup: (subject) => subject.spec.cgroup === 'host' && hostAccess(subject),
  annotations: (subject) => configuresRuntime(subject.spec) && hostAccess(subject),
  deviceRequests: (subject) =>
    subject.spec.deviceRequests?.some(({ driver = 'nvidia', options }) => driver !== 'nvidia' || options !== undefined) && hostAccess(subject),
  oomKillDisable: unlessDeployed(() => 'other tasks are killed in its place'),
  cpuRtRuntime: unlessDeployed(() => 'real-time scheduling can halt other tasks'),
  preStart: privilegedHook, postStart: privilegedHook, preStop: privilegedHook,
  copyOf: () => 'only task-org try makes test stacks',
  // `checkSpecs` checks it first.
  stack: free,
  // A sealed value opens only in the stack that it was sealed for.
  env: free,
  image: free, imagePins: free, command: free, args: free, workdir: free, user: free, service: free, oneOff: free, volumesOnly: free,
  cpus: free, cpuset: free, memoryBytes: free, reservations: free, gpus: free, allGpus: free, shmSize: free, ulimits: free, pidsLimit: free,
  cpuShares: free, cpuPeriod: free, cpuQuota: free, cpuRtPeriod: free, memswapLimit: free, memSwappiness: free, blkioConfig: free,
  storageOpt: free, tmpfsVolumes: free,
  replicas: free, mode: free, maxReplicasPerNode: free, constraints: free, restart: free, update: free, autoRemove: free,
  stopSignal: free, stopSignalExplicit: free, stopGraceMs: free, healthCheck: free, imageHealthCheck: free,
  onUnhealthy: free, onPartition: free, onNodeLoss: free, backup: free, replication: free, noReplication: free, noBackup: free,
  domainname: free, tmpfs: free, init: free, readOnly: free, tty: free, stdinOpen: free, expose: free, extraHosts: free,
  links: free, dns: free, dnsSearch: free, dnsOpt: free, sysctls: free, capDrop: free, groupAdd: free, ipcShareable: free,
};

/** All others must be empty, since the owner of a group is a process of the machine. */
const OWNER_FIELDS =
  /^(name|stack|runtime|command|volumes|volumesOnly|backup|replication|noReplication|replicas|restart|stopSignal|stopGraceMs|onPartition|onNodeLoss|priority)$/;

/** Exactly the process that Compose adds to hold shared volumes. */
const isVolumeOwner = (spec: TaskSpec): boolean =>
  isAddedOwner(spec) &&
  spec.command.length === 2 &&
  /\.(volumes|group)$/.test(spec.name) &&
  Object.entries(spec).every(([field, value]) => OWNER_FIELDS.test(field) || isUnset(value)) &&
  [spec.backup?.before, spec.backup?.after, spec.backup?.what].every(isUnset) &&
  spec.volumes.every(({ name, path }) => path === `/${name}`);

function volumeProblem({ scope, stack, spec }: Subject, volume: TaskSpec['volumes'][number]): ReturnType<Rule> {
  const { name, seed, subPath, importedFrom, from } = volume;
  if (from !== undefined && taskNameProblem(scope, stack, from)) return `${name} is a volume of the task ${from}`;
  const isBind = name.startsWith(`${stack}-`);
  if (!isBind && !name.startsWith(`${stack}_`) && (name !== MEMBER_VOLUMES || spec.runtime !== 'process'))
    return `${name} is not a volume of the stack`;
  if (importedFrom !== undefined) return `${importedFrom} is a path of the machine`;
  if (seed !== undefined && !(isBind && seed.startsWith(scope.lookups.seedPrefix(stack))))
    return `${name} has files that are not the project's`;
  // A running container could replace such a part with a link to the machine's files, between its check and its mount.
  const whole = isBind && spec.runtime === 'docker' ? SEED_CONTENT : undefined;
  return subPath !== whole && `${volume.path} is a part of another volume or bind`;
}

/** One that is not stored yet comes with the deployment. */
const referenceProblem = ({ scope, stack, spec }: Subject, kind: string): ReturnType<Rule> =>
  first(referencesOf(spec), (one) => {
    const stored = one.kind === kind ? scope.lookups.secret(scope.state, one.kind, one.source) : undefined;
    return stored !== undefined && stored.stack !== stack && `${one.source} is not a ${kind} of the stack`;
  });

/** It may keep or narrow what an unlimited token has deployed, but not add a port or a domain to that. */
function publishOnProblem({ scope, spec, isUnchanged }: Subject): ReturnType<Rule> {
  const before = taskNamed(scope.state, spec.name)?.spec;
  const isWithin = <T>(now: readonly T[] = [], old: readonly T[] = []): boolean =>
    now.every((one) => old.some((other) => sameValue(one, other)));
  const [now, old] = [spec.publishOn, before?.publishOn];
  // A one-off task has the settings of its service.
  const isNarrower = (before === undefined && isUnchanged) || old === 'all' || (now !== 'all' && isWithin(now, old));
  if (!isNarrower) return 'it opens ports and domains at other sites';
  const opensMore =
    before !== undefined && !(isWithin(spec.ports, before.ports) && isWithin(spec.domains, before.domains));
  return opensMore && now?.length !== 0 && 'it would open a new port or domain at other sites';
}

/** A path below another's name, or a name under its wildcard, would get that one's requests and cookies. */
function domainProblem({ scope, spec }: Subject): ReturnType<Rule> {
  const taken = specsOf(scope).flatMap(({ stack, domains = [] }) => (isOwn(scope, stack) ? [] : domains));
  return first(spec.domains, ({ name, directives }) => {
    if (directives !== undefined) return `the directives of ${name} could reach other tasks and the machine`;
    const other = taken.find((one) => coversName(one.name, name) || coversName(name, one.name));
    return other !== undefined && `${name} overlaps a domain outside the token's stacks`;
  });
}

const namesIn = (spec: TaskSpec, network: string): string[] =>
  networksOf(spec)
    .flatMap(({ name, aliases }) => (name === network ? [spec.name, ...aliases, spec.hostname ?? spec.name] : []))
    .map((name) => name.toLowerCase());

export function joinProblem(scope: Scope, { name, dockerOn, lan }: NetworkAttachment): ReturnType<Rule> {
  if (lan) return `${name} would open all ports of a floating address`;
  if (dockerOn !== undefined) return `${name} leads to Docker's own containers on ${dockerOn}`;
  const owner = stackOfName(scope, name, '_');
  return owner !== undefined && !isOwn(scope, owner) && `${name} is a network of another stack`;
}

/** The address and names that could capture traffic. A container looks a name up in each of its networks, before machines and the internet. */
export function capturedIn({ scope, stack, spec }: Subject, { name: network, address }: NetworkAttachment): string[] {
  const outside = specsOf(scope).filter((other) => other.runtime === 'docker' && !isOwn(scope, other.stack));
  const neighbours = outside.filter((other) => namesIn(other, network).length > 0);
  if (network === 'none' || (stackOfName(scope, network, '_') === stack && neighbours.length === 0)) return [];
  const theirNetworks = new Set(neighbours.flatMap(networksOf).map(({ name }) => name));
  const taken = new Set([
    ...[...theirNetworks].flatMap((one) => outside.flatMap((other) => namesIn(other, one))),
    ...['master', ...[...scope.state.peers.values()].map(({ name }) => name.toLowerCase())],
  ]);
  const names = namesIn(spec, network).filter((one) => one.includes('.') || taken.has(one));
  return [...(address === undefined ? [] : [`address ${address}`]), ...names.map((name) => `name ${name}`)];
}

function networkProblem(subject: Subject): ReturnType<Rule> {
  return first(
    networksOf(subject.spec),
    (network) =>
      joinProblem(subject.scope, network) ||
      first(
        capturedIn(subject, network),
        (what) => `the ${what} could capture traffic of others in the shared network ${network.name}`,
      ),
  );
}

/** The machine's scripts would send their commands and data to the wrong container. */
function containerNameProblem({ scope, stack, spec: { containerName = '' } }: Subject): ReturnType<Rule> {
  const hasName = (other: TaskSpec): boolean =>
    other.containerName === containerName ||
    `${other.name}-1` === containerName ||
    hasContainerName(other, containerName);
  const isTaken = specsOf(scope).some((other) => other.stack !== stack && hasName(other));
  return isTaken && `${containerName} is a name of a service outside the stack`;
}

/** The fields of `spec` that their rules refuse. */
export function refusedFields(scope: Scope, stack: string, spec: TaskSpec, deployed: TaskSpec | undefined) {
  // Without the field, a container is in the shared default network.
  const networks = (one: TaskSpec) => (one.runtime === 'docker' ? { ...one, networks: [...networksOf(one)] } : one);
  const [now, before] = [networks(spec), deployed && networks(deployed)];
  return (Object.keys(now) as (keyof TaskSpec)[]).flatMap((field) => {
    const subject: Subject = { scope, stack, spec: now, isUnchanged: sameValue(now[field], before?.[field]) };
    const problem = now[field] !== undefined && FIELDS[field](subject);
    return problem ? { field, subject, problem } : [];
  });
}

const problemOf = (scope: Scope, stack: string, spec: TaskSpec, deployed: TaskSpec | undefined): ReturnType<Rule> =>
  first(refusedFields(scope, stack, spec, deployed), ({ field, problem }) => `${field} of ${spec.name}: ${problem}`);

/** Throws forbidden. `specs`: as they would be stored. `dataFrom`: the tasks whose data would move to them. */
export function checkSpecs(scope: Scope, stack: string, specs: readonly TaskSpec[], dataFrom: readonly string[]): void {
  const problem =
    first(specs, (spec) => {
      if (spec.stack !== stack) return `stack of ${spec.name}: expected ${stack}`;
      const deployed = taskNamed(scope.state, spec.name)?.spec;
      const ofService = specsOf(scope).find(
        (one) => one.stack === stack && one.service && one.service === spec.service,
      );
      // A one-off task has a new name, and the settings of its service.
      const mayBeOneOff = spec.restart.policy === 'no' && !spec.name.includes('.');
      return problemOf(scope, stack, spec, deployed ?? (mayBeOneOff ? ofService : undefined));
    }) ?? first(dataFrom, (name) => taskNameProblem(scope, stack, name)?.replace(/^/, 'volumes: '));
  if (problem) throw forbidden(`refused for a limited token: ${problem}`, 'change that in the Compose file');
}

/** The first thing beyond these rules in specs that the stack has, or once had. */
export const privilegeOf = (scope: Scope, stack: string, specs: readonly TaskSpec[]): ReturnType<Rule> =>
  first(specs, (spec) => problemOf(scope, stack, spec, spec));

/** A test stack may be from a time when its stack had more access. Its isolation leaves it only these kinds. */
function privilegeOfTestStack(scope: Scope, stack: string, spec: TaskSpec): ReturnType<Rule> {
  const subject = { scope, stack, spec, isUnchanged: true };
  const foreign = referencesOf(spec).find(({ kind, source }) => {
    const { stack: owner, versionOf = source } = scope.lookups.secret(scope.state, kind, source) ?? {};
    return owner !== stack && (owner !== spec.stack || stackOfName(scope, versionOf, '_') !== stack);
  });
  const problem =
    FIELDS.binds(subject) || (spec.shares && 'a share') || (foreign && `the ${foreign.kind} ${foreign.source}`);
  return problem && `${spec.name}: ${problem}`;
}

/** What an unlimited token has deployed in the stack beyond these rules. Any change, even of another service, could reach it. */
export function privilegeIn(scope: Scope, stack: string): ReturnType<Rule> {
  const [specs, original] = [specsOf(scope).filter((spec) => spec.stack === stack), originalOf(scope, stack)];
  if (original === undefined) return privilegeOf(scope, stack, specs);
  return privilegeIn(scope, original) || first(specs, (spec) => privilegeOfTestStack(scope, original, spec));
}
