import { join } from 'node:path';
import { BroadcastChannel } from 'node:worker_threads';
import { defaultQuotaOf, ledgerOf, reserveFor } from '#core/space/ledger.ts';
import { TaskOrgError } from '#model/errors.ts';
import { formatBytes } from '#model/human-units.ts';
import type { ChunkUsage } from '#ports/chunk-store.ts';
import { type Layout, shardsOf } from './layout.ts';

// Usage is measured instead of counted, so no counter can be wrong after a crash or between threads. Ids are hashes and fill the
// shards evenly, so a few shards give the size of all.

/** Sample size, for an error of about 1.5 %. A smaller store is measured exactly. */
const SAMPLE_FILES = 4096;
const BLOCK_BYTES = 4096;
/** While space is plentiful, usage is measured again after this many bytes. */
const REMEASURE_BYTES = 256 * 1024 * 1024;

export interface QuotaOptions {
  /** The most that the store may use. Null: half of the disk. */
  readonly quotaBytes: number | null;
  /** Disk space that the store leaves free. Null: 5 % of the disk, at most 8 GiB. */
  readonly ballastBytes: number | null;
}

export const diskBytes = (sizeBytes: number): number => Math.ceil(sizeBytes / BLOCK_BYTES) * BLOCK_BYTES;

export function measureUsage(layout: Layout, options: QuotaOptions): ChunkUsage {
  let seenBytes = 0;
  let seen = 0;
  let sampled = 0;
  const shards = shardsOf(layout);
  while (sampled < shards.length && seen < SAMPLE_FILES) {
    const shard = join(layout.dir, shards[sampled++] as string);
    for (const name of layout.host.readdirSync(shard)) {
      // The chunk may have been collected meanwhile.
      seenBytes += diskBytes(layout.host.statSync(`${shard}/${name}`, { throwIfNoEntry: false })?.size ?? 0);
      seen += 1;
    }
  }
  const share = sampled / Math.max(1, shards.length) || 1;
  const disk = layout.host.statfsSync(layout.dir);
  const ledger = ledgerOf(disk);
  const quotaBytes = options.quotaBytes ?? defaultQuotaOf(ledger);
  const ballastBytes = options.ballastBytes ?? reserveFor('backup', ledger);
  const { freeBytes } = ledger;
  const usedBytes = Math.round(seenBytes / share);
  return {
    usedBytes,
    chunks: Math.round(seen / share),
    quotaBytes,
    ballastBytes,
    freeBytes,
    availableBytes: Math.max(0, Math.min(quotaBytes - usedBytes, freeBytes - ballastBytes)),
  };
}

/** One thread's view of the remaining space. */
export class Quota {
  readonly #layout: Layout;
  readonly #options: QuotaOptions;
  /** Bytes that may be written before the next measurement. */
  #granted = 0;
  #ballastBytes = 0;

  constructor(layout: Layout, options: QuotaOptions) {
    this.#layout = layout;
    this.#options = options;
  }

  /** Call before writing a chunk. `pendingBytes` are this thread's chunks that are not in a shard yet. Throws disk_full. */
  claim(sizeBytes: number, pendingBytes: number): void {
    const size = diskBytes(sizeBytes);
    // Other programs may have filled the disk since the measurement.
    const { bavail, bsize } = this.#layout.host.statfsSync(this.#layout.dir);
    if (Math.min(this.#granted, bavail * bsize - this.#ballastBytes) < size) {
      const usage = measureUsage(this.#layout, this.#options);
      const available = Math.min(
        usage.quotaBytes - usage.usedBytes - pendingBytes,
        usage.freeBytes - usage.ballastBytes,
      );
      this.#ballastBytes = usage.ballastBytes;
      if (available < size) {
        announceRefusal({ dir: this.#layout.dir, pendingBytes });
        throw full(usage);
      }
      // Other threads write too, so measure more often as space runs out.
      this.#granted = Math.max(size, Math.min(available / 8, REMEASURE_BYTES));
    }
    this.#granted -= size;
  }
}

/** Many threads write chunks, and the agent makes room for all of them. */
const REFUSALS = 'task-org chunk refusals';

interface Refusal {
  /** Of the store. */
  readonly dir: string;
  /** What the thread has written, but a measurement of the store does not show yet. */
  readonly pendingBytes: number;
}

function announceRefusal(refusal: Refusal): void {
  const channel = new BroadcastChannel(REFUSALS);
  channel.postMessage(refusal);
  channel.close();
}

/** Calls `listener` whenever a thread of this process refuses a chunk for lack of space. */
export function watchRefusals(listener: (refusal: Refusal) => void): { close(): void } {
  const channel = new BroadcastChannel(REFUSALS);
  channel.onmessage = ({ data }) => listener(data as Refusal);
  channel.unref();
  return channel;
}

function full(usage: ChunkUsage): TaskOrgError {
  const byBallast = usage.freeBytes - usage.ballastBytes < usage.quotaBytes - usage.usedBytes;
  return new TaskOrgError(
    'disk_full',
    byBallast
      ? `no new data is stored: ${formatBytes(usage.freeBytes)} of the disk are free, ${formatBytes(usage.ballastBytes)} are kept free`
      : `no new data is stored: the store uses ${formatBytes(usage.usedBytes)} of its quota of ${formatBytes(usage.quotaBytes)}`,
    {
      kind: byBallast ? undefined : 'over_quota',
      retryable: true,
      hint: byBallast
        ? 'free some space on the disk of the data directory, or lower data.keepFree; data that is there is unharmed'
        : 'keep fewer backups, or raise the quota; data that is there is unharmed',
    },
  );
}
