import type { LocalStamp } from '../core/backup/start.ts';
import type { DataSetId } from '../model/backups.ts';
import type { DataPart } from './data-trees.ts';

/** What this machine remembers of the data on its disk, durable with every call. */
export interface LocalData {
  /** Undefined also where somebody removed the data by hand, or rolled back the data or the stamp without the other. */
  stamp(set: DataSetId): Promise<LocalStamp | undefined>;
  /** As they were written: whether the data is there still, `stamp` says. */
  stamps(): Promise<readonly LocalStamp[]>;
  write(stamp: LocalStamp): Promise<void>;
  forget(set: DataSetId): Promise<void>;
  /**
   * Moves what stands in the parts' directories beside them, within the same disk, and remembers it until `discard`; the
   * directories are empty afterwards. Undefined when there was nothing in them. A crash in between loses nothing and is gone on
   * with by the next call.
   */
  setAside(stamp: LocalStamp, parts: readonly DataPart[]): Promise<AsideData | undefined>;
  /** Data set aside and not discarded yet, oldest first. */
  aside(): Promise<readonly AsideData[]>;
  discard(aside: AsideData): Promise<void>;
}

export interface AsideData {
  readonly id: string;
  readonly stamp: LocalStamp;
  /** Where it stands now. */
  readonly parts: readonly DataPart[];
}
