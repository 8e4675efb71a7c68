import { execFile } from 'node:child_process';
import { stat, truncate } from 'node:fs/promises';
import { join } from 'node:path';
import { promisify } from 'node:util';

// `DATA-DIR/reserve`: allocated blocks without content, which the peer frees when its store finds the disk full.

/** Enough to reopen the store. The rest stays allocated, because whatever filled the disk may take freed space first. */
const STEP_BYTES = 8 * 2 ** 20;

const fileOf = (dataDir: string): string => join(dataDir, 'reserve');

const sizeOf = async (dataDir: string): Promise<number> =>
  (await stat(fileOf(dataDir)).catch(() => undefined))?.size ?? 0;

/** Throws if there is no `fallocate`, or the file system does not support it. */
export async function takeReserve(dataDir: string, sizeBytes: number, signal: AbortSignal): Promise<void> {
  if ((await sizeOf(dataDir)) >= sizeBytes) return;
  await promisify(execFile)('fallocate', ['-l', String(sizeBytes), fileOf(dataDir)], { signal });
}

/** Frees the next part. False if nothing was left. */
export async function releaseReserve(dataDir: string): Promise<boolean> {
  const sizeBytes = await sizeOf(dataDir);
  if (sizeBytes > 0) await truncate(fileOf(dataDir), Math.max(0, sizeBytes - STEP_BYTES));
  return sizeBytes > 0;
}
