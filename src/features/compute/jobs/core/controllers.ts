import type { ControllerContext, LeaderController, SlotEnd } from '#core/peer/controllers.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { Command } from '#model/commands.ts';
import { monoMs } from '#model/ids.ts';
import type { JobRecord } from '../model.ts';
import { isStateful } from './attempts.ts';
import { type BatchMemory, planBatch } from './batch.ts';
import { abortJob, fireSchedule, startJob, versionOf } from './commands.ts';
import { indexOf, schedules, settingsOf, specOf, unmetDependency } from './records.ts';
import { cronController } from './cron.ts';

export const COMMANDS_PER_STEP = 256;
/** Retry delays and reservations depend on time alone, and are noticed this late at most. */
const RECHECK_MS = 250;

function cancelHopeless({ state, self, wall }: ControllerContext): Command[] {
  const commands: Command[] = [];
  for (const queue of indexOf(state).queues.values()) {
    const unmet = unmetDependency(state, specOf(state, queue[0] as JobRecord));
    if (!unmet?.hopeless) continue;
    for (const job of queue.slice(0, COMMANDS_PER_STEP - commands.length))
      commands.push(
        abortJob.create({ by: self, at: wall }, { job: versionOf(job), outcome: 'cancelled', reason: unmet.reason }),
      );
  }
  return commands;
}

/**
 * Whether this end frees its task's capacity and changes nothing else for the queue, so that the next jobs can be planned before it is
 * applied. An end that lets a retry, a dependent job or a waiting turn start is applied first, because that job may come before them.
 */
function onlyFreesCapacity(state: ClusterState, end: SlotEnd): boolean {
  const { byTask, progress, queued } = indexOf(state);
  const job = byTask.get(end.taskId);
  if (queued === 0 || job === undefined || end.outcome !== 'finished' || end.run?.interrupted) return false;
  const { tasks, array } = specOf(state, job);
  const isPlain = tasks.length === 1 && !tasks.some(({ spec }) => isStateful(spec));
  return isPlain && !array?.maxRunning && progress.get(job.submission)?.dependents === 0;
}

/** New jobs are admitted every `waitTimeMs`. Those of earlier batches start as soon as there is capacity. */
export const scheduler: LeaderController = {
  name: 'job-scheduler',
  isActive: (state) => indexOf(state).queued > 0,
  gathers: onlyFreesCapacity,
  expectedEnds: (state) => indexOf(state).running.size,
  create: () => {
    const memory: BatchMemory = { head: undefined, impossible: new WeakMap() };
    let horizon = 0;
    let openedAt: number | undefined;
    return (ctx, now, ending) => {
      const { state, self, wall } = ctx;
      const { strategy, waitTimeMs } = settingsOf(state);
      if ([...indexOf(state).queues.values()].some((queue) => (queue.at(-1) as JobRecord).index > horizon))
        openedAt ??= now;
      const closesAt = (openedAt ?? Infinity) + waitTimeMs;
      if (now >= closesAt) [horizon, openedAt] = [state.applied, undefined];
      const starts = planBatch(ctx, memory, { now, wall, horizon }, ending).map(({ job, assignments }) => {
        const placements = assignments.map(({ bin: { candidate }, cpuset }) => ({
          node: candidate.id,
          capacity: { cpus: candidate.cpus, memoryBytes: candidate.memoryBytes },
          cpuset,
        }));
        return startJob.create({ by: self, at: wall }, { job: versionOf(job), strategy, placements });
      });
      return { commands: [...starts, ...cancelHopeless(ctx)], wakeAt: monoMs(Math.min(closesAt, now + RECHECK_MS)) };
    };
  },
};

export const cron = cronController('job-cron', schedules, (meta, name, firing) =>
  fireSchedule.create(meta, { name, ...firing }),
);
