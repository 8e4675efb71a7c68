import type { ApiClient } from '#client/api-client.ts';
import { getWithRetry, type WaitOptions } from '#client/wait.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { JobDetail } from '../schemas.ts';

/** The agent holds each request for this long. */
const PROGRESS_MS = 5000;

export const jobPath = (name: string): string => `/v1/jobs/${encodeURIComponent(name)}`;

export function describeJob(name: string, job: JobDetail): string {
  if (job.name === name) return `${name}: ${job.state}${job.reason && `: ${job.reason}`}`;
  return `${name}: ${Object.entries(job.counts)
    .map(([state, count]) => `${count} ${state}`)
    .join(', ')}`;
}

/** Resolves when the job, or every job of an array, has a result of any kind. Outlasts a restart of the agent. */
export async function untilJobEnds(
  client: ApiClient,
  name: string,
  { timeoutMs = Infinity, signal, onProgress }: WaitOptions = {},
): Promise<JobDetail> {
  const deadline = Date.now() + timeoutMs;
  let job = await client.get<JobDetail>(jobPath(name), signal);
  for (let shown = ''; job.finishedAt === null;) {
    const waitMs = Math.ceil(Math.min(PROGRESS_MS, deadline - Date.now()));
    if (waitMs <= 0)
      throw new TaskOrgError('timeout', `stopped waiting for ${describeJob(name, job)}`, {
        hint: `the job goes on; task-org job cancel ${name} ends it`,
      });
    job = await getWithRetry<JobDetail>(client, `${jobPath(name)}?waitMs=${waitMs}`, deadline, signal);
    const text = describeJob(name, job);
    if (job.finishedAt === null && text !== shown) onProgress?.(text);
    shown = text;
  }
  return job;
}
