import { type Static, Type } from 'typebox';
import { CLOSED, Closed } from './closed.ts';
import { Duration, OneOf, Size, Text, Whole, Words } from './document-fields.ts';
import { LIMITS } from './limits.ts';
import {
  BACKED_UP,
  ENV_NAME_PATTERN,
  MAX_HEALTH_RETRIES,
  MAX_WAIT_MS,
  MOUNT_OPTIONS,
  NAME_PATTERN,
  MAX_PORTS,
} from './task-spec.ts';
import { STACK_DOCUMENT_FIELDS } from './task-stack.ts';
import { DOMAIN_DOCUMENT_FIELDS } from './task-domains.ts';
import { NETWORK_DOCUMENT_FIELDS } from './task-network.ts';
import { CONTAINER_DOCUMENT_FIELDS } from './task-container.ts';
import { SECRET_DOCUMENT_FIELDS } from './task-secrets.ts';
import { MAX_COPIES, MAX_VOLUME_BYTES, MIN_VOLUME_BYTES } from './task-replication.ts';
import { MAX_UPDATE_MS } from './update-policy.ts';
import { SOCKET_VIEW_DOCUMENT_FIELDS } from './task-socket-view.ts';

// The task document as people write it. One schema: the types, the checks (schema-check.ts) and the documentation.

const Update = Type.Partial(
  Type.Object({
    parallelism: Whole(0, LIMITS.replicasPerTask, 'Replicas replaced at a time; 1 by default, 0 for all.'),
    failureAction: OneOf(
      ['rollback', 'pause', 'continue'],
      'What a failed update does; rollback by default, which pauses if the new version could reach data.',
    ),
    delay: Duration(0, MAX_UPDATE_MS, 'Pause between batches; 0s by default.'),
    monitor: Duration(0, MAX_UPDATE_MS, 'How long a new replica must stay healthy; 5s by default.'),
    drain: Duration(0, MAX_UPDATE_MS, 'Time without new connections before a replica is stopped; 2s by default.'),
    timeout: Duration(1000, MAX_UPDATE_MS, 'Time for a new replica to become healthy; 5m by default.'),
  }),
  { ...CLOSED, description: 'How a change of this task is rolled out.' },
);

const Port = Type.Union(
  [
    Type.String({ maxLength: 80 }),
    Type.Integer({ minimum: 1, maximum: 65535 }),
    Closed(
      {
        container: Whole(1, 65535, 'Port the task listens on.'),
        host: Type.Optional(Whole(0, 65535, 'Port of the machine; 0 or left out means a free one.')),
        hostIp: Type.Optional(
          Text('Address of the machine to publish on; by default as under Docker.', { maxLength: 45 }),
        ),
        mode: Type.Optional(
          OneOf(['host', 'ingress'], 'ingress: answers on every machine of its site; host by default.'),
        ),
        protocol: Type.Optional(OneOf(['tcp', 'udp'], 'tcp by default.')),
        everyMachine: Type.Optional(
          Type.Boolean({ description: 'With a loopback hostIp: answers at that address on every machine.' }),
        ),
        explicit: Type.Optional(
          Type.Boolean({ description: "An adopted stack's file asks for everyMachine. Set by compose up." }),
        ),
        limited: Type.Optional(
          Type.Boolean({
            description: "everyMachine holds only for the stack's first machine and the task's own. Set by compose up.",
          }),
        ),
        family: Type.Optional(
          OneOf(['ipv4', 'ipv6', 'both'], 'Without hostIp: answers at all addresses of this kind.'),
        ),
        inherited: Type.Optional(
          Type.Boolean({
            description: 'Its address is the default of its network or engine. Set by the peer and by compose up.',
          }),
        ),
      },
      { aliases: { target: 'container', published: 'host', host_ip: 'hostIp' } },
    ),
  ],
  { expected: "a port such as 80, '8080:80' or '8080:80/udp', or {container, host, protocol}" },
);

const Volume = Type.Union(
  [
    Type.String({ maxLength: 4200 }),
    Closed(
      {
        name: Type.String({ maxLength: 4096, description: 'Name of the volume.', expected: 'the name of a volume' }),
        path: Text('Where the task sees it.', { expected: 'an absolute path inside the container' }),
        readOnly: Type.Optional(Type.Boolean({ description: 'false by default.' })),
        ...MOUNT_OPTIONS,
      },
      { aliases: { source: 'name', target: 'path', read_only: 'readOnly' } },
    ),
  ],
  { expected: "a volume such as 'data:/var/lib/data' or 'data:/data:ro', or {name, path, readOnly}" },
);

const Restart = Type.Union(
  [
    Type.String({ maxLength: 32 }),
    Type.Literal(false),
    Closed(
      {
        policy: Type.Optional(
          Type.Union([OneOf(['always', 'unless-stopped', 'on-failure', 'no'], ''), Type.Literal(false)], {
            description: 'always (default): after every exit; on-failure: after a non-zero exit; no: one run.',
            expected: 'one of always, on-failure, no',
          }),
        ),
        maxAttempts: Type.Optional(
          Whole(0, 1_000_000, 'Restarts before the task counts as failed; 0 (default): no limit.'),
        ),
        backoff: Type.Optional(
          Duration(10, 3_600_000, 'Wait before the first restart, doubled each time; 100ms by default.'),
        ),
        backoffCap: Type.Optional(Duration(10, 3_600_000, 'Longest wait between restarts; 30s by default.')),
      },
      { aliases: { condition: 'policy', delay: 'backoff', max_attempts: 'maxAttempts', cap: 'backoffCap' } },
    ),
  ],
  {
    description: 'What happens when the task ends by itself.',
    expected: 'always, on-failure, on-failure:N, no, or {policy, maxAttempts, backoff, backoffCap}',
  },
);

const HealthCheckDoc = Closed(
  {
    disable: Type.Optional(Type.Boolean({ description: "Turns the image's HEALTHCHECK off." })),
    command: Type.Optional(
      Words('Shell text, or a list that may start with CMD or CMD-SHELL; exit code 0 is healthy.'),
    ),
    http: Type.Optional(
      Type.Union(
        [
          Type.String({ maxLength: 1100 }),
          Type.Integer({ minimum: 1, maximum: 65535 }),
          Closed({
            port: Whole(1, 65535, 'Port of the task.'),
            path: Type.Optional(Type.String({ maxLength: 1024, description: '/ by default.' })),
          }),
        ],
        {
          description: 'Healthy when GET answers 200 to 399.',
          expected: "a port and path such as '80/health', or {port, path}",
        },
      ),
    ),
    tcp: Type.Optional(
      Type.Union(
        [Type.Integer({ minimum: 1, maximum: 65535 }), Closed({ port: Whole(1, 65535, 'Port of the task.') })],
        { description: 'Healthy when the port takes a connection.', expected: 'a port from 1 to 65535' },
      ),
    ),
    interval: Type.Optional(Duration(50, MAX_WAIT_MS, 'Between two checks; 10s by default.')),
    timeout: Type.Optional(Duration(50, MAX_WAIT_MS, 'A check that takes longer has failed; 3s by default.')),
    retries: Type.Optional(
      Whole(1, MAX_HEALTH_RETRIES, 'Failures in a row that make the task unhealthy; 3 by default.'),
    ),
    startInterval: Type.Optional(
      Duration(50, MAX_WAIT_MS, 'Between checks until the first one passes. Only one failure per interval counts.'),
    ),
    startPeriod: Type.Optional(
      Duration(0, MAX_WAIT_MS, 'Failures do not count for this long after the start; 0 by default.'),
    ),
  },
  {
    description: "One of command, http and tcp, and its timing. Timing alone adjusts the image's HEALTHCHECK.",
    aliases: { test: 'command', start_period: 'startPeriod', cmd: 'command' },
  },
);

const Part = OneOf(BACKED_UP, '');
const Tier = (periods: string) =>
  Type.Optional(Whole(0, LIMITS.backupsPerSet, `For how many ${periods} one backup each is kept; 0 by default.`));
const KeepDoc = Type.Union(
  [
    Whole(1, LIMITS.backupsPerSet, ''),
    Type.Literal('tiered'),
    Closed({
      last: Type.Optional(Whole(1, LIMITS.backupsPerSet, 'How many of the newest are kept; 5 by default.')),
      minutely: Tier('minutes'),
      hourly: Tier('hours'),
      daily: Tier('days'),
      weekly: Tier('weeks'),
    }),
  ],
  {
    description:
      'Which automatic backups are kept. A number: only the newest ones. tiered (the default): last 5, minutely 10, hourly 24, daily 7, weekly 4.',
    expected: `a whole number from 1 to ${LIMITS.backupsPerSet}, tiered, or {last, minutely, hourly, daily, weekly}`,
  },
);
const BackupDoc = Type.Union(
  [
    Type.Literal('off'),
    Type.Literal(false),
    Duration(500, 86_400_000, ''),
    Closed(
      {
        every: Type.Optional(Duration(500, 86_400_000, 'From one backup to the next; 10s by default.')),
        copies: Type.Optional(Whole(1, 7, 'Machines that hold it besides the one it runs on; 2 by default.')),
        history: Type.Optional(
          Type.Union([Type.Literal('cluster'), Type.Literal('one-machine'), Type.Literal('offsite')], {
            description:
              'Where the backups of a replicated volume are stored: cluster (the default), one-machine, or offsite, which takes no space in the cluster.',
            expected: 'cluster, one-machine or offsite',
          }),
        ),
        keep: Type.Optional(KeepDoc),
        powerCutWait: Type.Optional(
          Duration(
            0,
            86_400_000,
            'How long to wait for the machine with the newest data after a site-wide power cut; 2m by default.',
          ),
        ),
        before: Type.Optional(
          Words('Run inside the replica before each backup, to flush a database, say; it must exit with 0.'),
        ),
        after: Type.Optional(Words('Run inside the replica after each backup.')),
        what: Type.Optional(
          Type.Union([Part, Type.Array(Part, { minItems: 1, maxItems: BACKED_UP.length })], {
            description:
              'volumes (the default), layer: also what a container changed in its own file system, or memory: also its memory (CRIU). From its next start on.',
            expected: `one or more of ${BACKED_UP.join(', ')}`,
          }),
        ),
      },
      { aliases: { interval: 'every', replicas: 'copies', retain: 'keep', pre: 'before', post: 'after' } },
    ),
  ],
  {
    description:
      'Backups to other machines, restored at a failover: volumes, the work directory of a process, and optionally the writable layer. On by default with volumes.',
    expected: 'off, an interval from 500ms to 1d such as 10s, or {every, copies, history, keep, before, after, what}',
  },
);

const ReplicationDoc = Type.Union(
  [
    Type.Literal('sync'),
    Type.Literal('none'),
    Type.Partial(
      Type.Object({
        mode: OneOf(['sync', 'none'], 'sync by default.'),
        copies: Whole(2, MAX_COPIES, 'Machines that hold the volumes, including the one it runs on; 2 by default.'),
        minCopies: Whole(1, MAX_COPIES, 'With fewer copies in sync, writes wait; 1 by default.'),
        size: Size(MIN_VOLUME_BYTES, MAX_VOLUME_BYTES, 'Limit for all volumes of a replica together; none by default.'),
      }),
      { ...CLOSED, aliases: { replicas: 'copies', min_copies: 'minCopies', sizeBytes: 'size, such as 20g' } },
    ),
  ],
  {
    description:
      'sync (default with volumes): a write is on other machines before fsync returns. Turns backups on, every 1m by default. none: a failover goes on from the last backup, without later writes.',
    expected: 'sync, none, or {mode, copies, minCopies, size}',
  },
);

const Name = Type.String({
  pattern: NAME_PATTERN,
  description: 'Unique among the live tasks of the cluster.',
  expected: 'a name of 1 to 63 letters, digits, _ . and -, the first a letter or digit',
});

const Strings = (max: number, maxLength: number, description: string) =>
  Type.Array(Type.String({ maxLength }), { maxItems: max, description });
const Scalar = Type.Union([Type.String({ maxLength: 32768 }), Type.Number(), Type.Boolean()], {
  expected: 'text, a number or true or false',
});

export const TaskDocument = Closed(
  {
    name: Name,
    runtime: Type.Optional(OneOf(['docker', 'process'], 'docker when an image is given, else process.')),
    image: Type.Optional(
      Type.String({
        minLength: 1,
        maxLength: 512,
        description: 'docker: the image to run.',
        expected: 'an image such as nginx:1.27',
      }),
    ),
    command: Type.Optional(
      Words("docker: replaces the image's entrypoint. process: the program and its first arguments."),
    ),
    args: Type.Optional(Words('Arguments after the command.')),
    env: Type.Optional(
      Type.Union(
        [
          Type.Record(Type.String({ pattern: ENV_NAME_PATTERN }), Scalar, {
            names: 'a name of 1 to 128 characters without spaces or =',
          }),
          Strings(1000, 33_000, ''),
        ],
        {
          description: 'Environment: a map, or a list of NAME=VALUE.',
          expected: 'a map of names to values, or a list of NAME=VALUE',
        },
      ),
    ),
    workdir: Type.Optional(Text('Working directory; the image decides by default.')),
    user: Type.Optional(
      Type.Union([Type.String({ maxLength: 64 }), Type.Integer({ minimum: 0, maximum: 4_294_967_295 })], {
        description: 'User, or user:group, by name or number.',
        expected: 'a user name or number',
      }),
    ),
    cpus: Type.Optional(
      Type.Union(
        [
          Type.Number({ minimum: 0, maximum: 4096 }),
          Type.String({ pattern: '^(\\d{1,4}(\\.\\d{0,6})?|\\.\\d{1,6})$' }),
        ],
        {
          description: 'Cores; a whole number pins that many (cpuset); 0 or left out: no limit.',
          expected: 'a number of cores from 0 to 4096',
        },
      ),
    ),
    cpuset: Type.Optional(Text('Cores to pin it to, such as 0-2,5. A machine that lacks them chooses as many others.')),
    memory: Type.Optional(Size(0, Number.MAX_SAFE_INTEGER, 'Memory limit; 0 or omitted: none.')),
    reservations: Type.Optional(
      Closed(
        {
          cpus: Type.Optional(Type.Number({ minimum: 0, maximum: 4096, description: 'Cores; 0 by default.' })),
          memory: Type.Optional(Size(0, Number.MAX_SAFE_INTEGER, '0 by default.')),
        },
        {
          description: 'What placement reserves. With it, cpus and memory are only limits, and cpus pins no cores.',
        },
      ),
    ),
    gpus: Type.Optional(
      Type.Union([Whole(0, 64, ''), Type.Literal('all')], {
        description: 'Number of GPUs, or all of those in its machine.',
        expected: 'a whole number from 0 to 64, or all',
      }),
    ),
    devices: Type.Optional(Strings(32, 128, 'Devices it needs: a class such as serial, or /dev/NAME[:PATH][:rwm].')),
    nodeLabels: Type.Optional(
      Type.Record(Type.String({ pattern: '^[A-Za-z0-9][A-Za-z0-9_./-]{0,62}$' }), Scalar, {
        names: 'a label of letters, digits and _ . / -',
        description:
          'Labels the machine must have, with these values; the same as constraints node.labels.NAME==VALUE.',
      }),
    ),
    constraints: Type.Optional(
      Strings(
        32,
        256,
        "Placement constraints, in Docker's form: node.labels.x==y, node.name!=n, node.platform.arch==arm64. All must hold.",
      ),
    ),
    ...NETWORK_DOCUMENT_FIELDS,
    ...DOMAIN_DOCUMENT_FIELDS,
    ports: Type.Optional(Type.Array(Port, { maxItems: MAX_PORTS, description: 'Ports to publish.' })),
    volumes: Type.Optional(
      Type.Array(Volume, {
        maxItems: LIMITS.volumesPerTask,
        description: 'Named volumes. They move with the task; for paths of the machine, see binds.',
      }),
    ),
    group: Type.Optional(Type.String({ ...Name, description: 'The task whose machine and volumes it shares.' })),
    runsWith: Type.Optional(
      Type.String({ ...Name, description: 'The task whose machine it follows. It keeps its own volumes.' }),
    ),
    replicas: Type.Optional(Whole(0, 500, 'Number of replicas; 1 by default.')),
    restart: Type.Optional(Restart),
    autoRemove: Type.Optional(
      Type.Boolean({
        description: 'Remove the task when it exits or is stopped; implies restart: no. Its data stays.',
      }),
    ),
    stopSignal: Type.Optional(
      Type.Union([Type.String({ maxLength: 16 })], {
        description: "Signal that asks the task to end; by default the image's STOPSIGNAL, or SIGTERM.",
        expected: 'a signal such as SIGTERM',
      }),
    ),
    stopGrace: Type.Optional(
      Duration(0, MAX_WAIT_MS, 'Time to end after the signal, before it is killed; 10s by default.'),
    ),
    healthCheck: Type.Optional(HealthCheckDoc),
    onUnhealthy: Type.Optional(
      OneOf(
        ['stop', 'keep'],
        'stop (default): stop an unhealthy replica, and apply its restart policy. keep (default in Compose): only report it.',
      ),
    ),
    backup: Type.Optional(BackupDoc),
    replication: Type.Optional(ReplicationDoc),
    onPartition: Type.Optional(
      OneOf(
        ['stop', 'keep'],
        'stop (default with volumes, backup or replication, and for one replica without a port or domain): a replica never runs twice. keep: it may run on both sides of a partition.',
      ),
    ),
    onNodeLoss: Type.Optional(
      OneOf(
        ['reschedule', 'wait'],
        'reschedule (default): run elsewhere when its machine dies. wait: stay down until it is back.',
      ),
    ),
    priority: Type.Optional(Whole(-1000, 1000, 'Higher first when not all fit, evicting lower ones; 0 by default.')),
    job: Type.Optional(
      Type.String({
        pattern: NAME_PATTERN,
        description: 'Name of a group of tasks that belong together: they can be listed and moved as one.',
        expected: 'a name of 1 to 63 letters, digits, _ . and -, the first a letter or digit',
      }),
    ),
    ...STACK_DOCUMENT_FIELDS,
    update: Type.Optional(Update),
    ...CONTAINER_DOCUMENT_FIELDS,
    ...SOCKET_VIEW_DOCUMENT_FIELDS,
    ...SECRET_DOCUMENT_FIELDS,
    labels: Type.Optional(
      Type.Record(Type.String({ pattern: '^.{1,128}$' }), Scalar, {
        names: 'a label of 1 to 128 characters',
        description: 'Your own metadata, shown in listings and usable in filters.',
      }),
    ),
  },
  {
    description: 'A task: what to run, with what, and what to do when things break.',
    aliases: {
      environment: 'env',
      container_name: 'name',
      working_dir: 'workdir',
      workingDir: 'workdir',
      mem_limit: 'memory',
      mem: 'memory',
      memoryBytes: 'memory, such as 64m',
      entrypoint: 'command',
      restart_policy: 'restart',
      stop_grace_period: 'stopGrace',
      stopGraceMs: 'stopGrace, such as 10s',
      grace: 'stopGrace',
      stop_signal: 'stopSignal',
      scale: 'replicas',
      healthcheck: 'healthCheck',
      backups: 'backup',
      group: 'job',
      placement: 'constraints, a list at the top',
    },
  },
);
export type TaskDocument = Static<typeof TaskDocument>;
