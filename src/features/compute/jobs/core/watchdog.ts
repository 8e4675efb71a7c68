import type { ControllerContext, LeaderController } from '#core/peer/controllers.ts';
import type { ReplicaFact } from '#model/facts.ts';
import { sameGeneration } from '#model/generation.ts';
import { formatDuration } from '#model/human-units.ts';
import { type MonoMs, monoMs, type NodeId } from '#model/ids.ts';
import { JOB_LIMITS, type JobRecord, type TaskRun } from '../model.ts';
import { isStateful } from './attempts.ts';
import { abortJob, versionOf } from './commands.ts';
import { binsWithoutJobs, pack, prepareTasks } from './packing.ts';
import { indexOf, specOf } from './records.ts';

const CHECK_EVERY_MS = 100;
const ABORTS_PER_CHECK = 256;
const RUNTIME_DOWN_MS = 10_000;
/** How long a start may keep failing for a reason that could pass. */
const START_RETRY_MS = 30_000;

type JobAbort = Omit<Parameters<typeof abortJob.create>[1], 'job'>;

/** When this leader first saw each condition of a task. */
interface Seen {
  started?: number;
  startFailing?: number;
  runtimeDown?: number | undefined;
}

export function replicaOf(
  { state, facts }: Pick<ControllerContext, 'state' | 'facts'>,
  run: TaskRun,
): ReplicaFact | undefined {
  const slot = state.tasks.get(run.id)?.slots[0];
  // The generation of a pending slot is that of an earlier attempt, or of another job.
  const generation = slot?.state.kind === 'pending' ? undefined : slot?.generation;
  return (
    generation &&
    facts.get(run.node)?.copies.find((one) => one.taskId === run.id && sameGeneration(one.generation, generation))
  );
}

/** One faulty machine must not fail the whole queue, so others are tried first. */
function startFailed(ctx: ControllerContext, job: JobRecord, node: NodeId, reason: string): JobAbort {
  const avoid = [...job.avoid, node];
  const hasAlternative =
    avoid.length < JOB_LIMITS.startMachines &&
    pack(prepareTasks(specOf(ctx.state, job).tasks, avoid), binsWithoutJobs(ctx), 'best');
  return hasAlternative ? { outcome: 'requeued', reason, avoid } : { outcome: 'failed', reason };
}

function checkTask(
  ctx: ControllerContext,
  job: JobRecord,
  run: TaskRun,
  seen: Seen,
  now: MonoMs,
): JobAbort | undefined {
  const spec = ctx.state.tasks.get(run.id)?.spec;
  if (spec === undefined || run.state !== 'running') return undefined;
  const peer = ctx.state.peers.get(run.node);
  const machine = peer?.name ?? run.node;
  const condition = ctx.condition(run.node);
  if (!isStateful(spec)) {
    if (peer?.maintenance === 'shutdown') return { outcome: 'requeued', reason: `${machine} shuts down` };
    if (condition.kind === 'lost') return { outcome: 'lost', reason: `${machine} ${condition.why}` };
    seen.runtimeDown =
      ctx.facts.get(run.node)?.runtimes.includes(spec.runtime) === false ? (seen.runtimeDown ?? now) : undefined;
    if (now - (seen.runtimeDown ?? now) >= RUNTIME_DOWN_MS)
      return { outcome: 'lost', reason: `the ${spec.runtime} runtime of ${machine} does not answer` };
  }
  const replica = replicaOf(ctx, run);
  if (replica === undefined || condition.kind !== 'ok') return undefined;
  if (replica.startedAt === null) {
    if (replica.state === 'backoff') seen.startFailing ??= now;
    const givesUp =
      replica.state === 'failed' || (replica.state === 'backoff' && now - (seen.startFailing ?? now) >= START_RETRY_MS);
    return givesUp ? startFailed(ctx, job, run.node, `could not start on ${machine}: ${replica.error}`) : undefined;
  }
  // The machine's clock is trusted only between the placement and now.
  seen.started ??= now - Math.max(0, ctx.wall - Math.max(replica.startedAt, job.placedAt ?? 0));
  const { timeLimitMs } = specOf(ctx.state, job);
  if (timeLimitMs === 0 || replica.state !== 'running' || now - seen.started < timeLimitMs) return undefined;
  return { outcome: 'timed-out', reason: `exceeded its time limit of ${formatDuration(timeLimitMs)}` };
}

/** Ends attempts that lost a machine, cannot start, or ran out of time. */
export const watchdog: LeaderController = {
  name: 'job-watchdog',
  isActive: (state) => indexOf(state).running.size > 0,
  create: () => {
    const sightings = new WeakMap<TaskRun, Seen>();
    let wakeAt = monoMs(0);
    function check(ctx: ControllerContext, job: JobRecord, now: MonoMs): JobAbort | undefined {
      for (const run of job.runs) {
        const seen = sightings.get(run) ?? {};
        sightings.set(run, seen);
        const abort = checkTask(ctx, job, run, seen, now);
        if (abort) return { ...abort, reason: abort.reason.slice(0, JOB_LIMITS.reasonChars) };
      }
      return undefined;
    }
    return (ctx, now) => {
      if (now < wakeAt) return { wakeAt };
      wakeAt = monoMs(now + CHECK_EVERY_MS);
      const commands = [...indexOf(ctx.state).running.values()].flatMap((job) => {
        const abort = check(ctx, job, now);
        return abort ? abortJob.create({ by: ctx.self, at: ctx.wall }, { job: versionOf(job), ...abort }) : [];
      });
      return { commands: commands.slice(0, ABORTS_PER_CHECK), wakeAt };
    };
  },
};
