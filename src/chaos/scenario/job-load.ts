import { loadFetchJobs } from '#features/compute/jobs/cli.ts';
import { isFinished } from '#features/compute/jobs/model.ts';
import { type Arrival, buildReport, planStress, type Range, STRESS_DEFAULTS } from '#features/compute/jobs/client.ts';
import type { JobView } from '#features/compute/jobs/schemas.ts';
import type { Fleet } from './fleet.ts';
import { BUSYBOX_IMAGE } from './hosts/image.ts';
import { durationMs, type ScenarioDocument } from './schema.ts';
import type { ReplicaRun, ScenarioStage, StageJobs } from './types.ts';
import type { Finding } from './verdict.ts';

// The `stress` part of a scenario: batch jobs, submitted through any live peer.

const NAME = 'stress';
const POLL_MS = 500;
/** The run is given up when no job has finished for this long, beyond the longest run time. */
const STALL_MS = 60_000;

/** Job tasks end by themselves, so they are not judged as services. Witnesses know a task by its name or by its id. */
export const isJobRun = ({ task }: ReplicaRun): boolean => /^(batch(-\d+){4}|stress-\d+_task\d+)$/.test(task);

function rangeOf<T>(value: T | T[], read: (one: T) => number): Range {
  const ends = (Array.isArray(value) ? value : [value]).map(read);
  return [Math.min(...ends), Math.max(...ends)];
}

export function arrivalsOf({ stress, topology }: ScenarioDocument, stage: ScenarioStage, seed: string): Arrival[] {
  if (stress === undefined) return [];
  return planStress({
    ...STRESS_DEFAULTS,
    ...stress,
    name: NAME,
    seed,
    durationMs: durationMs(stress.duration),
    tasks: rangeOf(stress.tasks ?? 1, Number),
    cpus: rangeOf(stress.cpus ?? 1, Number),
    runMs: rangeOf(stress.runTime ?? '1s', durationMs),
    image: stage.kind === 'hosts' && topology.runtime === 'docker' ? BUSYBOX_IMAGE : undefined,
  });
}

/** Waits for the queue to drain. A job that was planned and did not succeed counts as lost. */
export async function judgeJobs(
  { stress, expectations }: ScenarioDocument,
  stage: ScenarioStage,
  planned: number,
): Promise<Finding> {
  const patienceMs = STALL_MS + rangeOf(stress?.runTime ?? 0, durationMs)[1];
  let finished: JobView[] = [];
  for (let progressAt = stage.now(); finished.length < planned && stage.now() - progressAt < patienceMs;) {
    await stage.waitUntil(stage.now() + POLL_MS);
    const now = (await stage.jobs?.list())?.filter(isFinished) ?? [];
    if (now.length > finished.length) [finished, progressAt] = [now, stage.now()];
  }
  const lost = planned - finished.filter((job) => job.state === 'succeeded').length;
  const times = buildReport(finished, new Map()).strategies.map(
    ({ waitMs, totalMs }) => `wait p50 ${waitMs.percentiles[50]} ms, total p90 ${totalMs.percentiles[90]} ms`,
  );
  const { jobsLost = 0 } = expectations;
  return {
    what: 'jobs lost',
    expected: `<= ${jobsLost}`,
    happened: [`${lost} of ${planned}`, `${finished.filter((job) => job.attempts > 1).length} retried`, ...times].join(
      '; ',
    ),
    held: lost <= jobsLost,
  };
}

export const fleetJobs = (fleet: Fleet): StageJobs => ({
  setStrategy: (strategy) => fleet.request('PUT', '/v1/scheduler', { strategy }),
  submit: (document) => fleet.request('POST', `/v1/jobs?id=${document.name}`, document),
  list: async () => (await loadFetchJobs())({ get: (path) => fleet.request('GET', path) }),
});
