import { rmdir } from 'node:fs/promises';
import { releaseDataRoot } from '#adapters/docker/data-root-cleanup.ts';
import { EngineApi } from '#adapters/docker/engine-api.ts';
import { tryProgram } from '#adapters/process/run-program.ts';
import { removeTree } from '#features/compute/job-files/service.ts';
import { unmountBelow } from '../mount/snapshot-mount.ts';
import { testStacksDirectory, testStackDirectory, namesIn, tasksIn } from './layout.ts';

/**
 * Removes what a test stack has on this machine, once its containers are gone. Every step can be repeated. The directory goes last,
 * because it is how a later attempt finds the rest.
 */
export async function removeTestStackData(dataDir: string, name: string, nodeIds: readonly string[]): Promise<void> {
  const dir = testStackDirectory(dataDir, name);
  if (namesIn(tasksIn(dir, 'docker')).length > 0) await releaseDataRoot(new EngineApi(), nodeIds, dir);
  // This throws if a mount remains. Besides, a deletion in an overlay cannot reach the host's files.
  await unmountBelow(dir);
  // A program does the bulk, to keep it off the event loop. An ordinary user must then still open read-only directories.
  await tryProgram(['rm', '-rf', dir]);
  await removeTree(dir);
  await rmdir(testStacksDirectory(dataDir)).catch(() => {});
}
