import type { Write } from '#test/fixtures/home.ts';

// Judges the client's record and the machines' measurements. Pure.

export type FindingKind =
  | 'lost'
  | 'overlap'
  | 'leak'
  | 'failed'
  | 'false-calm'
  | 'false-claim'
  | 'false-alarm'
  | 'branch'
  | 'leftover'
  | 'growth';

export class Finding extends Error {
  readonly kind: FindingKind;
  constructor(kind: FindingKind, message: string) {
    super(message);
    this.kind = kind;
  }
}

/** A restore that was asked for may take the count back once, but not below what was acknowledged before its backup. */
export interface Rewind {
  readonly fromMs: number;
  readonly toMs: number;
  readonly leastCount: number;
}

/** Each answer is the number of writes so far, so one that is not above the one before it shows a loss. */
export function findLoss(
  writes: readonly Pick<Write, 'count' | 'at'>[],
  rewinds: readonly Rewind[],
): string | undefined {
  const unused = new Set(rewinds);
  for (const [i, { count, at }] of writes.entries()) {
    const before = writes[i - 1]?.count ?? 0;
    if (count > before) continue;
    const rewind = [...unused].find(({ fromMs, toMs, leastCount }) => at >= fromMs && at <= toMs && count > leastCount);
    if (rewind === undefined) return `its count went from ${before} to ${count} at ${new Date(at).toISOString()}`;
    unused.delete(rewind);
  }
  return undefined;
}

/** Sums over all machines. */
export interface Usage {
  readonly runningContainers: number;
  readonly containers: number;
  readonly copies: number;
  readonly mounts: number;
  readonly rules: number;
  readonly processes: number;
  readonly descriptors: number;
  readonly memoryMiB: number;
  readonly diskMiB: number;
}

const GROWING = ['processes', 'descriptors', 'memoryMiB', 'diskMiB', 'rules'] as const;
const WINDOW = 10;
const MAX_GROWTH = 1.5;

/** Placement and spare copies make single steps differ, so the lowest of the last ten is compared with the highest of the first ten. */
export function findGrowth(samples: readonly Usage[]): string | undefined {
  if (samples.length < 2 * WINDOW) return undefined;
  for (const key of GROWING) {
    const values = samples.map((sample) => sample[key]);
    const [early, late] = [Math.max(...values.slice(0, WINDOW)), Math.min(...values.slice(-WINDOW))];
    if (late > MAX_GROWTH * early) return `${key} grew from at most ${early} to at least ${late}`;
  }
  return undefined;
}
