/** As `statfs` reports it. */
export interface DiskSpace {
  readonly bsize: number;
  readonly blocks: number;
  /** Without the blocks that only root may use, because containers often run as other users. */
  readonly bavail: number;
  /** Including those. */
  readonly bfree?: number;
  /** 0 where inodes are allocated on demand. */
  readonly files: number;
  readonly ffree: number;
}

/** Plans show the space of data of this size: always, or only if it does not fit. */
export const PLANNED_BYTES = { always: 2 ** 30, ifShort: 64 * 2 ** 20 } as const;
