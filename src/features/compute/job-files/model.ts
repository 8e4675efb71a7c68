import { shortList } from '#model/short-list.ts';
import type { JobFileList } from './schemas.ts';

export const INPUT_LIMITS = {
  /** The script, the inputs and standard input of one job. */
  sizeBytes: 10 * 1024 ** 3,
  /** Files, directories and links. */
  entries: 100_000,
  /** Recorded in the cluster. */
  uploads: 50_000,
  /** Received by one peer at a time. Further ones wait. */
  concurrentUploads: 4,
  /** How long an upload waits for its job. */
  unusedMs: 3_600_000,
} as const;

export const OUTPUT_LIMITS = {
  /** Of one task. */
  sizeBytes: 10 * 1024 ** 3,
  /** Files, directories and links of one task. */
  entries: 100_000,
  problemChars: 300,
  /** Files in a listing. */
  listed: 1000,
  /** Jobs that a listing names as incomplete. */
  listedJobs: 100,
} as const;

/** Where a job finds the outputs of those it depends on, in its work directory. */
export const DEPENDENCY_DIRECTORY = 'deps';
export const METHOD_LIST = 'job-files.list';

/** The only part of a snapshot of job files. */
export const FILES_PART = 'work';

const NAMED_JOBS = 3;

export function describeIncomplete(list: Pick<JobFileList, 'incomplete' | 'incompleteJobs'>): string {
  const named = list.incomplete
    .slice(0, NAMED_JOBS)
    .map(({ job, state, reason }) => `${job} (${state}${reason && `: ${reason}`})`);
  return `the outputs are incomplete: ${shortList(named, NAMED_JOBS, list.incompleteJobs)}`;
}
