import { Type } from 'typebox';
import { ChunkIdSchema, Closed, WallSchema, Whole } from './record-schemas.ts';
import type { TypeOf } from './schema-type.ts';

// What the cluster remembers of a data set in order to notice a mass rewrite. The rules are in core/state/backup-rewrites.ts.

/** Records version that has a backup's `loss`, a data set's `watch` and `thinned`, and holds with the cause `rewritten`. */
export const REWRITES_VERSION = 14;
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
});
export type Episode = TypeOf<typeof EpisodeSchema>;

export const WatchSchema = Closed({
  /** When the data's history began. 0 if it counts as long. */
  since: Whole(),
  /** How many recently written files a backup usually replaces or removes. */
  churn: Whole(),
  /** How many files the last backup added, unless that was an import. */
  added: Whole(),
  rewrite: Type.Optional(EpisodeSchema),
  /** Unlike `rewrite`, it includes removed files and counts all bytes. */
  loss: Type.Optional(EpisodeSchema),
  /** Backups from before a large loss, which thinning spares. */
  floors: Type.Array(Closed({ root: ChunkIdSchema, until: Whole() }), { maxItems: MAX_FLOORS }),
});
export type Watch = TypeOf<typeof WatchSchema>;

/** A snapshot that went straight to an export, for `history: offsite`. */
export const StreamedSchema = Closed({ root: ChunkIdSchema, at: WallSchema, files: Whole(), sizeBytes: Whole() });
export type Streamed = TypeOf<typeof StreamedSchema>;
