import type { BackupRecord, ChunkId } from '../../model/backups.ts';
import { type Generation, sameGeneration } from '../../model/generation.ts';

// How much a failover lost. Backup records cannot tell: an idle volume gets none, and their times are by another machine's clock.
// So the holders are told of every backup run, changed or not, and all times travel as ages. No two wall clocks are compared.

/** A machine can write for a probe interval after it was last heard, and a notice takes time to arrive. */
const MARGIN_MS = 1000;

/** All that a replica had written at some instant is in the backup `root`. */
export interface Coverage {
  readonly root: ChunkId;
  readonly generation: Generation;
  /** No replica of this generation writes again. */
  readonly isFinal: boolean;
}

/** What one machine knows, with times on the monotonic clock of the machine that asked. */
export interface Observation {
  readonly coverage: (Coverage & { readonly at: number }) | undefined;
  /** Last sign of life of the previous machine. */
  readonly heardAt: number | undefined;
  readonly isMaster: boolean;
}

/** Upper bound of the time whose writes `backup` lacks; null if nobody knows. `generation`: of the previous replica. */
export function missingMs(
  backup: Pick<BackupRecord, 'root' | 'parent'>,
  generation: Generation,
  observations: readonly Observation[],
  now: number,
): number | null {
  // The machine may have died between recording a backup and telling of it.
  const known = observations
    .flatMap(({ coverage }) => coverage ?? [])
    .filter(({ root }) => root === backup.root || root === backup.parent);
  if (known.length === 0) return null;
  if (known.some((c) => c.isFinal && c.root === backup.root && sameGeneration(c.generation, generation))) return 0;
  // Only the master hears from every machine all the time.
  const isHeard = observations.some(({ isMaster, heardAt }) => isMaster && heardAt !== undefined);
  const end = isHeard ? Math.max(...observations.flatMap(({ heardAt }) => heardAt ?? [])) : now;
  return Math.ceil(Math.max(0, end - Math.max(...known.map(({ at }) => at))) + MARGIN_MS);
}
