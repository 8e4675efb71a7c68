import { Type } from 'typebox';
import { ChunkIdSchema, Closed, WallSchema, Whole } from './record-schemas.ts';
import type { TypeOf } from './schema-type.ts';

// What the cluster remembers of a data set in order to notice a large loss of files. The rules are in core/state/backup-losses.ts.

/** Records version that has a backup's `loss`, a data set's `watch` and `thinned`, and holds with the cause `rewritten`. */
export const REWRITES_VERSION = 14;
/** Records version that reports every kind of loss, and ends a hold once its files are back. */
export const LOSSES_VERSION = 15;
export const MAX_FLOORS = 8;

/** A run of backups that keep losing old data. */
const EpisodeSchema = Closed({
  /** The backup from before the first of them, and its size. */
  root: ChunkIdSchema,
  files: Whole(),
  sizeBytes: Whole(),
  /** The times of the first and of the last of them. */
  beganAt: WallSchema,
  at: WallSchema,
  /** Exports up to this time have none of them. */
  goodAt: Whole(),
  /** Only files that were last modified before this time count. */
  settledBefore: Whole(),
  /** Millionths of that backup that were lost as of `at`, less the allowance for ordinary changes. */
  share: Whole(),
  lostFiles: Whole(),
  /** Those of them that were not overwritten or replaced. Since version 15, like the next. */
  removedFiles: Type.Optional(Whole()),
  /** The part of `share` that new files can make up for, and `modifiedAt` of the last loss. */
  turnover: Type.Optional(Closed({ share: Whole(), modifiedAt: Whole() })),
});
export type Episode = TypeOf<typeof EpisodeSchema>;

export const WatchSchema = Closed({
  /** When the data's history began. 0 if it counts as long. */
  since: Whole(),
  /** How many recently written files a backup usually replaces or removes. */
  churn: Whole(),
  /** How many files the last backup added, unless that was an import. */
  added: Whole(),
  /** Losses within hours or days. Before version 15, only of overwritten and replaced files. */
  rewrite: Type.Optional(EpisodeSchema),
  /** Losses over weeks. Since version 15. */
  slow: Type.Optional(EpisodeSchema),
  /** The backup since which the number of files has only fallen. It is forgotten at `until`, unless that goes on. Since version 15. */
  decline: Type.Optional(
    Closed({ root: ChunkIdSchema, files: Whole(), sizeBytes: Whole(), goodAt: Whole(), until: Whole() }),
  ),
  /** Up to version 14: unlike `rewrite`, it includes removed files and counts all bytes. */
  loss: Type.Optional(EpisodeSchema),
  /** Backups from before the loss of many bytes in a few files, which thinning spares. */
  floors: Type.Array(Closed({ root: ChunkIdSchema, until: Whole() }), { maxItems: MAX_FLOORS }),
});
export type Watch = TypeOf<typeof WatchSchema>;

/** A snapshot that went straight to an export, for `history: offsite`. */
export const StreamedSchema = Closed({ root: ChunkIdSchema, at: WallSchema, files: Whole(), sizeBytes: Whole() });
export type Streamed = TypeOf<typeof StreamedSchema>;
