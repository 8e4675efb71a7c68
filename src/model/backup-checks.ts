import { type Static, Type } from 'typebox';
import { ChunkIdSchema, Closed, NodeIdSchema, Str, WallSchema, Whole } from './record-schemas.ts';

// Comparisons of a backup with its live volume, and backups that are held because a later one may be bad.

/** Records version that has comparisons, holds, and a backup's `leftOut` and `memory`. */
export const BACKUP_CHECKS_VERSION = 9;
/** Paths in each list of a comparison. */
export const CHECK_EXAMPLES = 10;
export const MAX_HELD = 5;

const Examples = Type.Array(Str(512), { maxItems: CHECK_EXAMPLES });

/** Counts are of directory entries. */
const LiveFindings = Type.Object({
  compared: Whole(),
  comparedBytes: Whole(),
  /** Content outside the part that was compared. */
  unreadBytes: Whole(),
  /** Not compared, because they may have changed since the backup. */
  changed: Whole(),
  /** In the volume since before the backup, but not in it. */
  missing: Whole(),
  /** Either the backup or the volume is wrong. */
  different: Whole(),
  unreadable: Whole(),
  /** Sockets, devices, mount points and subvolumes. */
  leftOut: Whole(),
  examples: Examples,
  leftOutExamples: Examples,
  /** The first of those that are directories, and so may hold data. Since version 15. */
  leftOutDirectories: Type.Optional(Examples),
});
export type LiveFindings = Static<typeof LiveFindings>;

export const LiveCheckSchema = Closed({
  root: ChunkIdSchema,
  at: WallSchema,
  by: NodeIdSchema,
  ...LiveFindings.properties,
});
export type LiveCheck = Static<typeof LiveCheckSchema>;

export const HoldSchema = Closed({
  cause: Type.Enum(['shrunk', 'mismatch', 'rewritten']),
  reason: Str(1024),
  /** Of a mismatch: the first finding, and the number of all. Since version 10. */
  damage: Type.Optional(Closed({ first: Str(512), count: Whole() })),
  /** The live folder whose files were deleted after this backup. Since version 12. */
  liveFolder: Type.Optional(Str(1024)),
  /** Of a loss: exports up to this time are from before it. Since version 14. */
  goodAt: Type.Optional(Whole()),
  /** Of a loss: files that were modified since this time were in use. Since version 15. */
  settledBefore: Type.Optional(Whole()),
});
export type Hold = Static<typeof HoldSchema>;

/** Why a comparison failed; empty if it did not. */
export function checkFailure(check: LiveFindings | undefined): string {
  const count = check === undefined ? 0 : check.missing + check.different + check.unreadable;
  return count === 0 ? '' : `${check?.examples[0]}${count > 1 ? `, and ${count - 1} more` : ''}`;
}

/** Whether the volume may be the damaged side, so that the backup may be the only good copy. */
export const mayBeDamaged = (check: Pick<LiveFindings, 'different' | 'unreadable'>): boolean =>
  check.different + check.unreadable > 0;
