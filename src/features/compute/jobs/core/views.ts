import type { ClusterView } from '#core/master/cluster-view.ts';
import { peerName } from '#core/state/peer-name.ts';
import type { JobRecord, JobSpec } from '../model.ts';
import type { JobView } from '../schemas.ts';
import { shownTaskName, takenName } from './attempts.ts';
import { isNodePinned } from './batch.ts';
import { type Bin, binsOf, binsWithoutJobs, prepareTasks, whyUnfit } from './packing.ts';
import { demandOf, settingsOf, specOf, unmetDependency } from './records.ts';
import { awaitedTurn } from './turns.ts';
import { replicaOf } from './watchdog.ts';

// Why a job waits is worked out by the peer that is asked, so it costs no log entries.

/** Why the job would not fit even if the machines were empty. */
export function whyNever(view: ClusterView, spec: JobSpec, empty = binsOf(view, () => false)): string | undefined {
  const reason = whyUnfit(prepareTasks(spec.tasks), empty);
  return reason && `no machine could ever hold it (${reason}); it waits for the cluster to change`;
}

/** For the jobs of one answer: it remembers what it has worked out. */
export function createJobViewer(view: ClusterView, wall: number): (job: JobRecord) => JobView {
  const { state } = view;
  const byDemand = new Map<string, string>();
  let bins: Record<'empty' | 'withoutJobs' | 'actual', Bin[]> | undefined;

  function whyUnplaced(job: JobRecord, spec: JobSpec): string {
    bins ??= { empty: binsOf(view, () => false), withoutJobs: binsWithoutJobs(view), actual: binsOf(view) };
    const obstacle =
      whyNever(view, spec, bins.empty) ?? unmetDependency(state, spec)?.reason ?? awaitedTurn(state, spec);
    if (obstacle !== undefined) return obstacle;
    if (settingsOf(state).strategy === 'node-pinned' && !isNodePinned(spec))
      return 'the node-pinned strategy needs a node for every task';
    const tasks = prepareTasks(spec.tasks, job.avoid);
    const lasting = whyUnfit(tasks, bins.withoutJobs);
    if (lasting !== undefined) return `would not fit even without other jobs (${lasting})`;
    const lack = whyUnfit(tasks, bins.actual);
    return lack ? `waits for resources (${lack})` : 'waits for the next batch, or behind an earlier job or a service';
  }

  function whyQueued(job: JobRecord, spec: JobSpec): string {
    if (job.notBefore > wall) return `waits to be retried (${job.reason})`;
    const taken = takenName(state, job);
    if (taken !== undefined) return `waits until the task called ${taken} is removed`;
    const demand = demandOf(spec, job);
    if (!byDemand.has(demand)) byDemand.set(demand, whyUnplaced(job, spec));
    return `${byDemand.get(demand)}${job.history.at(-1)?.outcome === 'requeued' ? `; ${job.reason}` : ''}`;
  }

  function evictionOf([run]: JobRecord['runs']): string | undefined {
    const slotState = run && state.tasks.get(run.id)?.slots[0]?.state;
    return slotState?.kind === 'closed' && slotState.evicted ? `waits for room; ${slotState.reason}` : undefined;
  }

  function handOverOf({ tasks }: JobSpec, runs: JobRecord['runs']): string | undefined {
    for (const [i, run] of runs.entries()) {
      const task = run.state === 'running' ? state.tasks.get(run.id) : undefined;
      const name = tasks[i]?.sharedVolumes;
      if (name !== undefined && task?.slots[0]?.state.kind === 'pending')
        return `waits until the shared volumes ${name} are released and placed; see task-org why ${task.spec.name}`;
    }
    return undefined;
  }

  return (job) => {
    const spec = specOf(state, job);
    const { name, submission, strategy, submittedAt, placedAt, finishedAt, history } = job;
    const runs = job.state === 'queued' ? [] : job.runs;
    const replicas = runs.map((run) => (run.state === 'running' ? replicaOf(view, run) : undefined));
    const problem =
      replicas.find((one) => one?.error)?.error || evictionOf(runs) || handOverOf(spec, runs) || job.reason;
    const starts = [job, ...replicas].flatMap((one) => one?.startedAt ?? []);
    return {
      name,
      submission,
      strategy,
      submittedAt,
      placedAt,
      finishedAt,
      history,
      state: job.state,
      reason: job.state === 'queued' ? whyQueued(job, spec) : problem,
      exitCode:
        job.state === 'succeeded'
          ? 0
          : job.state === 'failed'
            ? (runs.find((run) => run.state === 'failed')?.exitCode ?? null)
            : null,
      priority: spec.priority,
      attempts: job.attempt,
      startedAt: starts.length > 0 ? Math.min(...starts) : null,
      tasks: spec.tasks.map((one, i) => {
        const task = one.spec;
        const run = runs[i];
        const { cpus, cpuset = [], memoryBytes } = run ?? task;
        return {
          name: task.name,
          task: shownTaskName(name, one),
          state: run?.state === 'running' && !replicas[i]?.startedAt ? 'starting' : (run?.state ?? job.state),
          node: run ? peerName(state, run.node) : null,
          cpus,
          cpuset: cpuset.join(','),
          memoryBytes,
          exitCode: run?.exitCode ?? null,
          endedAt: run?.endedAt ?? null,
        };
      }),
    };
  };
}
