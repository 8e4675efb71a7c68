import { readdir, rm } from 'node:fs/promises';
import { join } from 'node:path';
import type { FeatureContext } from '#features/context.ts';
import { taskIdPrefix } from '../core/attempts.ts';
import { jobs } from '../core/records.ts';

// What finished jobs leave on their machine: work directories, and the output that release 0.2.0 kept in `job-logs/TASKID`.

/** Deletes both for the jobs that were removed. */
export async function pruneLeftovers({ dataDir, driver }: FeatureContext, stopped: AbortSignal): Promise<void> {
  // Attempt 0 marks a stateful task, whose data outlives it.
  for (const [dir, pattern] of [
    ['job-logs', /^(batch-\d+-\d+)-\d+-/],
    ['work', /^(batch-\d+-\d+)-[1-9]\d*-\d+\.0$/],
  ] as const) {
    const names = (await readdir(join(dataDir, dir)).catch(() => [])).filter((name) => pattern.test(name));
    if (names.length === 0 || !(await driver.readCurrent()).ok) continue;
    const kept = new Set(Array.from(jobs.all(driver.peer.state()).values(), taskIdPrefix));
    // A removed job's process may still be stopping.
    const present = new Set(driver.peer.replicas().map(({ taskId }) => `${taskId}.0`));
    for (const name of names)
      if (!stopped.aborted && !kept.has(pattern.exec(name)?.[1] ?? '') && !present.has(name))
        await rm(join(dataDir, dir, name), { recursive: true, force: true });
  }
}
