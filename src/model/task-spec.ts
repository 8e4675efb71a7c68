import { type Static, Type } from 'typebox';
import { CLOSED, Closed } from './closed.ts';
import { ImagePins } from './image-pin.ts';
import { LIMITS } from './limits.ts';
import { RetentionTiers } from './retention.ts';
import { STACK_SPEC_FIELDS } from './task-stack.ts';
import { TEST_STACK_SPEC_FIELDS } from './test-stacks.ts';
import { Cpuset } from './cpuset.ts';
import { ONE_OFF_SPEC_FIELDS } from './task-one-off.ts';
import { AbsolutePath, CONTAINER_SPEC_FIELDS } from './task-container.ts';
import { SECRET_SPEC_FIELDS } from './task-secrets.ts';
import { DOMAIN_SPEC_FIELDS } from './task-domains.ts';
import { SITE_FIELDS } from './task-sites.ts';
import { ReplicationPolicy } from './task-replication.ts';
import { UpdatePolicy } from './update-policy.ts';

// The task document after parsing: units resolved (bytes, milliseconds), defaults filled in.
// `parseTaskDocument` (task-document.ts) turns what a person writes (YAML/JSON, '64m', '1.5s') into this.

const Str = (max = 4096) => Type.String({ maxLength: max });
const Int = (minimum: number, maximum: number) => Type.Integer({ minimum, maximum });

export const NAME_PATTERN = '^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,62}$';
export const ENV_NAME_PATTERN = '^[^=\\s\\u0000-\\u001f]{1,128}$';

export const MAX_NETWORKS = 16;
export const MAX_ALIASES = 16;
export const NETWORK_NAME = /^[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}$/;
export const NetworkName = Type.String({
  pattern: NETWORK_NAME.source,
  expected: 'a name of 1 to 128 letters, digits, _ . and -',
});
export const Aliases = Type.Array(NetworkName, {
  maxItems: MAX_ALIASES,
  description: 'More names for the task in this network.',
});
export const DockerOn = Type.String({ minLength: 1, maxLength: 128 });
export const Ipv4 = Type.String({ pattern: '^((25[0-5]|2[0-4]\\d|1\\d\\d|[1-9]?\\d)(\\.(?!$)|$)){4}$' });
const NetworkAttachment = Closed({
  name: NetworkName,
  aliases: Aliases,
  /** The machine whose Docker network of this name it joins too. Since version 11. */
  dockerOn: Type.Optional(DockerOn),
  /** Where the members of this network reach it. Since version 11, as are the next two. */
  address: Type.Optional(Ipv4),
  /** This network gives it no way out. */
  internal: Type.Optional(Type.Literal(true)),
  /** This network stands for the LAN: the task's floating address serves all ports, and is the source of its traffic. */
  lan: Type.Optional(Type.Literal(true)),
  /** The members of this network do not reach each other through it. Since version 15, as is the next. */
  icc: Type.Optional(Type.Literal(false)),
  /** It has no way out, but its ports are published. */
  masquerade: Type.Optional(Type.Literal(false)),
});
export type NetworkAttachment = Static<typeof NetworkAttachment>;

/** `files-PROJECT-SOURCE-CONTENT`, each a hash. */
export const SEED_PATTERN = '^files-[0-9a-f]{12}-[0-9a-f]{8}-[0-9a-f]{32}$';
export const MOUNT_OPTIONS = {
  subPath: Type.Optional(
    Type.String({ minLength: 1, maxLength: 4096, description: 'Mount only this file or directory of the volume.' }),
  ),
  seed: Type.Optional(
    Type.String({ pattern: SEED_PATTERN, description: 'Project files to deliver into it. Set by compose up.' }),
  ),
  importedFrom: Type.Optional(AbsolutePath('The host path that it replaces. Set by compose up --import-binds.')),
  /** Since version 15, as is the next. */
  noCopy: Type.Optional(Type.Literal(true, { description: "true: do not fill it with the image's files." })),
  from: Type.Optional(
    Type.String({
      pattern: NAME_PATTERN,
      description: 'The task that holds the volume, which may be of another stack. This task runs beside it.',
      expected: 'the name of a task',
    }),
  ),
};

/** As many as a replica's facts can list. 64 before version 15. */
export const MAX_PORTS = 256;

export const MountPaths = Type.Array(CONTAINER_SPEC_FIELDS.binds.items.properties.target, {
  minItems: 1,
  maxItems: 64,
});

export const PortSpec = Closed({
  container: Int(1, 65535),
  host: Int(0, 65535),
  protocol: Type.Union([Type.Literal('tcp'), Type.Literal('udp')]),
  /** Address of the machine to publish on. Absent: all. */
  hostIp: Type.Optional(Str(45)),
  /** `host` answers on every machine. Absent: only where a replica runs. */
  mode: Type.Optional(Type.Literal('ingress')),
  /** `hostIp` is a loopback address, at which it answers on every machine. Since records version 11. */
  everyMachine: Type.Optional(Type.Literal(true)),
  /** Without `hostIp`, the addresses at which it answers. `both` overrides a default. Since version 15, as is the next. */
  family: Type.Optional(Type.Enum(['ipv4', 'ipv6', 'both'])),
  /** `hostIp` or `family` is the default of its network or engine. */
  inherited: Type.Optional(Type.Literal(true)),
  /** The owner of an adopted stack has asked for `everyMachine`, which is otherwise limited there. Since version 15. */
  explicit: Type.Optional(Type.Literal(true)),
  /** `everyMachine` is a default, and opens it only where its clients are, as in an adopted stack. Since version 15. */
  limited: Type.Optional(Type.Literal(true)),
});
export const VolumeMount = Closed({
  name: Type.String({ pattern: NAME_PATTERN }),
  path: Str(),
  readOnly: Type.Boolean(),
  ...MOUNT_OPTIONS,
});
export const RestartPolicy = Closed({
  /** `always`: after any exit; `on-failure`: after a non-zero exit; `no`: one run, then finished. */
  policy: Type.Union([Type.Literal('always'), Type.Literal('on-failure'), Type.Literal('no')]),
  /** 0 = no limit. */
  maxAttempts: Int(0, 1_000_000),
  backoffMs: Int(10, 3_600_000),
  backoffCapMs: Int(10, 3_600_000),
});
/** The longest stop grace, and the longest of a health check's times: a week. Up to version 14, ten minutes or an hour. */
export const MAX_WAIT_MS = 604_800_000;
/** Up to version 14, 1000. */
export const MAX_HEALTH_RETRIES = 1_000_000;
const healthTiming = {
  intervalMs: Int(50, MAX_WAIT_MS),
  timeoutMs: Int(50, MAX_WAIT_MS),
  retries: Int(1, MAX_HEALTH_RETRIES),
  startPeriodMs: Int(0, MAX_WAIT_MS),
  startIntervalMs: Type.Optional(Int(50, MAX_WAIT_MS)),
};
export type HealthCheck = Static<typeof HealthCheck>;
export const HealthCheck = Closed({
  check: Type.Union([
    Closed({ type: Type.Literal('command'), command: Type.Array(Str(), { minItems: 1, maxItems: 64 }) }),
    Closed({ type: Type.Literal('http'), port: Int(1, 65535), path: Str(1024) }),
    Closed({ type: Type.Literal('tcp'), port: Int(1, 65535) }),
  ]),
  ...healthTiming,
});

/** Words of `backup.what`. `layer`: what a container changed in its own file system. `memory`: what runs in it. */
export const BACKED_UP = ['volumes', 'layer', 'memory'] as const;

/** Words of `backup.history`: where the backups of a task with a replicated volume are stored. */
export const HISTORIES = ['cluster', 'one-machine', 'offsite'] as const;

/** How a slot's data is kept elsewhere: its declared volumes, of a process task the work directory too, and what `what` adds. */
export const BackupPolicy = Closed({
  /** From the end of one backup to the next. */
  everyMs: Int(500, 86_400_000),
  /** Machines besides the one that runs the replica. */
  copies: Int(1, 7),
  /** Less than `copies` asks for. Absent: `cluster`. */
  history: Type.Optional(Type.Union([Type.Literal('one-machine'), Type.Literal('offsite')])),
  /** Backups kept, the newest ones. */
  keep: Int(1, LIMITS.backupsPerSet),
  /** Older backups kept in addition. Absent: none. */
  tiers: Type.Optional(RetentionTiers),
  /** How long to wait for the machine with the newest data after the whole cluster restarted. Absent: the default. */
  powerCutWaitMs: Type.Optional(Int(0, 86_400_000)),
  /** Run in the replica before and after its pause (e.g. to flush a database); a failing `before` fails the backup. Empty: none. */
  before: Type.Array(Str(), { maxItems: 64 }),
  after: Type.Array(Str(), { maxItems: 64 }),
  /** Absent: the volumes. They are always in it. */
  what: Type.Optional(
    Type.Array(Type.Union([Type.Literal('volumes'), Type.Literal('layer'), Type.Literal('memory')]), {
      maxItems: BACKED_UP.length,
    }),
  ),
});
export type BackupPolicy = Static<typeof BackupPolicy>;

export const TaskSpec = Closed({
  name: Type.String({ pattern: NAME_PATTERN }),
  runtime: Type.Union([Type.Literal('docker'), Type.Literal('process')]),
  /** docker: the image reference. process: empty. */
  image: Str(512),
  /** What `image` resolved to. Set by the cluster, never by a task document. */
  imagePins: Type.Optional(ImagePins),
  /** docker: overrides the image's entrypoint when not empty. process: argv[0] and on. */
  command: Type.Array(Str(), { maxItems: 256 }),
  args: Type.Array(Str(), { maxItems: 256 }),
  env: Type.Record(Type.String({ pattern: ENV_NAME_PATTERN }), Str(32768)),
  workdir: Str(),
  user: Str(64),
  /** CPU share in cores, 0 = no limit. A whole number pins that many cores (cpuset). */
  cpus: Type.Number({ minimum: 0, maximum: 4096 }),
  /** The cores to pin it to; `cpus` is their number. Absent: its machine chooses. */
  cpuset: Type.Optional(Cpuset),
  /** Bytes, 0 = no limit. */
  memoryBytes: Int(0, Number.MAX_SAFE_INTEGER),
  /** What placement counts instead of `cpus` and `memoryBytes`. */
  reservations: Type.Optional(
    Closed({ cpus: Type.Number({ minimum: 0, maximum: 4096 }), memoryBytes: Int(0, Number.MAX_SAFE_INTEGER) }),
  ),
  gpus: Int(0, 64),
  /** Takes every GPU of its machine; `gpus` is then 1, the minimum. */
  allGpus: Type.Optional(Type.Literal(true)),
  /** Device classes wanted, e.g. `fpga`, as listed by the machine's facts. */
  devices: Type.Array(Str(128), { maxItems: 32 }),
  ports: Type.Array(PortSpec, { maxItems: MAX_PORTS }),
  /** Absent: the default network. */
  networks: Type.Optional(Type.Array(NetworkAttachment, { minItems: 1, maxItems: MAX_NETWORKS })),
  /** Floating LAN address. */
  address: Type.Optional(Ipv4),
  volumes: Type.Array(VolumeMount, { maxItems: LIMITS.volumesPerTask }),
  /** The task whose machine and volumes it shares. */
  group: Type.Optional(Type.String({ pattern: NAME_PATTERN })),
  /** The task whose machine it follows, with its own data. Since records version 11. */
  runsWith: Type.Optional(Type.String({ pattern: NAME_PATTERN })),
  replicas: Int(0, 500),
  restart: RestartPolicy,
  /** Absent: the default policy. */
  update: Type.Optional(UpdatePolicy),
  /** Remove the task once all replicas have exited, or when it is stopped. Its data stays. */
  autoRemove: Type.Optional(Type.Literal(true)),
  stopSignal: Type.String({ pattern: '^SIG[A-Z0-9+-]{2,12}$' }),
  /** The user asked for SIGTERM. Absent: SIGTERM is only the default, and the image's STOPSIGNAL wins. */
  stopSignalExplicit: Type.Optional(Type.Literal(true)),
  stopGraceMs: Int(0, MAX_WAIT_MS),
  /** Absent: the image's HEALTHCHECK, if it has one. */
  healthCheck: Type.Optional(HealthCheck),
  /** Turns the image's HEALTHCHECK off, or overrides its timing. */
  imageHealthCheck: Type.Optional(Type.Union([Type.Literal('off'), Type.Partial(Type.Object(healthTiming), CLOSED)])),
  /** Absent: `keep` for a Compose service, and `stop` for any other task. Since version 15. */
  onUnhealthy: Type.Optional(Type.Enum(['stop', 'keep'])),
  /** `stop` = exclusive (at most one replica anywhere); `keep` = available (any side revives it). */
  onPartition: Type.Union([Type.Literal('stop'), Type.Literal('keep')]),
  /** Absent: its data is not backed up and does not follow it. */
  backup: Type.Optional(BackupPolicy),
  /** Its volumes are replicated synchronously. Needs `backup` and `onPartition: stop`. Since version 9. */
  replication: Type.Optional(ReplicationPolicy),
  /** Its owner chose `replication: none`, and so a failover from a backup. Since version 15. */
  noReplication: Type.Optional(Type.Literal(true)),
  /** Its owner wants no backups, even if its image declares volumes. Since version 15. */
  noBackup: Type.Optional(Type.Literal(true)),
  /** `reschedule`: run elsewhere; `wait`: stay down until the machine is back. */
  onNodeLoss: Type.Union([Type.Literal('reschedule'), Type.Literal('wait')]),
  /** Docker's form, all must hold: `node.labels.x==y`, `node.name!=n`, `node.id==..`, `node.platform.arch==..`. */
  constraints: Type.Array(Str(256), { maxItems: 32 }),
  /** Higher first when not all fit. */
  priority: Int(-1000, 1000),
  /** Tasks that belong together, by the name of the group. Absent: of none. */
  job: Type.Optional(Type.String({ pattern: NAME_PATTERN })),
  ...STACK_SPEC_FIELDS,
  ...ONE_OFF_SPEC_FIELDS,
  ...TEST_STACK_SPEC_FIELDS,
  ...CONTAINER_SPEC_FIELDS,
  /** Where the container gets the view of the engine's socket. `false`: it needs the real socket. Since version 9. */
  socketView: Type.Optional(Type.Union([Type.Literal(false), MountPaths])),
  ...SECRET_SPEC_FIELDS,
  ...DOMAIN_SPEC_FIELDS,
  ...SITE_FIELDS,
  /** Free words of the user, shown and filterable. */
  labels: Type.Record(Type.String({ maxLength: 128 }), Str(1024)),
});
export type TaskSpec = Static<typeof TaskSpec>;

/** What its container changed in its own file system is part of its data. */
export const keepsLayer = (spec: TaskSpec): boolean => spec.backup?.what?.includes('layer') === true;

/** Its replicated volume is backed up only by off-site runs and exports. The cluster takes a backup only to replace its data. */
export const isOffsiteOnly = (spec: TaskSpec | undefined): boolean => spec?.backup?.history === 'offsite';

/** Exclusive: at most one replica at any time, lease-fenced. */
export const isExclusive = (spec: TaskSpec): boolean => spec.onPartition === 'stop';
