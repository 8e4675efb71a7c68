import { randomBytes } from 'node:crypto';
import { mkdirSync, writeFileSync } from 'node:fs';
import { availableParallelism, totalmem } from 'node:os';
import { join } from 'node:path';
import { findTool } from '#chaos/scenario/hosts/requirements.ts';
import { until } from '#chaos/scenario/until.ts';
import type { HostLab } from '#test/fixtures/host-lab.ts';

const TIMEOUT_MS = 60_000;
const PROGRAMS = ['munge', 'munged', 'slurmctld', 'slurmd', 'sbatch', 'sinfo', 'squeue'];

/** Follows Slurm's High Throughput Computing Administration Guide, except where test/bench/README.md says why not. */
const configOf = (lab: HostLab, hosts: readonly number[], dir: string, arraySize: number): string => {
  const resources = `CPUs=${availableParallelism()} RealMemory=${Math.floor(totalmem() / 2 ** 20)}`;
  return `
ClusterName=bench
SlurmctldHost=${lab.hostname(1)}(${lab.address(1)})
SlurmUser=root
AuthInfo=socket=${dir}/munge.socket
StateSaveLocation=${dir}/state
SlurmdSpoolDir=${dir}/spool
SlurmctldPidFile=${dir}/slurmctld.pid
SlurmdPidFile=${dir}/slurmd.pid
MailProg=/bin/true
MaxArraySize=${arraySize + 1}
MaxJobCount=${Math.max(10_000, 4 * arraySize)}

AccountingStorageType=accounting_storage/none
JobAcctGatherType=jobacct_gather/none
JobCompType=jobcomp/none
MinJobAge=2
PriorityType=priority/basic
SchedulerType=sched/builtin
SchedulerParameters=batch_sched_delay=0,sched_min_interval=0
Epilog=/bin/true
EpilogMsgTime=1
SlurmctldDebug=error
SlurmdDebug=error
SlurmctldPort=6820-6823
ProctrackType=proctrack/pgid
TaskPlugin=task/none
MpiDefault=none

SelectType=select/cons_tres
SelectTypeParameters=CR_CPU_Memory
SlurmdParameters=config_overrides
${hosts.map((host) => `NodeName=${lab.hostname(host)} NodeAddr=${lab.address(host)} ${resources}`).join('\n')}
PartitionName=all Nodes=ALL Default=YES State=UP
`;
};

export interface Slurm {
  readonly version: string;
  /** Submits an array of one-core jobs, which run a line of shell with their index in SLURM_ARRAY_TASK_ID. */
  submit(count: number, script: string): Promise<void>;
  /** Whether no job is queued, running or completing. */
  isIdle(): Promise<boolean>;
}

/** Throws if a program is missing. */
export function requireSlurm(): void {
  const missing = PROGRAMS.find((program) => findTool(program) === undefined);
  if (missing !== undefined)
    throw new Error(
      `${missing} is not installed (on Debian: apt-get install slurmctld slurmd slurm-client munge); or measure ours alone: --only ours`,
    );
}

/** Starts the controller on the first host, and a node on each. Their files are in the hosts' home directories. */
export async function startSlurm(lab: HostLab, hosts: readonly number[], arraySize: number): Promise<Slurm> {
  const dir = join(lab.homeInside, 'slurm');
  const env = { SLURM_CONF: join(dir, 'slurm.conf') };
  const run = async (...command: string[]) => (await lab.run(1, command, { env, cwd: dir })).trim();
  const key = randomBytes(128);
  for (const host of hosts) {
    const outside = join(lab.paths(host).home, 'slurm');
    for (const name of ['state', 'spool']) mkdirSync(join(outside, name), { recursive: true });
    writeFileSync(join(outside, 'slurm.conf'), configOf(lab, hosts, dir, arraySize));
    writeFileSync(join(outside, 'munge.key'), key, { mode: 0o600 });
    const files = ['key', 'pid', 'seed'].map((name) => `--${name}-file=${dir}/munge.${name}`);
    await lab.spawn(host, 'munged', ['munged', '-F', '--num-threads=10', `--socket=${dir}/munge.socket`, ...files]);
    await until('munged answers', TIMEOUT_MS, () => lab.run(host, ['munge', '-n', '-S', `${dir}/munge.socket`]));
    if (host === 1) await lab.spawn(host, 'slurmctld', ['slurmctld', '-D'], { env, cwd: dir });
    await lab.spawn(host, 'slurmd', ['slurmd', '-D'], { env, cwd: dir });
  }
  const slots = hosts.length * availableParallelism();
  // Allocated, idle, other and all cores.
  await until('Slurm is ready', TIMEOUT_MS, async () => (await run('sinfo', '-ho%C')) === `0/${slots}/0/${slots}`, 250);
  return {
    version: await run('sinfo', '--version'),
    submit: async (count, script) =>
      void (await run('sbatch', `--array=0-${count - 1}`, '--mem=64M', '--output=/dev/null', `--wrap=${script}`)),
    isIdle: async () => (await run('squeue', '-ho%i')) === '',
  };
}
