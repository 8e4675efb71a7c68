import { createHash } from 'node:crypto';
import { accessSync, constants, mkdirSync, realpathSync, rmSync } from 'node:fs';
import { join } from 'node:path';
import { killNamed, readProcessFile } from '../adapters/process/process-file.ts';

const RUNTIME_ROOT = '/run/task-org';

/**
 * Creates the directory for the registry and the guard's files. They are rewritten at every renewal and void after a reboot,
 * so they belong on the runtime tmpfs, which a full disk does not affect. Falls back to `DATA-DIR/run` for a user who may not
 * write there.
 */
export function openLeaseDir(dataDir: string): string {
  try {
    const dir = join(RUNTIME_ROOT, createHash('sha256').update(realpathSync(dataDir)).digest('hex').slice(0, 16));
    mkdirSync(dir, { recursive: true, mode: 0o700 });
    accessSync(dir, constants.W_OK);
    return dir;
  } catch {
    return join(dataDir, 'run');
  }
}

/** Ends the guard that works from `dir` and removes its files. Only once another guard has taken over its replicas. */
export function retireLeaseFiles(dir: string): void {
  killNamed(readProcessFile(join(dir, 'guard.pid')));
  for (const name of ['registry.json', 'guard', 'guard.sh', 'guard.pid']) rmSync(join(dir, name), { force: true });
}
