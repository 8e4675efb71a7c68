import { spawn, spawnSync } from 'node:child_process';
import type { StoreHost } from './host.ts';

/**
 * From this many files on, one syncfs(2) is cheaper than an fsync each: on ext4, 2 ms per fsync against 24 us per file in a batch
 * of 5000. Node has no syncfs, so this runs `sync -f` from coreutils or busybox.
 */
const BATCH = 32;
const SYNC_TIMEOUT_MS = 600_000;

/**
 * Starts syncing the file system, so that a later flush has less to wait for. `isDurable` is true if everything written before
 * the call is on disk, and false if `sync` is missing or the disk failed. Wait for `ended` before calling this again.
 */
export function syncInBackground(dir: string, ended: (isDurable: boolean) => void): void {
  if (process.platform !== 'linux') return;
  spawn('sync', ['-f', dir], { stdio: 'ignore' })
    .on('error', () => ended(false))
    .on('exit', (code) => ended(code === 0))
    .unref();
}

/** Syncs files or directories, which must all be on the file system of `dir`. Throws like fsync. */
export function makeDurable(host: StoreHost, paths: readonly string[], dir: string, oneByOne = false): void {
  if (!oneByOne && paths.length >= BATCH && process.platform === 'linux') {
    const sync = spawnSync('sync', ['-f', dir], { stdio: 'ignore', timeout: SYNC_TIMEOUT_MS });
    if (sync.status === 0) return;
    // The program or its option is missing, or the disk failed. The fsyncs below then either succeed or report the error.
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
