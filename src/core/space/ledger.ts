import type { DataSize } from '#model/backups.ts';
import type { DiskSpace } from '#model/disk-space.ts';

// The ledger of one disk: what is free, what is promised, and the reserve that each use must leave. Every plan and every check of
// space asks `roomFor`. `give-way.ts` decides what is deleted when there is too little.

export interface Ledger {
  readonly sizeBytes: number;
  /** For ordinary users, because containers often do not run as root. */
  readonly freeBytes: number;
  /** Absent where inodes are allocated on demand. */
  readonly inodes?: { readonly total: number; readonly free: number };
  /** The setting `data.keepFree`. 0 or absent means its default. */
  readonly keepFreeBytes?: number;
  /** What `data.quota` leaves to the chunk store, if that is on this disk. It can be negative. */
  readonly quotaLeftBytes?: number;
  /** Space that was freed for a write which has not used it yet. Only standbys stay out of it, so it delays no other write. */
  readonly promisedBytes?: number;
}

type Disk = Pick<Ledger, 'sizeBytes' | 'keepFreeBytes'>;
type Measured = Pick<DiskSpace, 'blocks' | 'bavail' | 'bsize'> & Partial<DiskSpace>;

const MIB = 2 ** 20;
const shareOf = ({ sizeBytes }: Disk, share: number, maxBytes: number): number => Math.min(share * sizeBytes, maxBytes);
const fullAt = (disk: Disk): number => shareOf(disk, 0.02, 256 * MIB);
const keepFree = (disk: Disk): number => disk.keepFreeBytes || shareOf(disk, 0.05, 8192 * MIB);

/** Things give way this many bytes before a limit is reached, so that a steady writer does not reach it meanwhile. */
export const marginOf = (disk: Disk): number => shareOf(disk, 0.05, 1024 * MIB);

/** The free space that each use leaves. */
const RESERVES = {
  /** The files of a plain volume, and an image that a task needs. With less, the disk counts as full. */
  files: fullAt,
  /** The copy of a replicated volume. It leaves room for the peer's own records. */
  copy: (disk) => shareOf(disk, 0.05, 256 * MIB),
  /** Data that a plan brings in. A new replicated volume has a journal of 128 MiB, and then stops growing like any copy. */
  'new-data': (disk) => Math.floor(shareOf(disk, 1 / 8, 384 * MIB)),
  /** Chunks, which also count against `data.quota`. */
  backup: keepFree,
  /** Image blocks and other temporary chunks. */
  cache: keepFree,
  upgrade: (disk) => Math.max(keepFree(disk), fullAt(disk)),
  /** With the margin, even a tiny standby is gone before backups are refused or the disk counts as full. */
  standby: (disk) => keepFree(disk) + marginOf(disk),
  /** Images that no task runs. */
  'old-image': ({ sizeBytes }) => 0.15 * sizeBytes,
  /** A further copy of a running task's image. The disk of a library is mostly full, and its failover needs the image all the same. */
  'spare-image': keepFree,
} satisfies Record<string, (disk: Disk) => number>;

export type Use = keyof typeof RESERVES;

export const reserveFor = (use: Use, disk: Disk): number => RESERVES[use](disk);

/** What `data.quota: 0` stands for. */
export const defaultQuotaOf = ({ sizeBytes }: Disk): number => sizeBytes / 2;

/** The bytes that a use may still take. Negative if its reserve is in use. */
export function roomFor(use: Use, ledger: Ledger): number {
  const { freeBytes, promisedBytes = 0, quotaLeftBytes = Number.POSITIVE_INFINITY } = ledger;
  const onDisk = freeBytes - reserveFor(use, ledger) - (use === 'standby' ? promisedBytes : 0);
  return use === 'backup' ? Math.min(onDisk, quotaLeftBytes) : onDisk;
}

export const ledgerOf = ({ blocks, bavail, bsize, files = 0, ffree = 0 }: Measured, keepFreeBytes = 0): Ledger => ({
  sizeBytes: blocks * bsize,
  freeBytes: bavail * bsize,
  keepFreeBytes,
  ...(files > 0 && { inodes: { total: files, free: ffree } }),
});

/** Another machine's disk, by its facts. They do not include its settings. */
export const reportedLedger = (machine: {
  readonly resources: { readonly diskBytes: number };
  readonly load: { readonly diskUsedBytes: number };
}): Ledger => ({
  sizeBytes: machine.resources.diskBytes,
  freeBytes: Math.max(0, machine.resources.diskBytes - machine.load.diskUsedBytes),
});

/** A small file takes a whole block. */
const BLOCK_BYTES = 4096;
export const allocatedFor = ({ files, sizeBytes }: DataSize): number => sizeBytes + files * BLOCK_BYTES;

export const hasSpareInodes = ({ inodes }: Ledger, files: number): boolean =>
  inodes === undefined || inodes.free - Math.min(0.1 * inodes.total, 10_000) >= files;

/** A standby is created if as much again stays spare, and is kept while half as much is. `present` is the one that is there. */
export function hasRoomForStandby(ledger: Ledger, wanted: DataSize, present: DataSize | undefined): boolean {
  const needed = (amountOf: (size: DataSize) => number): number =>
    present ? Math.max(0, amountOf(wanted) - amountOf(present)) + amountOf(wanted) / 2 : 2 * amountOf(wanted);
  const neededFiles = needed(({ files }) => files);
  return hasSpareInodes(ledger, neededFiles) && roomFor('standby', ledger) >= needed(allocatedFor);
}

/** A disk that was full needs this many times the minimum, so that a few deleted files do not bring tasks back. */
const RECOVERY_FACTOR = 4;

/** The size of the `reserve` file, which the peer releases when it cannot write its records. */
export const reserveFileBytes = ({ blocks, bsize }: DiskSpace): number =>
  Math.min(32 * MIB, Math.floor(0.04 * blocks) * bsize);

/** What the file system has run out of. See docs/machine-faults.md. */
export function shortageOf(disk: DiskSpace, wasFull = false): 'space' | 'inodes' | undefined {
  const [ledger, factor] = [ledgerOf(disk), wasFull ? RECOVERY_FACTOR : 1];
  // The released reserve alone must not end the fault.
  if (ledger.freeBytes < factor * fullAt(ledger) + (wasFull ? reserveFileBytes(disk) : 0)) return 'space';
  const { inodes } = ledger;
  return inodes && inodes.free < factor * Math.min(1000, 0.02 * inodes.total) ? 'inodes' : undefined;
}
