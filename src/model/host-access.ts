import { TaskOrgError } from './errors.ts';
import type { ShareReport } from './shares.ts';
import { quoteWord } from './shell-words.ts';
import { type Bind, type ContainerOptions, capabilityName, cleanPath } from './task-container.ts';
import { hasPrivilegedHook } from './task-hooks.ts';
import type { TaskSpec } from './task-spec.ts';

// What a container may reach of its machine. A grant is one entry of the machine's allow-list.

export const GRANT_PATTERN =
  '^(privileged|unconfined|engine-socket|host-(network|pid|ipc|uts|userns|cgroup)|cap:[A-Z_]+|/.*)$';
export const GRANT_FORMS =
  '/PATH, /PATH:ro, privileged, engine-socket, unconfined, cap:NAME, host-network, host-pid, host-ipc, host-uts, host-userns, host-cgroup';
export const HOST_ACCESS_LIMITS = {
  /** In the setting `allow`. */
  grants: 128,
  /** For one stack or lone task; and for every task, on one machine or on all. */
  grantsPerRecord: 1000,
  /** The same in bytes. A command or a record of an export must fit in 64 KiB. */
  grantBytes: 48 * 1024,
  /** Stacks and lone tasks with grants of their own. */
  grantees: 10_000,
  /** Those that one stack writes, and the shares that a machine reports. */
  paths: 256,
  /** What a machine reports of its paths. Its facts must fit in 64 KiB. */
  reportedPaths: 2048,
  reportBytes: 32 * 1024,
  pathLength: 512,
} as const;

/** Whom a grant is for: a stack, or a task that belongs to none. */
export interface Grantee {
  readonly kind: 'stack' | 'task';
  readonly name: string;
}

/** A test stack uses the grants of its real stack. */
export function granteeOf(spec: Pick<TaskSpec, 'name' | 'stack' | 'copyOf'>): Grantee {
  const stack = spec.copyOf?.stack ?? spec.stack;
  return stack === undefined ? { kind: 'task', name: spec.name } : { kind: 'stack', name: stack };
}

/** The words that name a grantee to `task-org allow`. */
export const granteeFlags = (grantee: Grantee | undefined): string[] =>
  grantee === undefined ? [] : [`--${grantee.kind}`, grantee.name];

export interface HostAccess {
  /** In facts, only the `allow` setting. `hostAccessOf` adds what `task-org allow` has granted. */
  readonly allow: readonly string[];
  /** The setting `allowFromCluster`. Since version 11, like `grantsIndex`. */
  readonly acceptsGrants?: boolean;
  /** The change to its grants that the paths below reflect. A new value makes the master retry waiting tasks. */
  readonly grantsIndex?: number;
  /** Allowed paths that exist, of those that `allow` or a task names. */
  readonly paths: readonly string[];
  /** Of `paths`: empty directories, and sockets or devices. Since version 9, like the rest. */
  readonly empty?: readonly string[];
  readonly special?: readonly string[];
  /** Allowed paths that were looked for and do not exist. */
  readonly missing?: readonly string[];
  /** There are more paths than a machine reports. */
  readonly isPartial?: true;
  /** Where tasks expect a share, and where one fails. Since version 11. */
  readonly shares?: readonly ShareReport[];
}

export const ENGINE_SOCKETS = ['/var/run/docker.sock', '/run/docker.sock'];
/** Docker's default set, and four that give no access to the machine's files or processes. */
const FREE_CAPABILITIES = new Set(
  `AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL MKNOD NET_BIND_SERVICE NET_RAW SETFCAP SETGID SETPCAP SETUID SYS_CHROOT
  IPC_LOCK NET_ADMIN NET_BROADCAST SYS_NICE`.split(/\s+/),
);
/** Often mounted without `:ro`, though they hold no application data. */
const SYSTEM_PATH = /^\/(dev|proc|sys|(var\/)?run(?!\/media)|lib\/modules|etc\/(localtime|timezone|machine-id))(\/|$)/;

export const isSystemPath = (path: string): boolean => SYSTEM_PATH.test(path);

/** Directories and files of the operating system, although they are no devices or sockets. */
const MACHINE_PATH = new RegExp(
  `^/(${[
    '(etc|home|media|mnt|opt|root|srv|tmp|usr|usr/local|var|var/(cache|lib|log|tmp))$',
    '(bin|boot|lib|lib64|sbin|usr/(bin|lib|sbin|share)|tmp/\\.X11-unix|var/log/journal)(/|$)',
    'var/lib/(docker|containerd|kubelet|dbus)(/|$)',
    'etc/(passwd|group|shadow|hosts|hostname|resolv\\.conf|os-release|ssh|ssl/certs|systemd)(/|$)',
  ].join('|')})`,
);

/** The operating system or Docker creates these, but what is in them is the user's. */
const USER_DIRECTORY = /^\/(home|media|mnt|opt|root|srv|var\/lib\/docker\/volumes(\/.+)?)$/;

export const isOperatingSystemPath = (path: string): boolean => MACHINE_PATH.test(path);

/** Whether the files at a path belong to the user, so that another machine has others there. */
export const mayHoldData = (path: string): boolean =>
  path !== '/' && !isSystemPath(path) && (!isOperatingSystemPath(path) || USER_DIRECTORY.test(path));

/** Every machine allows these. One that lacks the file leaves the image's own in place. */
export const isTimeZoneBind = ({ source, readOnly }: Pick<Bind, 'source' | 'readOnly'>): boolean =>
  readOnly === true && (source === '/etc/localtime' || source === '/etc/timezone');

export const isWithin = (path: string, root: string): boolean =>
  root === '/' || path === root || path.startsWith(`${root}/`);
export const grantPath = (grant: string): string => cleanPath(grant.replace(/:r[ow]$/, ''));

const pathGrant = (path: string, readOnly: boolean): string =>
  path + (readOnly ? ':ro' : /:r[ow]$/.test(path) ? ':rw' : '');

/** A read-only mount does not stop connections to a socket, so any directory above the engine's needs its grant too. */
export function bindGrants({ source, readOnly, recursive }: Pick<Bind, 'source' | 'readOnly' | 'recursive'>): string[] {
  if (ENGINE_SOCKETS.includes(source)) return ['engine-socket'];
  if (isTimeZoneBind({ source, readOnly: readOnly === true })) return [];
  const hasSocket = ENGINE_SOCKETS.some((socket) => isWithin(socket, source));
  return [pathGrant(source, readOnly === true && recursive !== 'writable'), ...(hasSocket ? ['engine-socket'] : [])];
}

/** Runtimes take settings from these annotations, such as the properties of the container's systemd unit. */
const RUNTIME_ANNOTATION =
  /^(bundle$|org\.(systemd|criu)\.|(run\.oci|dev\.gvisor|io\.katacontainers|cdi\.k8s\.io|nvidia\.cdi|module\.wasm)[./])/;

export const configuresRuntime = ({ annotations = {} }: ContainerOptions): boolean =>
  Object.keys(annotations).some((name) => RUNTIME_ANNOTATION.test(name));

export function requiredGrants(spec: TaskSpec): string[] {
  if (spec.runtime !== 'docker' || spec.managed) return [];
  const grants = [
    (spec.privileged || hasPrivilegedHook(spec)) && 'privileged',
    spec.networks?.some(({ name }) => name === 'host') && 'host-network',
    spec.pid && 'host-pid',
    spec.ipc === 'host' && 'host-ipc',
    spec.uts && 'host-uts',
    spec.usernsMode && 'host-userns',
    (spec.cgroup === 'host' || spec.cgroupParent !== undefined) && 'host-cgroup',
    (spec.deviceCgroupRules !== undefined || configuresRuntime(spec)) && 'unconfined',
    spec.securityOpt?.some((option) => !option.startsWith('no-new-privileges')) && 'unconfined',
    ...(spec.capAdd ?? []).map(capabilityName).map((name) => !FREE_CAPABILITIES.has(name) && `cap:${name}`),
    ...(spec.binds ?? []).flatMap(bindGrants),
    // A shared folder has the files of a host path, so it takes the same grant.
    ...spec.volumes.map(({ from, importedFrom, readOnly }) =>
      from === undefined || importedFrom === undefined ? undefined : pathGrant(importedFrom, readOnly),
    ),
  ];
  return [...new Set(grants.filter((grant) => typeof grant === 'string'))];
}

function covers(entry: string, grant: string): boolean {
  if (entry.startsWith('/') && grant.startsWith('/'))
    return isWithin(grantPath(grant), grantPath(entry)) && (grant.endsWith(':ro') || !entry.endsWith(':ro'));
  if (entry === 'privileged' && grant === 'unconfined') return true;
  return entry === grant || (grant.startsWith('cap:') && (entry === 'privileged' || entry === 'cap:ALL'));
}

export const missingGrants = (grants: readonly string[], allow: readonly string[] = []): string[] =>
  grants.filter((grant) => !allow.some((entry) => covers(entry, grant)));

/** The one spelling of an entry that a user typed. Throws invalid_input. */
export function parseGrant(text: string): string {
  const entry = text.startsWith('cap:') ? `cap:${capabilityName(text.slice(4))}` : text;
  const isClean = !/\p{Cc}|\/\.\.(\/|(:r[ow])?$)/u.test(entry) && entry.isWellFormed();
  if (!isClean || entry.length > HOST_ACCESS_LIMITS.pathLength || !new RegExp(GRANT_PATTERN).test(entry))
    throw new TaskOrgError('invalid_input', `${JSON.stringify(text.slice(0, 100))} is not an allow-list entry`, {
      hint: `expected one of ${GRANT_FORMS}; a path is absolute, without .., and at most ${HOST_ACCESS_LIMITS.pathLength} characters`,
    });
  return entry.startsWith('/') ? pathGrant(grantPath(entry), entry.endsWith(':ro')) : entry;
}

/** As it is typed in a shell. `words` precede the entries. */
export const allowCommand = (entries: readonly string[], ...words: string[]): string =>
  ['task-org', 'allow', ...words, ...new Set(entries)].map(quoteWord).join(' ');

/** Holds for any machine, also one that has opted out. */
export const allowAdvice = (entries: readonly string[], grantee?: Grantee): string =>
  `run on that machine: ${allowCommand(entries, ...granteeFlags(grantee))}`;

/** The paths where a task may keep data on its machine. */
export const writtenHostPaths = ({ binds = [] }: ContainerOptions): string[] =>
  binds.filter(({ source, readOnly }) => !readOnly && !SYSTEM_PATH.test(source)).map(({ source }) => source);

/** Whether a task only reads its machine's own data there. Another machine's path of that name is no substitute. */
export const readsMachineData = ({ source, readOnly, pinned, shared, mountedFrom }: Bind): boolean =>
  readOnly === true && !pinned && !shared && mountedFrom === undefined && mayHoldData(source);

/** The paths that keep a task on its machine: those with data that only that machine has, and the pinned ones. */
export const pinningHostPaths = ({ binds = [] }: ContainerOptions): string[] =>
  binds.flatMap((bind) =>
    bind.pinned || readsMachineData(bind) ? bind.source : bind.shared ? [] : writtenHostPaths({ binds: [bind] }),
  );

/** For tasks that read the same paths of many machines on purpose, such as global services. */
export const withoutReadData = ({ binds = [] }: ContainerOptions): ContainerOptions => ({
  binds: binds.filter((bind) => !readsMachineData(bind)),
});
