import { spawn, spawnSync } from 'node:child_process';
import type { StoreHost } from './host.ts';

/**
 * From so many files on, one syncfs(2) is cheaper than an fsync for each: measured 2 ms each on ext4, against 24 us a file in a
 * batch of 5000. Node has no syncfs, coreutils and busybox have.
 */
const BATCH = 32;
const SYNC_TIMEOUT_MS = 600_000;

/**
 * The disk begins with what was written to it, while more is on its way: a flush, which waits for all of it, has less to wait for then.
 * `ended`: what was there at the call is durable now; or not, where there is no such program, or the disk fails. To be waited for before
 * the next.
 */
export function syncInBackground(dir: string, ended: (isDurable: boolean) => void): void {
  if (process.platform !== 'linux') return;
  spawn('sync', ['-f', dir], { stdio: 'ignore' })
    .on('error', () => ended(false))
    .on('exit', (code) => ended(code === 0))
    .unref();
}

/** Files or directories, all on the file system of `dir`, are on disk when this returns. Throws as fsync does. */
export function makeDurable(host: StoreHost, paths: readonly string[], dir: string, oneByOne = false): void {
  if (!oneByOne && paths.length >= BATCH && process.platform === 'linux') {
    const sync = spawnSync('sync', ['-f', dir], { stdio: 'ignore', timeout: SYNC_TIMEOUT_MS });
    if (sync.status === 0) return;
    // No such program or option, or an error of the disk: one by one works, or tells which it is.
  }
  for (const path of paths) {
    const fd = host.openSync(path, 'r');
    try {
      host.fsyncSync(fd);
    } finally {
      host.closeSync(fd);
    }
  }
}
