import { type Static, type TSchema, Type } from 'typebox';
import { IsIPv4, IsIPv6 } from 'typebox/format';
import { CLOSED, Closed } from './closed.ts';
import type { FieldIssue } from './errors.ts';
import { parseBytes, SIZE_PATTERN } from './human-units.ts';
import { isUnset } from './json.ts';
import { HOOK_FIELDS } from './task-hooks.ts';
import { RESOURCE_DOCUMENT_FIELDS, RESOURCE_SPEC_FIELDS } from './task-resources.ts';

// Docker's container options. The stored form of each field is also valid in a task document.

const MAX = Number.MAX_SAFE_INTEGER;
const ULIMITS = 'core|cpu|data|fsize|locks|memlock|msgqueue|nice|nofile|nproc|rss|rtprio|rttime|sigpending|stack';

const Text = (pattern: string, expected: string, description = '', maxLength = 4096) =>
  Type.String({ pattern, expected, description, maxLength });
const Flag = (description: string) => Type.Optional(Type.Boolean({ description }));
const List = <T extends TSchema>(item: T, description: string) =>
  Type.Optional(Type.Array(item, { maxItems: 64, description }));
const Namespace = (name: string) =>
  Type.Optional(
    Type.Literal('host', { description: `host: share the machine's ${name} namespace. Needs its allow-list.` }),
  );
const NamespaceOr = <Mode extends string>(name: string, mode: Mode, meaning: string) =>
  Type.Optional(
    Type.Union([Type.Literal('host'), Type.Literal(mode)], {
      description: `host: share the machine's ${name} namespace, which needs its allow-list. ${mode}: ${meaning}.`,
    }),
  );
const HostName = (description: string) =>
  Type.Optional(Text('^\\w[\\w.-]{0,63}$', 'a host name of at most 64 characters', description));
export const EXPOSE_PATTERN = /^([1-9]\d{0,4})(?:-([1-9]\d{0,4}))?(?:\/(tcp|udp|sctp))?$/;
const MAX_EXPOSED = 1024;
const Word = Text('^\\S+$', 'text without spaces');
const Capability = Text('^[A-Za-z_]{3,32}$', 'a capability such as NET_ADMIN, or ALL');
const Options = (description: string, names = '^[a-z][\\w./-]{0,127}$') =>
  Type.Optional(
    Type.Record(
      Type.String({ pattern: names }),
      Type.Union([Type.String({ maxLength: 4096 }), Type.Number(), Type.Boolean()], { expected: 'text or a number' }),
      { ...CLOSED, maxProperties: 64, names: 'a name of letters, digits and _ . / -', description },
    ),
  );
const Limit = Type.Integer({ minimum: -1, maximum: MAX, description: '-1: unlimited.' });

export const AbsolutePath = (description: string) =>
  Text('^(?!.*/\\.\\.(/|$))/[^\\u0000-\\u001f\\u2028\\u2029]*$', 'an absolute path without ..', description, 512);

export const DISK_TYPES =
  'btrfs erofs exfat ext2 ext3 ext4 f2fs hfsplus iso9660 ntfs ntfs3 squashfs udf vfat xfs'.split(' ');

/** What the engine's local driver mounts. Options that name another source would get around the allow-list. */
const LOCAL_VOLUME_FIELDS = {
  options: Type.Optional(
    Text(
      '^(?!(.*,)?(r?bind|move|remount|device|(log|rt)dev|journal_(dev|path)|addr)([=,]|$))[\\w=,.:%@/+-]+$',
      'mount options that name no other device, separated by commas',
      'Mount options, separated by commas.',
      1024,
    ),
  ),
  noCopy: Flag("Do not fill it with the image's files while it is empty."),
};
export type LocalVolume = Static<Type.TObject<typeof LOCAL_VOLUME_FIELDS>>;

/** Since version 15. */
const TmpfsVolume = Closed({
  name: Text('^\\w[\\w.-]*$', 'a name of letters, digits, _ . and -', 'Identifies it in its stack.', 255),
  target: AbsolutePath('Where the container sees it.'),
  readOnly: Flag('false by default.'),
  ...LOCAL_VOLUME_FIELDS,
});
export type TmpfsVolume = Static<typeof TmpfsVolume>;

/** The engine's option for each value of a bind's `recursive`. */
export const RECURSION_OPTIONS = {
  disabled: 'NonRecursive',
  writable: 'ReadOnlyNonRecursive',
  readonly: 'ReadOnlyForceRecursive',
} as const;

const Bind = Closed({
  source: AbsolutePath('File or directory of the machine.'),
  target: AbsolutePath('Where the container sees it.'),
  readOnly: Flag('false by default.'),
  /** Since version 11. */
  pinned: Type.Optional(
    Type.Literal(true, { description: 'true: it pins the task even if it is only read, or is a socket.' }),
  ),
  create: Type.Optional(Type.Literal(false, { description: 'false: never create a missing source.' })),
  propagation: Type.Optional(
    Text('^r?(private|shared|slave)$', 'a mode such as rslave', 'Mount propagation; rprivate by default.'),
  ),
  /** Since version 11, like `mountedFrom`. Never stored as false. */
  shared: Flag('It is on shared storage: it pins nothing, and the task starts only where a share is mounted there.'),
  mountedFrom: Type.Optional(
    Type.String({
      minLength: 1,
      maxLength: 512,
      description: 'The task starts only where the source is on this share, such as nas:/export/films. Set by up.',
    }),
  ),
  /** Since version 15, as are the next two. */
  selinux: Type.Optional(
    Type.Enum(['z', 'Z'], { description: 'With SELinux, label the source: z for all containers, Z for this one.' }),
  ),
  recursive: Type.Optional(
    Type.Enum(['disabled', 'writable', 'readonly'], {
      description: 'The mounts below the source: left out, writable in a read-only bind, or strictly read-only.',
    }),
  ),
  filesystem: Type.Optional(
    Closed(
      { type: Type.Enum(DISK_TYPES, { description: 'Such as ext4.' }), ...LOCAL_VOLUME_FIELDS },
      { description: 'The source is a disk, and the container sees the file system on it.' },
    ),
  ),
});
export type Bind = Static<typeof Bind>;

export const SECRET_NAME_PATTERN = '^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}$';
export const SHARE_TYPES = ['nfs', 'nfs4', 'cifs', 'smb3'] as const;

/** Since version 11. */
const Share = Closed({
  type: Type.Enum(SHARE_TYPES, { description: 'nfs, nfs4, cifs or smb3.' }),
  device: Type.String({ maxLength: 256, description: 'SERVER:/PATH for NFS, or //SERVER/SHARE for CIFS.' }),
  options: Type.Optional(Type.String({ maxLength: 2048, description: 'Mount options, separated by commas.' })),
  password: Type.Optional(
    Text(SECRET_NAME_PATTERN, 'the name of a secret', 'The name of the secret that holds the password.'),
  ),
  subPath: Type.Optional(
    Text('^(?!(.*/)?\\.\\.(/|$))[^\\u0000-\\u001f]+$', 'a path without ..', 'Mount only this part of it.', 512),
  ),
  target: AbsolutePath('Where the container sees it.'),
  readOnly: Flag('false by default.'),
});
export type Share = Static<typeof Share>;

const JoinedTask = (name: string) =>
  Type.Optional(
    Type.String({
      pattern: '^[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,62}$',
      description: `The task whose ${name} namespace it joins.`,
      expected: 'the name of a task',
    }),
  );

const Namespaces = Closed(
  { network: JoinedTask('network'), pid: JoinedTask('process'), ipc: JoinedTask('IPC') },
  {
    description:
      'The tasks whose namespaces it joins: members of its group, or the one in runsWith. It restarts with their containers.',
  },
);
export type Namespaces = Static<typeof Namespaces>;

/** Since version 15. */
const DeviceRequest = Closed({
  driver: Type.Optional(Text('^\\S+$', 'a driver such as nvidia', 'Such as nvidia or cdi.', 128)),
  count: Type.Optional(Type.Integer({ minimum: -1, maximum: 64, description: 'How many; -1: all.' })),
  deviceIds: List(Text('^\\S+$', 'the id of a device', '', 128), 'Which ones, instead of count.'),
  capabilities: List(Word, 'Such as gpu and video.'),
  options: Options('Options of the driver.'),
});
export type DeviceRequest = Static<typeof DeviceRequest>;

export const CONTAINER_SPEC_FIELDS = {
  hostname: HostName('Host name inside the container.'),
  domainname: HostName('Domain name inside the container.'),
  tmpfs: List(
    Text('^/[^:]+(:\\S*)?$', 'PATH[:OPTIONS] such as /tmp:size=64m'),
    'In-memory file systems, as PATH[:OPTIONS].',
  ),
  /** Bytes. */
  shmSize: Type.Optional(Type.Integer({ minimum: 0, maximum: MAX })),
  ulimits: Type.Optional(
    Type.Record(
      Type.String({ pattern: `^(${ULIMITS})$` }),
      Type.Union([Limit, Closed({ soft: Limit, hard: Limit })], {
        expected: 'a whole number, or {soft, hard}',
      }),
      {
        ...CLOSED,
        names: `one of ${ULIMITS.replaceAll('|', ', ')}`,
        description: 'Resource limits, such as nofile: 4096.',
      },
    ),
  ),
  pidsLimit: Type.Optional(Type.Integer({ minimum: -1, maximum: MAX, description: 'Most processes; -1: unlimited.' })),
  /** Since version 9. */
  oomScoreAdj: Type.Optional(
    Type.Integer({
      minimum: -1000,
      maximum: 1000,
      description: 'Higher is killed sooner when the machine runs out of memory; by default it follows the priority.',
    }),
  ),
  init: Flag('Run an init process that forwards signals and reaps children.'),
  readOnly: Flag('Mount the root file system read-only.'),
  tty: Flag('Allocate a terminal. All output then counts as stdout.'),
  stdinOpen: Flag('Keep standard input open.'),
  expose: List(
    Text(EXPOSE_PATTERN.source, 'a port or range, such as 8000 or 8000-8010/udp'),
    'Ports that it listens on, for proxies that read labels. It opens none, only the first 1,024 count, and a change restarts nothing.',
  ),
  extraHosts: List(Word, 'Entries for /etc/hosts, as NAME:ADDRESS or NAME:host-gateway.'),
  /** Since version 15, as are the next two. */
  containerName: Type.Optional(
    Text(
      '^[A-Za-z0-9][\\w.-]*$',
      'letters, digits, _, . and -',
      'The name of its container, for docker exec, unless another container of that machine has it. A change restarts nothing.',
      253,
    ),
  ),
  links: List(
    Text('^\\w[\\w.-]{0,127}:\\w[\\w.-]{0,127}$', 'NAME:ALIAS'),
    'Names that only this task resolves, as NAME:ALIAS, where NAME is one in its networks.',
  ),
  macAddress: Type.Optional(
    Text(
      '^(?!(00:){5}00)[0-9a-f][02468ace](:[0-9a-f]{2}){5}$',
      'a unicast MAC address in lower case, such as 02:00:00:00:00:01',
      'The MAC address of its interface. No other task or replica may have it.',
    ),
  ),
  dns: List(Word, 'Addresses of DNS servers.'),
  dnsSearch: List(Word, 'DNS search domains.'),
  dnsOpt: List(Word, 'Resolver options, such as ndots:2.'),
  sysctls: Options("Kernel parameters of the container's namespaces."),
  capAdd: List(Capability, 'Capabilities to add. Those that reach the machine need its allow-list.'),
  capDrop: List(Capability, 'Capabilities to drop.'),
  groupAdd: List(
    Type.Union([Word, Type.Integer({ minimum: 0 })], { expected: 'a group name or number' }),
    'Supplementary groups.',
  ),
  securityOpt: List(
    Text(
      '^(no-new-privileges([:=](true|false))?|(apparmor|label)[:=].+|seccomp[:=](unconfined|builtin|\\{.*)|systempaths[:=]unconfined)$',
      'no-new-privileges, apparmor=PROFILE, label=OPTION, seccomp=unconfined, seccomp=JSON or systempaths=unconfined',
      '',
      32768,
    ),
    "Docker's security options. All but no-new-privileges need the machine's allow-list.",
  ),
  logging: Type.Optional(
    Closed(
      {
        driver: Type.Optional(Text('^\\S+$', 'a log driver such as local', 'json-file by default.')),
        options: Options('Options of the driver.'),
      },
      { description: "The engine's log driver; by default two JSON files of 10 MB." },
    ),
  ),
  privileged: Flag("All capabilities and devices. Needs the machine's allow-list."),
  pid: Namespace('process'),
  ipc: NamespaceOr('IPC', 'none', 'no /dev/shm'),
  namespaces: Type.Optional(Namespaces),
  ipcShareable: Flag('Let other tasks join its IPC namespace.'),
  uts: Namespace('host name'),
  usernsMode: Namespace('user'),
  cgroup: NamespaceOr('cgroup', 'private', 'its own, also with cgroup v1'),
  ...HOOK_FIELDS,
  binds: List(Bind, ''),
  shares: List(Share, 'NFS and SMB shares that the peer mounts wherever the task runs. They are never backed up.'),
  /** Since version 15, as are the rest. */
  tmpfsVolumes: List(TmpfsVolume, 'In-memory volumes that the containers of a stack share on one machine.'),
  deviceRequests: List(DeviceRequest, "Devices from the engine's drivers. Unlike gpus, they are not reserved."),
  deviceCgroupRules: List(
    Text('^[abc] (\\d+|\\*):(\\d+|\\*) [rwm]{1,3}$', 'a rule such as c 188:* rwm', '', 64),
    "Devices that it may use, by number, such as c 188:* rwm. Needs unconfined on the machine's allow-list.",
  ),
  cgroupParent: Type.Optional(
    // A fence searches only so deep for a container's cgroup.
    Text(
      '^/?\\w[\\w.@-]*(/\\w[\\w.@-]*){0,5}/?$',
      'a cgroup at most 6 levels deep, or a slice such as apps.slice',
      "The cgroup to run below. Needs host-cgroup on the machine's allow-list.",
      255,
    ),
  ),
  containerRuntime: Type.Optional(
    Text('^\\w[\\w.-]*$', 'a runtime such as runsc', "The engine's runtime. It runs on machines that have it.", 100),
  ),
  annotations: Options('Annotations for the runtime.', '^\\w[\\w./-]{0,254}$'),
  storageOpt: Options("Options of the engine's storage driver, such as size."),
  ...RESOURCE_SPEC_FIELDS,
};

export const CONTAINER_DOCUMENT_FIELDS = {
  ...CONTAINER_SPEC_FIELDS,
  ...RESOURCE_DOCUMENT_FIELDS,
  shmSize: Type.Optional(
    Type.Unsafe<string | number>({
      type: ['integer', 'string'],
      pattern: SIZE_PATTERN,
      unit: 'bytes',
      minimum: 0,
      maximum: MAX,
      description: 'Size of /dev/shm; 64m by default.',
    } as TSchema),
  ),
  binds: List(
    Type.Union([Type.String({ maxLength: 8200 }), Bind], {
      expected: '/SOURCE:/TARGET[:ro], or {source, target, readOnly}',
    }),
    'Paths of the machine. The task runs only where they exist and are allowed. One with data pins it there, and is backed up if it is writable.',
  ),
};

export type ContainerOptions = Static<Type.TObject<typeof CONTAINER_SPEC_FIELDS>>;
type DocumentFields = Static<Type.TObject<typeof CONTAINER_DOCUMENT_FIELDS>>;

/** Without repeated or trailing slashes and `.` segments. */
export const cleanPath = (path: string): string =>
  `/${path
    .split('/')
    .filter((part) => part !== '' && part !== '.')
    .join('/')}`;
/** As the engine names them, such as `8000/tcp`. Only the first MAX_EXPOSED count. */
export const exposedPorts = ({ expose = [] }: Pick<ContainerOptions, 'expose'>): string[] =>
  expose
    .flatMap((entry) => {
      const [, first = '', last = first, protocol = 'tcp'] = EXPOSE_PATTERN.exec(entry) ?? [];
      const length = Math.min(MAX_EXPOSED, Math.min(Number(last), 65_535) - Number(first) + 1);
      return Array.from({ length }, (_, i) => `${Number(first) + i}/${protocol}`);
    })
    .slice(0, MAX_EXPOSED);
/** Where its binds, shares and in-memory volumes appear in the container. */
export const hostMountTargets = ({ binds = [], shares = [], tmpfsVolumes = [] }: ContainerOptions): string[] =>
  [...binds, ...shares, ...tmpfsVolumes].map(({ target }) => target);
export const capabilityName = (text: string): string => text.toUpperCase().replace(/^CAP_/, '');
export const tmpfsPath = (entry: string): string => cleanPath(entry.replace(/:.*/, ''));
const isAddress = (text: string): boolean => IsIPv4(text) || IsIPv6(text);

/** Reads each entry of a list; `read` returns undefined for a bad one. Null entries were already reported. */
function readEntries<T, R>(
  field: string,
  entries: readonly (T | null)[] | undefined,
  read: (entry: T) => R | undefined,
  expected: string,
  issues: FieldIssue[],
): R[] {
  return (entries ?? []).flatMap((entry, i) => {
    if (entry === null) return [];
    const value = read(entry);
    if (value !== undefined) return [value];
    issues.push({ path: `${field}[${i}]`, message: `expected ${expected}, found ${JSON.stringify(entry)}` });
    return [];
  });
}

function readBind(entry: string | Bind): Bind | undefined {
  const bind = typeof entry === 'string' ? parseBind(entry) : entry;
  if (bind === undefined || cleanPath(bind.target) === '/') return undefined;
  const { shared, source, target, readOnly = false, ...rest } = bind;
  return { ...rest, source: cleanPath(source), target: cleanPath(target), readOnly, ...(shared && { shared }) };
}

/** No message quotes the share, which may hold a password by mistake. */
function readShare(share: Share | null, i: number, issues: FieldIssue[]): Share[] {
  if (share === null) return [];
  const refuse = (field: string, message: string) => issues.push({ path: `shares[${i}].${field}`, message });
  const { type, device, options = '', target, readOnly = false } = share;
  const isNfs = type.startsWith('nfs');
  const hasServer = !device.startsWith(':') || /(^|,)addr=[^,]/.test(options);
  if (!hasServer || !(isNfs ? /^[^/@]*:\// : /^\/\/[^/@]+\/[^/]/).test(device))
    refuse(
      'device',
      isNfs ? 'expected SERVER:/PATH, or :/PATH with the option addr=SERVER' : 'expected //SERVER/SHARE',
    );
  if (/(^|,)(pass(word2?)?=|cred(entials)?=|user(name)?=[^,]*%)/.test(options))
    refuse(
      'options',
      'expected no password or credentials file here; give one password=, which a task takes from the secret in its field password',
    );
  if (cleanPath(target) === '/') refuse('target', 'expected a path other than /');
  return [{ ...share, target: cleanPath(target), readOnly }];
}

function parseBind(text: string): Bind | undefined {
  const [, source, target, modes = 'rw'] = /^(\/[^:]*):(\/[^:]*)(?::([a-zZ,]+))?$/.exec(text) ?? [];
  if (source === undefined || target === undefined || text.split(/[/:]/).includes('..')) return undefined;
  const options = modes.split(',');
  const propagation = options.find((option) => /^r?(private|shared|slave)$/.test(option));
  const selinux = options.find((option) => option === 'z' || option === 'Z');
  if (!options.every((option) => ['ro', 'rw', propagation, selinux].includes(option))) return undefined;
  const readOnly = options.includes('ro');
  return { source, target, readOnly, ...(propagation && { propagation }), ...(selinux && { selinux }) };
}

function readExtraHost(entry: string): string | undefined {
  const [, name, address = ''] = /^([^:=]+)[:=]\[?([^\]]+)\]?$/.exec(entry) ?? [];
  return address === 'host-gateway' || isAddress(address) ? `${name}:${address}` : undefined;
}

/** Options at their default are left out, so that they make no difference between two specs. */
export function readContainerOptions(doc: DocumentFields, runtime: string, issues: FieldIssue[]): ContainerOptions {
  const read: Record<string, unknown> = {
    ...doc,
    shmSize: parseBytes(doc.shmSize ?? 0),
    memswapLimit: doc.memswapLimit === -1 ? -1 : parseBytes(doc.memswapLimit ?? 0),
    tmpfs: doc.tmpfs?.filter((entry) => entry !== null),
    tmpfsVolumes: doc.tmpfsVolumes?.filter((entry) => entry !== null),
    binds: readEntries(
      'binds',
      doc.binds,
      readBind,
      '/SOURCE:/TARGET[:ro] with absolute paths, no .. and a target other than /',
      issues,
    ),
    shares: doc.shares?.flatMap((share, i) => readShare(share, i, issues)),
    extraHosts: readEntries('extraHosts', doc.extraHosts, readExtraHost, 'NAME:ADDRESS or NAME:host-gateway', issues),
    dns: readEntries('dns', doc.dns, (entry) => (isAddress(entry) ? entry : undefined), 'an IP address', issues),
  };
  const rank = (limit: number): number => (limit < 0 ? MAX : limit);
  for (const [name, limit] of Object.entries(doc.ulimits ?? {}))
    if (typeof limit === 'object' && rank(limit.soft) > rank(limit.hard))
      issues.push({ path: `ulimits.${name}`, message: 'expected a soft limit no higher than the hard one' });
  for (const [i, request] of (doc.deviceRequests ?? []).entries())
    if (request?.count && request.deviceIds?.length)
      issues.push({ path: `deviceRequests[${i}]`, message: 'expected a count or ids, not both' });
  if (doc.uts && doc.hostname)
    issues.push({ path: 'hostname', message: 'conflicts with uts: host; leave out one of them' });
  const used = Object.keys(CONTAINER_SPEC_FIELDS).filter((field) =>
    field === 'oomScoreAdj' || field === 'memSwappiness' ? doc[field] !== undefined : !isUnset(read[field]),
  );
  if (runtime !== 'docker')
    for (const path of used)
      issues.push({ path, message: 'applies only to containers; leave it out, or give an image' });
  return Object.fromEntries(used.map((field) => [field, read[field]]));
}
