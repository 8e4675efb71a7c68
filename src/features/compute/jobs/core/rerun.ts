import { Type } from 'typebox';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import { OK, type Refusal, refused } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import { isFinished, JobName, type JobRecord } from '../model.ts';
import { withPastAttempt } from './attempts.ts';
import { byArrival, indexOf, jobsNamed, putJob, schedules, settingsOf, specOf, unmetDependency } from './records.ts';

/** Refuses a rerun that its dependencies would cancel at once. */
function dependencyRefusal(state: ClusterState, job: JobRecord): Refusal | undefined {
  const spec = specOf(state, job);
  // A later job of the same name is another job, and may itself depend on this one.
  const gone = spec.dependsOn.find((one) => (jobsNamed(state, one.job)[0]?.index ?? Infinity) > job.index);
  if (gone) return refused('refused', `its dependency ${gone.job} has been removed; submit both again`);
  const unmet = unmetDependency(state, spec);
  return unmet?.hopeless ? refused('refused', `${unmet.reason}; rerun that first`) : undefined;
}

/** A running job may not have fetched the outputs of its dependencies yet, and a rerun drops them. */
function dependentRefusal(state: ClusterState, chosen: readonly JobRecord[]): Refusal | undefined {
  const names = new Set(chosen.flatMap(({ name, submission }) => [name, submission]));
  const [first] = [...indexOf(state).running.values()]
    .filter((job) => specOf(state, job).dependsOn.some((one) => names.has(one.job)))
    .sort(byArrival);
  return first && refused('refused', `the running job ${first.name} depends on it; wait for that, or cancel it first`);
}

/** Queues finished jobs again under their own names. Attempts keep counting, so no task id or attempt is used twice. */
export const rerunJob = defineCommand({
  name: 'job.rerun',
  schema: Closed({ name: JobName, failedOnly: Type.Boolean(), requestId: Str(64) }),
  apply: (c, { name, failedOnly, requestId }) => {
    const { state } = c;
    if (schedules.get(state, name)) return refused('refused', 'it is a schedule; name one of its jobs');
    const named = jobsNamed(state, name);
    if (named.length === 0) return refused('not_found', 'no such job');
    if (named.some((job) => job.rerunId === requestId)) return OK;
    const unfinished = failedOnly ? undefined : named.find((job) => !isFinished(job));
    if (unfinished) return refused('refused', `${unfinished.name} has not finished; wait for it, or cancel it first`);
    const chosen = named.filter((job) => isFinished(job) && !(failedOnly && job.state === 'succeeded'));
    if (chosen[0] === undefined) return OK;
    const refusal = dependencyRefusal(state, chosen[0]) ?? dependentRefusal(state, chosen);
    if (refusal) return refusal;
    const { queued } = indexOf(state);
    const { maxQueued } = settingsOf(state);
    if (queued + chosen.length > maxQueued)
      return refused('limit', `busy: the queue holds ${queued} of ${maxQueued} jobs`);
    for (const job of chosen)
      putJob(c, {
        ...job,
        state: 'queued',
        reason: '',
        failures: 0,
        losses: 0,
        avoid: [],
        submittedAt: c.at,
        notBefore: 0,
        finishedAt: null,
        history: withPastAttempt(state, job, job.state, job.finishedAt ?? c.at),
        rerunId: requestId,
      });
    addEvent(c, 'job.requeued', name, `job ${name} is queued again: by request`);
    return OK;
  },
});
