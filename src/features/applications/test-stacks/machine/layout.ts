import { readdirSync } from 'node:fs';
import { join } from 'node:path';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { hasErrno } from '#model/errors.ts';

// Everything that a test stack has on its machine is below one directory, which has the name that released agents use:
//
//   stack-copies/NAME/data            the `dataRoot` of its tasks
//                    /layers/ID       the private layer of a mounted part or a host path, and its mount points
//                    /tasks/KIND/ID   one empty directory for each task that was started, by runtime

export const testStacksDirectory = (dataDir: string): string => join(dataDir, 'stack-copies');
export const testStackDirectory = (dataDir: string, name: string): string => join(testStacksDirectory(dataDir), name);
export const dataRootIn = (dir: string): string => join(dir, 'data');
export const layerIn = (dir: string, id: string): string => join(dir, 'layers', id);
export const tasksIn = (dir: string, runtime: string): string => join(dir, 'tasks', runtime);

/** Leaves a replica that does not belong to a test stack as it is. */
export function withTestStackRoot(dataDir: string, replica: DesiredReplica): DesiredReplica {
  const { copyOf, stack } = replica.spec;
  return copyOf && stack !== undefined
    ? { ...replica, dataRoot: dataRootIn(testStackDirectory(dataDir, stack)) }
    : replica;
}

/** Empty if the directory does not exist. It must not be a mount. */
export function namesIn(dir: string): string[] {
  try {
    return readdirSync(dir);
  } catch (error) {
    if (hasErrno(error, 'ENOENT')) return [];
    throw error;
  }
}
