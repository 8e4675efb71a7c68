import { type Counts, NO_COUNTS } from './counts.ts';
import { CHUNK_DEFECTS, type ChunkDefect } from './defects.ts';
import { runInterleaving } from './interleaving.ts';

/** A planted defect must be caught within this many interleavings. */
export const HUNT_RUNS = 5000;

export interface Outcome {
  readonly runs: number;
  readonly counts: Counts;
  readonly broken: { readonly seed: string; readonly error: string } | undefined;
}

/** Runs the interleavings `SEED-from` to `SEED-(to - 1)`. Stops at the first that violates an invariant. */
export async function runInterleavings(seed: string, from: number, to: number, defect?: ChunkDefect): Promise<Outcome> {
  const counts = { ...NO_COUNTS };
  for (let next = from; next < to; next++) {
    const own = `${seed}-${next}`;
    try {
      add(counts, await runInterleaving(own, defect));
    } catch (error) {
      return { runs: next - from + 1, counts, broken: { seed: own, error: String(error) } };
    }
  }
  return { runs: to - from, counts, broken: undefined };
}

export function add(sum: Counts, more: Counts): void {
  for (const key of Object.keys(sum) as (keyof Counts)[]) sum[key] += more[key];
}

/** Returns how many interleavings it took to catch the defect, and the error. The error is empty if none did. */
export async function findChunkDefect(
  defect: ChunkDefect,
  from = 0,
): Promise<{ readonly runs: number; readonly error: string }> {
  const { runs, broken } = await runInterleavings(`hunt-${defect}`, from, from + HUNT_RUNS, defect);
  return { runs, error: broken?.error ?? '' };
}

export const ALL_DEFECTS = Object.keys(CHUNK_DEFECTS) as ChunkDefect[];
