import { type Static, type TObject, type TSchema, type TUnsafe, Type } from 'typebox';
import { Closed } from './closed.ts';
import { DURATION_PATTERN, SIZE_PATTERN } from './human-units.ts';
import type { Brand, DurationMs } from './ids.ts';
import { GRANT_FORMS, GRANT_PATTERN, HOST_ACCESS_LIMITS } from './host-access.ts';
import { ADDRESS_FORMS } from './peer-address.ts';

// The peer's config as people write it: one schema for the types, the checks, the defaults and `config show`. Durations and
// sizes carry units. What a duration `x` is written as is read as `xMs`, a size `x` as `xBytes`.

type DurationText = Brand<string, 'duration'>;
type SizeText = Brand<string | number, 'bytes'>;
type TDuration = TUnsafe<DurationText>;
type TSize = TUnsafe<SizeText>;

/** The config as the program reads it. */
export type Resolved<T extends TSchema> =
  T extends TObject<infer P>
    ? {
        readonly [K in keyof P as P[K] extends TDuration
          ? `${K & string}Ms`
          : P[K] extends TSize
            ? `${K & string}Bytes`
            : K]: P[K] extends TDuration
          ? DurationMs
          : P[K] extends TSize
            ? number
            : P[K] extends TObject
              ? Resolved<P[K]>
              : Static<P[K]>;
      }
    : never;

const duration = (value: string, minimum: number, maximum: number, description: string): TDuration =>
  Type.Unsafe<DurationText>({
    type: ['string', 'integer'],
    pattern: DURATION_PATTERN,
    unit: 'duration',
    minimum,
    maximum,
    default: value,
    description,
  } as TSchema);
const size = (value: string, description: string): TSize =>
  Type.Unsafe<SizeText>({
    type: ['string', 'integer'],
    pattern: SIZE_PATTERN,
    unit: 'bytes',
    minimum: 0,
    maximum: Number.MAX_SAFE_INTEGER,
    default: value,
    description,
  } as TSchema);
const whole = (value: number, minimum: number, maximum: number, description: string) =>
  Type.Integer({ default: value, minimum, maximum, description });
const number = (value: number, minimum: number, maximum: number, description: string) =>
  Type.Number({ default: value, minimum, maximum, description });
const text = (value: string, description: string, options: Readonly<Record<string, unknown>> = {}) =>
  Type.String({ default: value, maxLength: 4096, description, ...options });
const list = (pattern: string, expected: string, description: string) =>
  Type.Array(Type.String({ pattern, maxLength: 320, expected }), { default: [], maxItems: 16, description });
const endpoints = (description: string) =>
  list('^[0-9a-fA-F.:\\[\\]]+$', 'an address such as 192.168.1.10 or 127.0.0.1:7453', description);
const peerAddresses = (description: string) =>
  Type.Array(Type.String({ maxLength: 512, expected: ADDRESS_FORMS }), {
    default: [],
    maxItems: 32,
    description,
    expected: 'a list of addresses',
  });
const flag = (value: boolean, description: string) => Type.Boolean({ default: value, description });
const oneOf = <const T extends readonly string[]>(values: T, value: T[number], description: string) =>
  Type.Unsafe<T[number]>({
    anyOf: values.map((v) => ({ const: v, type: 'string' })),
    default: value,
    description,
    expected: `one of ${values.join(', ')}`,
  } as TSchema);
const section = <P extends Record<string, TSchema>>(description: string, properties: P) =>
  Closed(properties, { description });

const HOUR = 3_600_000;

export const PeerConfigSchema = section('One peer of task-org.', {
  dataDir: text('', 'Where this peer keeps its identity, log and state. One process at a time. Empty: ~/.task-org.'),
  name: text(
    '',
    "Human name of this peer, unique in the cluster (-2, -3 ... is added where it is taken). Empty: the host's name.",
    {
      pattern: '^([a-zA-Z0-9][a-zA-Z0-9_.-]{0,62})?$',
      expected: 'a name of 1 to 63 letters, digits, _ . and -',
    },
  ),
  listen: Type.Array(
    Type.String({ pattern: '^/[a-z0-9]+/\\S+$', maxLength: 512, expected: 'an address such as /ip4/0.0.0.0/tcp/7420' }),
    {
      default: ['/ip4/0.0.0.0/tcp/7420', '/ip6/::/tcp/7420'],
      minItems: 1,
      maxItems: 32,
      description:
        'Addresses to listen on, as multiaddrs; port 0 means a free one. Data, images and replicated volumes travel faster where the next port is open, too.',
      expected: 'a list of addresses such as /ip4/0.0.0.0/tcp/7420',
    },
  ),
  announce: peerAddresses(
    'Where others reach this peer, if not at an address that it listens on (NAT, a forwarded port): HOST[:PORT] or a multiaddr. The port defaults to that of listen.',
  ),
  join: text('', 'Join token. Used if this peer is new, or alone and empty. Empty: found a cluster.', {
    maxLength: 16_384,
  }),
  joinAddress: peerAddresses(
    "Where to reach a member when joining, tried before the token's addresses: HOST[:PORT] or a multiaddr. The port defaults to 7420.",
  ),
  clusterKeyFile: text('', 'File with a shared key. Machines on one LAN with the same key form one cluster.'),
  runtime: oneOf(
    ['auto', 'docker', 'process', 'both', 'none'],
    'auto',
    'What runs tasks here. auto: docker where an engine answers, and processes; none: this peer only votes and serves.',
  ),
  labels: Type.Record(
    Type.String({ pattern: '^[A-Za-z0-9][A-Za-z0-9_./-]{0,62}$' }),
    Type.String({ maxLength: 1024 }),
    {
      default: {},
      maxProperties: 256,
      names: 'a label of letters, digits and _ . / -',
      description: 'Labels of this machine for constraints such as node.labels.zone==eu; zone also spreads the voters.',
    },
  ),
  allow: Type.Array(
    Type.String({
      pattern: GRANT_PATTERN,
      maxLength: HOST_ACCESS_LIMITS.pathLength,
      expected: `one of ${GRANT_FORMS} (a path is absolute, without ~ or ..)`,
    }),
    {
      default: [],
      maxItems: HOST_ACCESS_LIMITS.grants,
      description: `What containers may use of this machine: ${GRANT_FORMS}.`,
      expected: 'a list such as [host-network, /srv/media]',
    },
  ),
  allowFromCluster: flag(
    true,
    'false: task-org allow applies to this machine only if it is run here, through the API socket and without --all.',
  ),
  priority: whole(
    0,
    -1000,
    1000,
    'Bully rank: the highest-ranked healthy, caught-up voter that all members reach becomes the master. Equal priorities rank by cores times memory, and among equals the master stays.',
  ),
  witness: flag(false, 'Votes, runs nothing. Makes two machines as good as three.'),
  mdns: flag(true, 'Find members and new machines on the LAN.'),
  remoteUpgrade: flag(true, 'false: task-org cluster upgrade RELEASE, reboot and shutdown skip this machine.'),
  logLevel: oneOf(['error', 'warn', 'info', 'debug'], 'info', 'Least severe lines logged.'),
  data: section('Backups kept on this machine, its own tasks and those of others.', {
    quota: size('0', 'Disk quota for backups. 0: half of the disk.'),
    keepFree: size('0', 'Disk space to keep free; backups that would use it are refused. 0: 5 %, at most 8 GiB.'),
    standby: size(
      '1TiB',
      'Largest data set of a remote task that is kept restored here for a fast failover, if the disk has room to spare. 0: none.',
    ),
  }),
  images: section('Images of containers. They travel between the machines of the cluster.', {
    registry: oneOf(
      ['never', 'fallback'],
      'fallback',
      'fallback: an image that no machine has is pulled from its registry, with the credentials of docker login. never: no registry is contacted.',
    ),
    keepUnused: duration(
      '7d',
      1000,
      3650 * 24 * HOUR,
      'An image that the peer fetched is removed once nothing has used it for this long, or sooner if the disk is short.',
    ),
  }),
  network: section(
    'The service network. Domain, range, transport and port are initial values for the whole cluster; change them with task-org network configure.',
    {
      enabled: flag(
        true,
        'false: leave the routes and firewall of this machine alone, as a peer that listens only on loopback does.',
      ),
      interface: text(
        '',
        'Interface that carries container traffic to other machines. Empty: the one that carries the connection to each.',
        { maxLength: 15 },
      ),
      domain: text('', 'DNS domain of the cluster. Empty: taskorg.internal.', {
        maxLength: 120,
        pattern: '^([a-z0-9-]{1,63}(\\.[a-z0-9-]{1,63})*)?$',
        expected: 'a lower-case name such as lab.internal',
      }),
      range: text('', 'Private addresses for containers and tasks. Empty: a free /14.', {
        pattern: '^(\\d{1,3}(\\.\\d{1,3}){3}/(1\\d|2[0-2]))?$',
        expected: 'a range from /10 to /22 such as 10.200.0.0/14',
      }),
      transport: oneOf(
        ['auto', 'wireguard', 'vxlan', 'routes'],
        'auto',
        'Only wireguard encrypts. auto: wireguard, and a machine that lacks it stays out of the tunnel.',
      ),
      port: whole(
        0,
        0,
        65535,
        'UDP port of the tunnel. 0: 7500, shifted as far as the TCP port is from 7420, or the next free one up to 7899.',
      ),
    },
  ),
  api: section('The API and the web page over TCP. Calls need a token.', {
    enabled: flag(true, 'false: only the Unix socket.'),
    port: whole(
      0,
      0,
      65_535,
      'HTTP port on 127.0.0.1. 0: the last one used, at first 7480; a free one if that is taken or the peer listens only on loopback.',
    ),
    listen: list(
      '^[0-9a-fA-F.:\\[\\]]+$',
      'an address such as 0.0.0.0:7443',
      'HTTPS addresses, as IP or IP:PORT (default port 7443).',
    ),
    hosts: list(
      '^[\\w-]+(\\.[\\w-]+)*$',
      'a name such as node1.example.org',
      'Further names of this machine, for its certificate and the Host check.',
    ),
    certFile: text('', "Your own certificate chain, in PEM. Empty: one from the cluster's CA."),
    keyFile: text('', 'The private key of certFile, in PEM.'),
  }),
  telemetry: section('History of the resource usage of this machine and its replicas.', {
    enabled: flag(true, 'false: record nothing, and keep no copies for other machines.'),
    interval: duration('5s', 200, 60_000, 'Time between samples.'),
  }),
  dns: section("This peer's DNS server.", {
    port: whole(
      0,
      0,
      65_535,
      'Port on 127.0.0.1. 0: 7453 if the peer listens on its default address, else a free port on first use.',
    ),
    listen: endpoints('LAN addresses of this machine to answer on, as IP or IP:PORT.'),
    forward: flag(true, 'Forward other names to the upstream resolvers, for containers and loopback clients only.'),
    upstreams: endpoints('Upstream resolvers, as IP or IP:PORT. Empty: those of /etc/resolv.conf.'),
    clusters: list(
      '^[\\w-]+(\\.[\\w-]+)*\\.?=[^=]+$',
      'a domain and a server such as lab.internal=127.0.0.1:7454',
      'DNS servers of other clusters, as DOMAIN=IP:PORT.',
    ),
  }),
  code: section('Programs submitted with task-org code run.', {
    slots: whole(0, 0, 256, 'Programs that run here at once. 0: half of the cores.'),
    memory: size('0', 'Sum of their memory limits. 0: half of the memory.'),
    allowUnsandboxed: flag(
      false,
      'Run programs even if bubblewrap is missing, with access to the files and network of this machine.',
    ),
  }),
  checks: section("The peer's checks of its machine.", {
    disabled: list(
      '^[a-z]+(-[a-z]+)*$',
      'the kind of a check, such as docker-firewall, or all',
      'Kinds of checks that do not run here, or all. What they would find is neither repaired nor reported.',
    ),
  }),
  reserved: section('Kept free of tasks for the machine itself.', {
    cpus: number(0, 0, 4096, 'Cores.'),
    memory: size('0', 'Memory.'),
  }),
  membership: section(
    'Failure detection (SWIM with Lifeguard). Shorter times detect sooner and raise more false alarms.',
    {
      probeInterval: duration('400ms', 10, HOUR, 'Usual time between two probes of one member.'),
      ackTimeout: duration(
        '250ms',
        10,
        HOUR,
        'Probe timeout, after which other peers are asked and the supervisor is probed.',
      ),
      bootProbeTimeout: duration('40ms', 5, HOUR, 'Timeout of each supervisor probe.'),
      bootProbeAttempts: whole(3, 1, 20, 'Attempts to reach a supervisor.'),
      indirectProbes: whole(3, 0, 50, 'Others asked to probe a silent member.'),
      suspicionMin: duration('60ms', 0, HOUR, 'Time from suspect to dead when all monitors agree.'),
      suspicionMax: duration('1s', 10, HOUR, 'Time from suspect to dead when only one monitor suspects.'),
      agentDown: duration(
        '5s',
        0,
        HOUR,
        'Delay before a failover when the agent is silent but its supervisor answers.',
      ),
      fullMeshPeers: whole(20, 2, 1000, 'Up to this many peers everybody probes everybody.'),
      monitors: whole(4, 1, 100, 'Beyond that, peers that probe each member.'),
      maxLocalHealth: whole(8, 0, 100, 'Most that a slow peer stretches its own deadlines by, as a factor less one.'),
      lateTick: duration(
        '100ms',
        1,
        HOUR,
        'A timer this late counts as a local stall, and no peer is suspected in that round.',
      ),
    },
  ),
  consensus: section('The replicated log and the election of the master (Raft).', {
    electionTimeoutMin: duration(
      '1200ms',
      20,
      HOUR,
      'Election timeout, drawn between min and max. At least three heartbeats, and well over a round trip with a disk flush.',
    ),
    electionTimeoutMax: duration('2s', 20, HOUR, 'See electionTimeoutMin; at least as long.'),
    heartbeat: duration('350ms', 5, HOUR, 'Between two heartbeats of the master.'),
    maxAppendEntries: whole(512, 1, 512, 'Entries in one message to a follower.'),
    maxAppendBytes: whole(786_432, 65_536, 786_432, 'Bytes of commands in one message to a follower.'),
    maxInFlight: whole(32, 1, 1024, 'Messages to one follower not yet answered.'),
    maxProposals: whole(4096, 1, 4096, 'Changes waiting for commit; more are refused as busy.'),
    logRetained: whole(
      8192,
      64,
      1_000_000,
      'Applied entries kept for peers that lag; beyond them a peer fetches the whole state.',
    ),
    directLearners: whole(2, 0, 100, 'Peers without a vote that the master sends entries to itself.'),
    transferTimeout: duration('1s', 50, HOUR, 'Timeout of a leadership transfer.'),
  }),
  lease: section(
    "Leases of exclusive tasks. The first machine's `lease` and `clockRateError` apply to the whole cluster.",
    {
      lease: duration(
        '4s',
        500,
        HOUR,
        'L: how long a replica may run after its last acknowledged renewal was sent; also the wait before it runs elsewhere.',
      ),
      renewEvery: duration('400ms', 20, HOUR, 'Between two renewals. Several must fit into a lease.'),
      clockRateError: number(0.01, 0, 0.2, 'r: maximum clock rate error, as a fraction.'),
      stopAllowance: duration(
        '1s',
        10,
        HOUR,
        'S: time allowed for fencing a replica; fencing starts this long before the lease expires.',
      ),
    },
  ),
});
export type PeerSettings = Resolved<typeof PeerConfigSchema>;
