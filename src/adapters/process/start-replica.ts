import { statSync } from 'node:fs';
import { mkdir } from 'node:fs/promises';
import type { ReplicaId, DesiredReplica, ObservedReplica } from '#core/reconcile/types.ts';
import type { KillTarget } from '#model/boot-protocol.ts';
import { oomScoreOf } from '#model/oom-score.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { Log } from '#ports/log.ts';
import { type ReplicaCgroup, createReplicaCgroup, enterCgroup, removeCgroup } from './replica-cgroup.ts';
import { type ReplicaRecord, storedEnv, writeRecord } from './replica-record.ts';
import type { CpuPins } from './cpu-pins.ts';
import type { HostPorts } from './host-ports.ts';
import { killTarget } from './kill-target.ts';
import { type LaunchedReplica, launchReplica, launchWithoutFork } from './launcher.ts';
import { inNewNetwork } from './own-network.ts';
import { readProcStat } from './proc-fs.ts';
import { THIS_BOOT, targetOf } from './process-replica.ts';
import type { Spawner } from './spawner.ts';
import { resolveUser } from './users.ts';
import { prepareEnvironment } from './work-directory.ts';
import { coresToPin } from '#model/reservations.ts';

export interface StartContext {
  readonly dataDir: string;
  /** Name of the cgroup above those of the replicas. */
  readonly groupParent: string;
  /** Each replica has a network of its own: its ports are free there whatever runs on the machine. */
  readonly isolated: boolean;
  readonly pins: CpuPins;
  readonly ports: HostPorts;
  readonly spawner: Spawner;
  readonly log: Log;
}

export interface StartedReplica extends LaunchedReplica {
  readonly record: ReplicaRecord;
  /** Limits that this machine cannot enforce. */
  readonly unmet: readonly string[];
}

/**
 * Brings a replica up to its closed gate: directories, ports, cgroup, launcher, record, then `register`. None of the user's
 * code has run when it resolves; the caller opens the gate. When it throws, nothing of it is left running or held.
 */
export async function startReplica(
  ctx: StartContext,
  dir: string,
  replicaId: ReplicaId,
  desired: DesiredReplica,
  formerPorts: ObservedReplica['ports'],
  register: (how: KillTarget) => Promise<void>,
  signal: AbortSignal,
): Promise<StartedReplica> {
  const { spec } = desired;
  let group: ReplicaCgroup | undefined;
  let target: KillTarget | undefined;
  try {
    await mkdir(dir, { recursive: true, mode: 0o700 });
    const user = resolveUser(spec.user);
    const ports = ctx.isolated
      ? spec.ports.map((p) => ({ ...p, host: p.host || p.container }))
      : await ctx.ports.choose(replicaId, desired, formerPorts);
    const around = await prepareEnvironment(ctx.dataDir, desired, ports, user);
    if (user.uid !== null && (statSync(ctx.dataDir).mode & 0o001) === 0)
      ctx.log.warn(
        { copyId: replicaId, user: spec.user },
        'user of the task may not pass through the data directory: only relative paths work',
      );
    // A sandbox does not know which cores the machine's replicas are pinned to, so it uses a share of all cores.
    const pins = ctx.isolated ? undefined : ctx.pins.take(replicaId, coresToPin(spec), spec.cpuset);
    group = createReplicaCgroup(ctx.groupParent, replicaId, { cpus: spec.cpus, pins, memoryBytes: spec.memoryBytes });
    signal.throwIfAborted();
    const before = ctx.isolated ? { before: inNewNetwork(user) } : {};
    const argv = [...spec.command, ...spec.args];
    const options = {
      argv,
      oomScore: oomScoreOf(desired),
      ...around,
      ...user,
      ...before,
      stdinFile: desired.stdinFile,
    };
    const launched =
      spec.job === undefined
        ? await launchReplica(dir, options)
        : ((await launchWithoutFork(dir, options)) ?? (await ctx.spawner.launch(dir, options)));
    const startTicks = readProcStat(launched.pid)?.startTicks ?? 0;
    target = { type: 'process-group', pgid: launched.pid, startTicks };
    const record: ReplicaRecord = {
      version: 1,
      copyId: replicaId,
      memoryBytes: spec.memoryBytes,
      pid: launched.pid,
      startTicks,
      bootId: THIS_BOOT,
      startedAt: Date.now(),
      ports: [...ports],
      ...storedEnv(around.env, desired.secretEnv),
      cwd: around.cwd,
      ...user,
      cgroupDirs: [...(group?.dirs ?? [])],
      killPaths: [...(group?.killPaths ?? [])],
      pins: pins ?? '',
    };
    // The launcher stands in its cgroup before that is registered: a kill from then on cannot miss it.
    const entered = await enter(ctx, group, replicaId, launched.pid);
    if (!entered) record.killPaths = [];
    await writeRecord(dir, record);
    const unmet = entered ? (group?.unmet ?? []) : limitsOf(desired);
    if (unmet.length > 0)
      ctx.log.warn(
        { copyId: replicaId, limits: unmet },
        'limits of a process replica are not enforced on this machine',
      );
    target = targetOf(record);
    await unlessAborted(register(target), signal);
    // Given up just as it was registered.
    signal.throwIfAborted();
    return { ...launched, record, unmet };
  } catch (error) {
    if (target) await killTarget(target);
    await removeCgroup(group?.dirs ?? []);
    ctx.pins.release(replicaId);
    ctx.ports.release(replicaId);
    throw error;
  }
}

/** False: there is no group, or the kernel refused; then the process group is all there is to kill by. */
async function enter(
  ctx: StartContext,
  group: ReplicaCgroup | undefined,
  replicaId: ReplicaId,
  pid: number,
): Promise<boolean> {
  if (group === undefined) return false;
  try {
    await enterCgroup(group.dirs, pid);
    return true;
  } catch (error) {
    ctx.log.warn({ copyId: replicaId, error: String(error) }, 'process replica could not enter its cgroup');
    return false;
  }
}

const limitsOf = ({ spec }: DesiredReplica): string[] => [
  ...(spec.cpus > 0 ? ['cpus'] : []),
  ...(spec.memoryBytes > 0 ? ['memory'] : []),
];
