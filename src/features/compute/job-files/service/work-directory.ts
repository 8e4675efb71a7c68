import { join } from 'node:path';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import type { ClusterState } from '#core/state/types.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskId } from '#model/ids.ts';
import type { OnProgress } from '#model/progress.ts';
import type { FeatureContext } from '#features/context.ts';
import { indexOf, specOf } from '#features/compute/jobs/core.ts';
import type { JobRecord, JobSpec } from '#features/compute/jobs/model.ts';

export interface RunningJob {
  readonly job: JobRecord;
  readonly spec: JobSpec;
}

/**
 * Returns a function that adds files to the work directory of a job's task, or undefined if it has none for this job. `dir` is a
 * staging directory with what was added before, which may include symbolic links.
 */
export type WorkContent = (
  state: ClusterState,
  job: RunningJob,
) => ((dir: string, signal: AbortSignal, onProgress: OnProgress) => Promise<void>) | undefined;

/** The path of a replica's work directory on this machine. */
export type WorkDirectoryOf = (replica: DesiredReplica, signal: AbortSignal) => Promise<string>;

export function jobOfTask(state: ClusterState, id: TaskId): RunningJob | undefined {
  const job = indexOf(state).byTask.get(id);
  return job && { job, spec: specOf(state, job) };
}

/** Has a directory for each task whose work directory was filled. It holds standard input, and a container's work directory. */
export const tasksDirectory = (dataDir: string): string => join(dataDir, 'job-files');

export const createWorkDirectoryOf =
  ({ dataDir, runtime }: FeatureContext, withDataRoot: (replica: DesiredReplica) => DesiredReplica): WorkDirectoryOf =>
  async (replica, signal) => {
    if (replica.spec.runtime === 'docker') return join(tasksDirectory(dataDir), replica.taskId, 'work');
    const rooted = replica.dataRoot === undefined ? withDataRoot(replica) : replica;
    const parts = await runtime('process')?.dataParts({ ...rooted, spec: { ...rooted.spec, volumes: [] } }, signal);
    const work = parts?.find(({ name }) => name === 'work');
    if (work === undefined) throw new TaskOrgError('no_runtime', 'this machine has no process runtime');
    return work.path;
  };
