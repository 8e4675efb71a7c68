import { MAX_VOLUME_BYTES } from '#model/task-replication.ts';

// What a primary and a copy say to each other, in order, over one connection. The primary's own disk gets the same messages.

/**
 * Logical time: the primary's term and a counter within it, in one number that only rises. 0 is "never".
 * A period is _confirmed_ once every member has been flushed in it.
 * A _checkpoint_ is a confirmed period that all later writes are marked with, or with a later one.
 */
export type Period = number;

export const PERIODS_PER_TERM = 2 ** 24;
export const firstPeriodOf = (term: number): Period => term * PERIODS_PER_TERM;

/** A write-intent mark: an extent's number, and the latest period in which it may have been written. */
export type ExtentMark = readonly [extent: number, period: Period];

/** How far a resync has come. Below `extent`, the copy differs from its primary only in extents that either has marked with `period` or later. */
export interface Bookmark {
  readonly extent: number;
  readonly period: Period;
}

/** Whether the bookmark covers an extent that has this mark. */
export const isCovered = (bookmark: Bookmark | undefined, [extent, period]: ExtentMark): boolean =>
  bookmark !== undefined && extent < bookmark.extent && period < bookmark.period;

export interface Geometry {
  /** The unit of change tracking. */
  readonly extentBytes: number;
  /** The unit of comparison and transfer in a resync. It divides `extentBytes`. */
  readonly pieceBytes: number;
  /** The end of the device. */
  readonly deviceBytes: number;
}

export const GEOMETRY: Geometry = {
  extentBytes: 16 * 1024 ** 2,
  pieceBytes: 256 * 1024,
  deviceBytes: MAX_VOLUME_BYTES,
};

export interface Range {
  readonly offset: number;
  readonly length: number;
}

/** The unit of checksums. Writes are whole blocks. */
export const BLOCK_BYTES = 4096;

export interface Write extends Range {
  /** Undefined: the range reads as zeros afterwards, and its space is freed. */
  readonly data: Uint8Array | undefined;
  /** Those of its blocks. Absent: the copy computes them. */
  readonly checksums?: Uint8Array | undefined;
  /** It is copied from the primary's image with the stored checksums, so that damage stays recognizable. */
  readonly isPiece?: true;
}

export interface Digest {
  /** Empty for a piece of zeros. */
  readonly hash: string;
  /** A block does not match the checksum that was stored when it was written. */
  readonly isDamaged: boolean;
}

export type ToCopy =
  | {
      readonly type: 'hello';
      readonly term: number;
      /** The checkpoint of a primary that is recovering from a crash. 0.8.0 ignores it. */
      readonly recoversFrom?: Period | undefined;
    }
  /** The primary's marks, which the copy merges into its own before a resync. */
  | { readonly type: 'marks'; readonly marks: readonly ExtentMark[] }
  /** `period` is 0 in a resync, whose extents are marked already. */
  | ({ readonly type: 'write'; readonly period: Period } & Write)
  /** The periods are 0 for a copy that is still being resynced. The bookmark, or its absence, replaces the copy's. */
  | {
      readonly type: 'flush';
      readonly period: Period;
      readonly checkpoint: Period;
      readonly confirmed: Period;
      readonly bookmark?: Bookmark | undefined;
    }
  /** It has acknowledged writes that the primary lacks. It is kept under another name, and the connection ends. */
  | { readonly type: 'set-aside' }
  | { readonly type: 'digest'; readonly piece: number }
  | { readonly type: 'read'; readonly piece: number };

/** Answers `hello`. */
export interface CopyReport {
  readonly type: 'state';
  readonly period: Period;
  readonly checkpoint: Period;
  readonly confirmed: Period;
  /** The extents that it may have written since its checkpoint, or since `recoversFrom` if that is earlier. */
  readonly changed: readonly ExtentMark[];
  /** Only in answer to `recoversFrom`: the copy has not crashed since it was last in sync. */
  readonly isSurvivor?: true;
  readonly bookmark?: Bookmark | undefined;
}

export type FromCopy =
  | CopyReport
  /** Answers the `count` oldest unanswered flushes. */
  | { readonly type: 'flushed'; readonly count: number }
  | ({ readonly type: 'digest'; readonly piece: number } & Digest)
  | { readonly type: 'data'; readonly piece: number; readonly data: Uint8Array };

export const marksSince = (marks: ReadonlyMap<number, Period>, checkpoint: Period): ExtentMark[] =>
  [...marks].filter(([, period]) => period >= checkpoint);
