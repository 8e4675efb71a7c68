import { benchAdopt } from './adopt.ts';
import { benchApplication } from './application.ts';
import { benchBackup } from './backup.ts';
import { BIG_VOLUME_PARTS, benchBigVolume } from './big-volume.ts';
import { benchChain } from './chain.ts';
import { benchStrategy } from './strategy.ts';
import { benchChecks } from './checks.ts';
import { benchCode } from './code.ts';
import { benchCommit } from './commit.ts';
import { benchTestStack } from './test-stack.ts';
import { benchCore } from './core.ts';
import { benchDeploy } from './deploy.ts';
import { benchDetect } from './detect.ts';
import { benchDns } from './dns.ts';
import { benchDomains } from './domains.ts';
import { benchElect } from './elect.ts';
import { benchEveryday, EVERYDAY_PARTS } from './everyday.ts';
import { benchExclusive } from './exclusive.ts';
import { benchFootprint } from './footprint.ts';
import { benchHome, HOME_PARTS } from './home.ts';
import { benchImage, benchImageInContainerd } from './image.ts';
import { benchRecovery } from './recovery.ts';
import { benchPartition } from './partition.ts';
import { benchPage } from './page.ts';
import { benchPause } from './pause.ts';
import { benchPostgresRecovery } from './postgres-recovery.ts';
import { benchPostgres, POSTGRES_PARTS } from './postgres.ts';
import { benchRedis } from './redis.ts';
import { benchReplication, REPLICATION_PARTS } from './replication.ts';
import { benchJobFiles, JOB_FILES_PARTS } from './job-files.ts';
import { benchManyMachines } from './many-machines.ts';
import { benchScale, SCALE_PARTS } from './scale.ts';
import { benchRestore } from './restore.ts';
import type { BenchReport } from './report.ts';
import type { BenchContext } from './rig.ts';
import { benchCompose } from './compose.ts';
import { benchJobs, JOBS_PARTS } from './jobs.ts';
import { benchLiveFolder } from './live-folder.ts';
import { benchLogs } from './logs.ts';
import { benchOffsite, OFFSITE_PARTS } from './offsite.ts';
import { benchForwardedClients } from './forwarded-clients.ts';
import { benchNetwork } from './network.ts';
import { benchTelemetry } from './telemetry.ts';
import { benchTwoMachines } from './two-machines.ts';
import { benchFiles, FILES_PARTS } from './files.ts';
import { benchLibrary, LIBRARY_PARTS } from './library.ts';

/** Every measurement, by the name it is asked for. */
export const BENCHES: ReadonlyMap<
  string,
  {
    readonly about: string;
    readonly run: (context: BenchContext) => Promise<BenchReport>;
    readonly trials: number;
    readonly parts?: readonly string[];
  }
> = new Map([
  [
    'recovery',
    {
      about: 'a host loses power: its task runs elsewhere after ... (against Docker Swarm)',
      run: benchRecovery,
      trials: 5,
    },
  ],
  [
    'two-machines',
    {
      about: 'failover of a replicated task with two machines and a tie-breaker, and with three',
      run: benchTwoMachines,
      trials: 5,
    },
  ],
  [
    'exclusive',
    {
      about: 'a task that must run once, and its host loses power, or it is moved: it runs elsewhere after ...',
      run: benchExclusive,
      trials: 5,
    },
  ],
  [
    'big-volume',
    {
      about:
        'a task with a large backed-up volume loses its host: it runs elsewhere after ..., and the estimate of that',
      run: benchBigVolume,
      trials: 3,
      parts: BIG_VOLUME_PARTS,
    },
  ],
  ['code', { about: 'overhead of compile-and-run (against the bare commands)', run: benchCode, trials: 20 }],
  ['detect', { about: 'a host loses power: the others know after ... (against serf)', run: benchDetect, trials: 5 }],
  [
    'elect',
    { about: 'the master loses power: the next is elected after ... (against etcd)', run: benchElect, trials: 5 },
  ],
  ['commit', { about: 'latency and rate of committed writes (against etcd)', run: benchCommit, trials: 3 }],
  [
    'deploy',
    {
      about: '200 containers at once (against the engines driven directly, and Docker Swarm)',
      run: benchDeploy,
      trials: 3,
    },
  ],
  [
    'partition',
    {
      about: 'two of five hosts are cut off: seconds of a container that must run once, doubled (against Docker Swarm)',
      run: benchPartition,
      trials: 1,
    },
  ],
  [
    'redis',
    {
      about: 'a real redis under load: its host loses power, and it is moved; what it still knows',
      run: benchRedis,
      trials: 20,
    },
  ],
  [
    'postgres',
    {
      about: 'PostgreSQL under pgbench on a replicated volume: from a power cut to its next commit',
      run: benchPostgres,
      trials: 3,
      parts: POSTGRES_PARTS,
    },
  ],
  [
    'postgres-recovery',
    {
      about: 'the same with a long log to replay (against the recovery on a plain volume)',
      run: benchPostgresRecovery,
      trials: 3,
    },
  ],
  [
    'image',
    {
      about: 'a large image to four hosts (against docker save | docker load, and a registry)',
      run: benchImage,
      trials: 3,
    },
  ],
  [
    'image-containerd',
    { about: 'the same where engines keep images in containerd', run: benchImageInContainerd, trials: 3 },
  ],
  ['backup', { about: 'backups and a restore of one tree (against restic)', run: benchBackup, trials: 5 }],
  [
    'offsite',
    {
      about: 'off-site backups and restores on S3 (against restic; needs no hosts)',
      run: benchOffsite,
      trials: 3,
      parts: OFFSITE_PARTS,
    },
  ],
  ['restore', { about: '1 GB from two hosts to a third (against plain TCP)', run: benchRestore, trials: 3 }],
  [
    'job-files',
    {
      about: '1 GB of job input (against a restore), and the traffic of an array',
      run: benchJobFiles,
      trials: 3,
      parts: JOB_FILES_PARTS,
    },
  ],
  [
    'pause',
    { about: 'how long a task stands still for its backups, with 1 GB that it writes to', run: benchPause, trials: 30 },
  ],
  [
    'replication',
    {
      about: "replicated volumes (against a plain volume, and PostgreSQL's synchronous standby)",
      run: benchReplication,
      trials: 3,
      parts: REPLICATION_PARTS,
    },
  ],
  [
    'forwarded-clients',
    {
      about:
        'a client that enters at another machine, with its address kept (against the same path with it translated)',
      run: benchForwardedClients,
      trials: 7,
    },
  ],
  [
    'network',
    {
      about: 'throughput and failover of the service network (against a manual set-up, and keepalived)',
      run: benchNetwork,
      trials: 3,
    },
  ],
  ['dns', { about: 'DNS answers a second (against dnsmasq; needs no hosts)', run: benchDns, trials: 3 }],
  ['domains', { about: 'HTTPS requests a second (against a Caddy configured by hand)', run: benchDomains, trials: 7 }],
  [
    'compose',
    {
      about: 'the example application: up, unchanged up and a power cut (against docker-compose)',
      run: benchCompose,
      trials: 3,
    },
  ],
  [
    'everyday',
    {
      about:
        "up, ps, logs, exec, restart and down (against docker-compose), a small volume's size; a commit with --parts commit",
      run: benchEveryday,
      trials: 4,
      parts: EVERYDAY_PARTS,
    },
  ],
  [
    'application',
    {
      about:
        "the same over HTTPS: power cuts of the database's host, by phase (against the lease and a plain engine's start)",
      run: benchApplication,
      trials: 10,
    },
  ],
  [
    'home',
    {
      about:
        'a home of 30 or 100 containers, idle and in a failover onto small machines (against Docker on one of them)',
      run: benchHome,
      trials: 1,
      parts: HOME_PARTS,
    },
  ],
  ['adopt', { about: 'the first copy of adopt (against rsync -a), and its downtime', run: benchAdopt, trials: 3 }],
  [
    'live-folder',
    {
      about: 'delay, throughput and a walk of a live folder (against the disk and rclone mount)',
      run: benchLiveFolder,
      trials: 3,
    },
  ],
  ['page', { about: 'size and speed of the web page with 1,000 tasks (needs no hosts)', run: benchPage, trials: 5 }],
  [
    'scale',
    {
      about: 'up to 1,000 simulated machines lose a tenth; the simulator against 20 real peers (needs no hosts)',
      run: benchScale,
      trials: 1,
      parts: SCALE_PARTS,
    },
  ],
  [
    'many-machines',
    { about: '20 real peers with tasks lose a tenth (against 5 peers)', run: benchManyMachines, trials: 1 },
  ],
  ['core', { about: 'speed of the state machine and of placement (needs no hosts)', run: benchCore, trials: 5 }],
  [
    'jobs',
    {
      about: 'batch jobs and compile-and-run (against Slurm, Nomad and xargs -P)',
      run: benchJobs,
      trials: 3,
      parts: JOBS_PARTS,
    },
  ],
  ['chain', { about: 'throughput and planning of a chain (against direct calls)', run: benchChain, trials: 3 }],
  ['strategy', { about: 'switch to a replacement after a power cut, and back', run: benchStrategy, trials: 3 }],
  ['telemetry', { about: 'CPU cost of telemetry (needs no hosts)', run: benchTelemetry, trials: 4 }],
  [
    'files',
    {
      about: 'a folder of 100,000 files in a backup; downtime and traffic of putting one file back, at two sizes',
      run: benchFiles,
      trials: 5,
      parts: FILES_PARTS,
    },
  ],
  [
    'library',
    {
      about: 'a photo library at two sizes: backups, idle cost, memory, browsing, restores, updates and a failover',
      run: benchLibrary,
      parts: LIBRARY_PARTS,
      trials: 3,
    },
  ],
  [
    'test-stack',
    {
      about: 'start time and room of a test stack, at two sizes of its photo library',
      run: benchTestStack,
      trials: 5,
    },
  ],
  ['logs', { about: 'CPU cost of log copies at 1,000 lines a second', run: benchLogs, trials: 5 }],
  ['checks', { about: "CPU cost of a peer's checks of its machine", run: benchChecks, trials: 7 }],
  ['footprint', { about: 'memory, idle CPU and traffic of a peer', run: benchFootprint, trials: 1 }],
]);
