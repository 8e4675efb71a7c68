import { randomUUID } from 'node:crypto';
import { setTimeout as delay } from 'node:timers/promises';
import type { ApiClient } from '../../../client/api-client.ts';
import { hasCode, TaskOrgError } from '../../../model/errors.ts';
import { note } from '../../../terminal/output.ts';
import { Poll } from '../../../terminal/poll.ts';
import { isFinished } from '../model.ts';
import type { JobAccepted, JobDetail, JobPage, JobView } from '../schemas.ts';

const SUBMIT_TRIES = 4;
const PROGRESS_MS = 5000;
const RECONNECT_EVERY_MS = 500;
const RECONNECT_MS = 30_000;

export const jobPath = (name: string): string => `/v1/jobs/${encodeURIComponent(name)}`;

/** Repeats the request, under one id, while the master changes. */
export async function postJob(client: ApiClient, document: unknown): Promise<JobAccepted> {
  const id = randomUUID();
  for (let tries = 1; ; tries++) {
    try {
      return await client.json<JobAccepted>('POST', `/v1/jobs?id=${id}`, document);
    } catch (error) {
      if (tries === SUBMIT_TRIES || !hasCode(error, 'no_master', 'timeout')) throw error;
      await delay(250);
    }
  }
}

export async function fetchJobs(client: Pick<ApiClient, 'get'>, prefix = ''): Promise<JobView[]> {
  const items: JobView[] = [];
  const query = new URLSearchParams({ prefix });
  for (;;) {
    const page = await client.get<JobPage>(`/v1/jobs?${query}`);
    items.push(...page.items);
    if (page.next === null && !page.hasQuorum)
      note('warning: this peer cannot reach a majority; the list may be out of date');
    if (page.next === null) return items;
    query.set('after', page.next);
  }
}

export function describeJob(name: string, job: JobDetail): string {
  if (job.name === name) return `${name}: ${job.state}${job.reason && `: ${job.reason}`}`;
  return `${name}: ${Object.entries(job.counts)
    .map(([state, count]) => `${count} ${state}`)
    .join(', ')}`;
}

/** Reports progress on standard error, and outlasts a restart of the agent. `deadline`: milliseconds since the epoch. */
export async function waitForJob(client: ApiClient, name: string, deadline = Infinity): Promise<JobDetail> {
  let job = await client.get<JobDetail>(jobPath(name));
  // The agent holds each request, so this pauses only while the agent is away.
  for (const poll = new Poll(RECONNECT_EVERY_MS, RECONNECT_MS); !isFinished(job); ) {
    const waitMs = Math.min(PROGRESS_MS, deadline - Date.now());
    if (waitMs <= 0)
      throw new TaskOrgError('timeout', `stopped waiting for ${describeJob(name, job)}`, {
        hint: `the job goes on; task-org job cancel ${name} ends it`,
      });
    try {
      job = await client.get<JobDetail>(`${jobPath(name)}?waitMs=${waitMs}`);
      poll.restart();
    } catch (error) {
      if (!hasCode(error, 'unreachable') || poll.isOverdue) throw error;
      await poll.pause();
    }
    if (!isFinished(job) && poll.isNew(describeJob(name, job))) note(describeJob(name, job));
  }
  return job;
}

export const exitCodeOf = ({ state, exitCode }: JobView): number =>
  state === 'succeeded' ? 0 : state === 'timed-out' ? 124 : (exitCode ?? 1) % 256 || 1;
