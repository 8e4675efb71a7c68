import { setTimeout as delay } from 'node:timers/promises';
import { runsOn } from '#core/backup/recovery-estimate.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId, DesiredReplica } from '#core/reconcile/types.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { nextGeneration } from '#core/state/apply-slots.ts';
import { type BackupRecord, type DataSetRecord, type Drill, newestBackup } from '#model/backups.ts';
import { CHECK_LABEL, checkCommandOf } from '#model/check-labels.ts';
import { hasCode, TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { type MonoMs, taskId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { Runtime, RuntimeEvent } from '#ports/runtime.ts';
import type { Sandbox } from '#ports/sandbox.ts';
import type { HealthChecker } from '#driver/health-check.ts';
import { firstCharacters, runInReplica } from '#driver/probe.ts';
import type { Sandboxes } from '#driver/sandboxes.ts';
import { isThere } from '#services/api/task-data.ts';
import { partsOf } from './image-parts.ts';
import { hasAllVolumes } from './restore.ts';
import type { BackupContext } from './context.ts';
import { LOCAL_FAILURES } from './trial-restore.ts';
import { withHealthCheck } from '#core/reconcile/health.ts';
import { requiredGrants } from '#model/host-access.ts';
import { writtenShares } from '#model/shares.ts';
import type { TaskSpec } from '#model/task-spec.ts';

// Rehearses a failover: restores the newest backup on this machine and starts an isolated, temporary replica on it.
// README.md says what a drill does and does not prove.

/** Timeout for the replica to become healthy. The health check's start period is added to it. */
const START_MS = 300_000;
/** A long-running task without a health check passes if it stays up this long. */
const STAY_MS = 3_000;
/** The longest interval between health checks. The check's own interval could dominate the measured start time. */
const CHECK_EVERY_MS = 200;
/** If this agent dies, the supervisor kills the replica this long after the drill's timeout. */
const SUPERVISOR_SLACK_MS = 30_000;
/** Limits on the output that is quoted when the replica fails. */
const LAST_LINES = 3;
const LAST_CHARACTERS = 400;

export interface DrillTools {
  readonly sandboxes: Sandboxes;
  readonly checkHealth: (sandbox: Sandbox) => HealthChecker;
  /** Gives the replica its secrets, host paths and host name while `work` runs. */
  readonly withAccess?: (
    replica: DesiredReplica,
    work: (replica: DesiredReplica) => Promise<number>,
  ) => Promise<number>;
  readonly bringImage: (spec: DesiredReplica['spec'], signal: AbortSignal) => Promise<void>;
}

/** Runs a drill on this machine and records the result. Throws if the drill could not be attempted here. */
export async function runDrill(
  ctx: BackupContext,
  tools: DrillTools,
  set: DataSetRecord,
  signal: AbortSignal,
): Promise<Drill> {
  const { peer, clock, log } = ctx;
  const owner = ownerOf(peer.state(), set.id);
  const backup = newestBackup(set);
  if (owner === undefined) throw new TaskOrgError('not_found', `no task has the data ${set.id} now`);
  if (backup === undefined) throw new TaskOrgError('not_found', `${set.id} has no backup yet`);
  const { task, slot } = owner;
  checkDrillable(task.spec);
  const replica: DesiredReplica = {
    // An id that no task has, so that nothing can mistake the drill replica for a real one.
    taskId: taskId(`drill-${clock.wall()}`),
    slot: slot.slot,
    generation: nextGeneration(peer.state(), slot),
    specVersion: task.specVersion,
    spec: task.spec,
    exclusive: false,
  };
  const times = { restoreMs: 0, startMs: 0 };
  let error = '';
  try {
    await tools.sandboxes.use(task.spec.runtime, async (sandbox) => {
      // Before anything is measured, because the image stays and a real failover would not have to fetch it.
      if (task.spec.runtime === 'docker')
        await sandbox.runtime.prepare(replica, signal).catch((error: unknown) => {
          if (!hasCode(error, 'image_missing')) throw error;
          return tools.bringImage(replica.spec, signal);
        });
      times.restoreMs = await restoreInSandbox(ctx, sandbox, replica, { set, backup }, signal);
      const hasVolumes = await hasAllVolumes(ctx, sandbox.runtime, backup.root, replica, signal);
      const start = (replica: DesiredReplica) => startAndWait(ctx, tools, sandbox, { replica, hasVolumes }, signal);
      times.startMs = await (tools.withAccess?.(replica, start) ?? start(replica));
    });
  } catch (cause) {
    const failure = toTaskOrgError(cause);
    if (signal.aborted || failure.code === 'no_runtime' || LOCAL_FAILURES.has(failure.code)) throw failure;
    error = failure.message;
  }
  const at = clock.wall();
  const { root, sizeBytes } = backup;
  const drilled: Drill = { root, at, by: peer.self, sizeBytes, ...times, error };
  log.info({ set: set.id, root, ...times }, error === '' ? 'a drill passed' : 'a drill failed');
  const done = await ctx.propose({ type: 'backup.drill', by: peer.self, at, set: set.id, drilled });
  if (!done.ok) throw new TaskOrgError('no_quorum', `the check was not recorded: ${done.message}`, { retryable: true });
  return drilled;
}

/** Returns the duration. Fetches nothing from the machine that runs the task, as the drill simulates its loss. */
async function restoreInSandbox(
  ctx: BackupContext,
  { runtime }: Sandbox,
  replica: DesiredReplica,
  { set, backup }: { readonly set: DataSetRecord; readonly backup: BackupRecord },
  signal: AbortSignal,
): Promise<number> {
  const { peer, blobs, clock } = ctx;
  const runner = runsOn(peer.state(), set);
  const holders = backup.holders.filter((id) => id !== runner);
  if (!holders.some(isThere(peer))) throw new TaskOrgError('not_found', 'no other machine in reach holds its data');
  const { availableBytes } = await blobs.usage(signal);
  if (backup.sizeBytes > availableBytes)
    throw new TaskOrgError('disk_full', `that machine lacks the resources for a second replica of ${set.id}`, {
      hint: 'choose another machine with --on',
    });
  const begun = clock.mono();
  await blobs.get({ root: backup.root, holders }, signal);
  await ctx.trees.restore(backup.root, await partsOf(ctx, runtime, replica, { root: backup.root }, signal), signal);
  return Math.max(1, Math.round(clock.mono() - begun));
}

/** Resolves with the time until the replica was healthy. On failure the error quotes its last output. */
async function startAndWait(
  { clock }: BackupContext,
  { sandboxes, checkHealth }: DrillTools,
  sandbox: Sandbox,
  { replica, hasVolumes }: { readonly replica: DesiredReplica; readonly hasVolumes: boolean },
  signal: AbortSignal,
): Promise<number> {
  const { runtime } = sandbox;
  const replicaId = formatReplicaId(replica);
  const { restart } = replica.spec;
  const limitMs = START_MS + (replica.spec.healthCheck?.startPeriodMs ?? 0);
  const over = new AbortController();
  const within = AbortSignal.any([signal, over.signal, AbortSignal.timeout(limitMs)]);
  const ended = endOf(runtime, replicaId, over.signal);
  try {
    await runtime.prepare(replica, within);
    const begun = clock.mono();
    const took = (): number => Math.max(1, Math.round(clock.mono() - begun));
    const deadline = (begun + limitMs + SUPERVISOR_SLACK_MS) as MonoMs;
    const ready = hasVolumes ? Promise.resolve() : undefined;
    const observed = await runtime.start(replica, sandboxes.registrar(replicaId, deadline), within, ready);
    const healthCheck = replica.spec.healthCheck ?? observed.imageHealthCheck;
    const startedMs = took();
    const end = await Promise.race([
      untilHealthy(checkHealth(sandbox), runtime, withHealthCheck(replica, healthCheck), within),
      ended,
    ]);
    if (end === 'healthy') {
      const healthyMs = healthCheck === undefined ? startedMs : took();
      await runOwnersCommand(runtime, replica, within);
      return healthyMs;
    }
    if (end.exitCode === 0 && restart.policy !== 'always') return took();
    const how = end.oomKilled ? 'ran out of memory' : `ended with exit code ${end.exitCode ?? 'unknown'}`;
    throw new TaskOrgError('runtime_failed', `it ${how}`);
  } catch (cause) {
    if (signal.aborted) throw cause;
    const { code, message } = toTaskOrgError(cause);
    throw new TaskOrgError(code, `${message}${await lastOutput(runtime, replicaId, signal)}`, { cause });
  } finally {
    over.abort();
  }
}

/** Throws runtime_failed with the beginning of its output, unless it exits with 0. */
async function runOwnersCommand(runtime: Runtime, replica: DesiredReplica, signal: AbortSignal): Promise<void> {
  const command = checkCommandOf(replica.spec.labels);
  if (command === undefined) return;
  const read = firstCharacters(LAST_CHARACTERS);
  const { exitCode, output } = await runInReplica(runtime, formatReplicaId(replica), command, read, signal);
  if (exitCode === 0) return;
  const how = signal.aborted ? 'did not end in time' : `exited with code ${exitCode}`;
  throw new TaskOrgError(
    'runtime_failed',
    [`the command of its label ${CHECK_LABEL} ${how}`, output.trim()].filter(Boolean).join(': '),
  );
}

type End = Extract<RuntimeEvent, { type: 'exited' }>;

function endOf(runtime: Runtime, replicaId: ReplicaId, signal: AbortSignal): Promise<End> {
  const end = new Promise<End>((resolve, reject) => {
    const onEvent = (event: RuntimeEvent): void => {
      if (event.type === 'exited' && event.replicaId === replicaId) resolve(event);
    };
    runtime.events(onEvent, signal).catch(reject);
  });
  end.catch(() => {}); // Avoids an unhandled rejection. A caller that awaits `end` still gets the error.
  return end;
}

/** Throws runtime_failed with the last output of the health check when `within` aborts. */
async function untilHealthy(
  check: HealthChecker,
  runtime: Runtime,
  replica: DesiredReplica,
  within: AbortSignal,
): Promise<'healthy'> {
  const { healthCheck, restart } = replica.spec;
  let problem = 'it has not ended';
  try {
    // Without a health check, a run-once task is judged only by its exit, which the caller races against this delay.
    if (healthCheck === undefined)
      return await delay(restart.policy === 'no' ? LIMITS.dataWorkMs : STAY_MS, 'healthy', { signal: within });
    for (;;) {
      const once = AbortSignal.any([within, AbortSignal.timeout(healthCheck.timeoutMs)]);
      const { ok, output } = await check(replica, runtime, formatReplicaId(replica), once).catch((error: unknown) => ({
        ok: false,
        output: toTaskOrgError(error).message,
      }));
      if (ok) return 'healthy';
      if (!within.aborted) problem = `its health check fails: ${output}`;
      await delay(Math.min(CHECK_EVERY_MS, healthCheck.intervalMs), undefined, { signal: within });
    }
  } catch (cause) {
    throw new TaskOrgError('runtime_failed', `it did not become healthy in time: ${problem}`, { cause });
  }
}

async function lastOutput(runtime: Runtime, replicaId: ReplicaId, signal: AbortSignal): Promise<string> {
  let output = '';
  try {
    for await (const { data } of runtime.logs(
      replicaId,
      { follow: false, tail: LAST_LINES, timestamps: false },
      signal,
    ))
      output += new TextDecoder().decode(data);
  } catch {
    // The replica never started or its engine is gone. The failure is reported without output.
  }
  return output.trim() === '' ? '' : `; its last output: ${output.trim().slice(-LAST_CHARACTERS)}`;
}

/** A drill runs beside the real replica, so it must not be able to change the machine. It never has a network. */
export function checkDrillable(spec: TaskSpec): void {
  const unsafe = [...requiredGrants(spec), ...writtenShares(spec)].filter(
    (grant) => !grant.endsWith(':ro') && grant !== 'host-network',
  );
  if (unsafe.length > 0)
    throw new TaskOrgError(
      'refused',
      `a second replica of ${spec.name} could change the machine through ${unsafe.join(', ')}`,
      {
        hint: `task-org ${spec.stack === undefined ? `verify ${spec.name} tests its backup` : `try ${spec.stack} --check isolates it`}`,
      },
    );
}
