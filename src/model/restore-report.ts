import { type Static, Type } from 'typebox';
import { ChunkIdSchema, Closed, NodeIdSchema, Null, WallSchema, Whole } from './record-schemas.ts';

// What a replica started from after it was taken from a machine, as its new machine found it.

/** First records version with these reports, and the requests that they rest on. */
export const RESTORE_REPORT_VERSION = 9;

export const RestoreReportSchema = Closed({
  /** `replica`: an in-sync copy of a replicated volume. `local`: data on its machine that is newer than any backup. `empty`: there was no backup. */
  source: Type.Enum(['backup', 'local', 'empty', 'replica']),
  /** Set when the source is a backup. `at` is by the clock of the machine that took it. `completedAt`, since version 14, chooses it in `--at`. */
  backup: Null(Closed({ root: ChunkIdSchema, at: WallSchema, completedAt: Type.Optional(WallSchema) })),
  previousNode: NodeIdSchema,
  /** Upper bound of the time whose writes are missing; null if it is not known. */
  missingMs: Null(Whole()),
});
export type RestoreReport = Static<typeof RestoreReportSchema>;

const timeOf = ({ at, completedAt }: NonNullable<RestoreReport['backup']>): string =>
  completedAt === undefined ? `${new Date(at).toISOString().slice(0, 19)}Z` : new Date(completedAt).toISOString();

/** One sentence without a subject. `previous`: the name of the previous machine. */
export function describeRestore(
  { source, backup, missingMs }: RestoreReport,
  previous: string,
  isSame: boolean,
): string {
  if (source === 'replica') return 'continued from an in-sync copy of its volumes; no flushed writes are missing';
  if (source === 'empty' && missingMs === 0) return `started with no data, as none was written on ${previous}`;
  if (source === 'empty') return `started with no data, as there was no backup; all writes on ${previous} are missing`;
  if (source === 'local' && isSame) return 'continued from its own local data; no backup was restored';
  const from =
    backup === null
      ? 'continued from local data of an earlier replica'
      : `restored the backup of ${timeOf(backup)} (${backup.root.slice(-12)})`;
  if (missingMs === null) return `${from}; later writes on ${previous} are missing, for an unknown time`;
  if (missingMs === 0) return `${from}; no writes are missing`;
  const until = isSame ? `${previous} restarted` : `${previous} was last heard`;
  return `${from}; up to ${Math.ceil(missingMs / 1000)} s of writes are missing, counted until ${until}`;
}
