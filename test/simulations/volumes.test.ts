import { expect, test } from 'vitest';
import { findVolumeDefect, runSeed, runSeeds } from '#test/simulate/volumes/campaign.ts';
import type { VolumeDefect } from '#test/simulate/volumes/defects.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// The replication protocol under faults: test/simulate/volumes/README.md.

test('a seed replays to the same trace', () => {
  const traceOf = (seed: string): string => {
    const lines: string[] = [];
    runSeed(seed, undefined, (line) => void lines.push(line));
    return lines.join('\n');
  };
  const once = traceOf('same');
  expect(traceOf('another') === once).toBe(false);
  expect(traceOf('same') === once).toBe(true);
});

test('every invariant holds for a cluster-hour in which every kind of event happens', () => {
  const { counts, broken } = runSeeds('short', 0, 35);
  expect(broken).toBeUndefined();
  expect(Object.entries(counts).filter(([, count]) => count === 0)).toEqual([]);
});

const LOST_DATA = /: (acknowledged|committed|first-read|read-is-stable|member-write|promotable|diverged): /;
const FOUND_BY: Record<VolumeDefect, RegExp> = {
  'early-ack': LOST_DATA,
  'stale-promoted': LOST_DATA,
  'uncommitted-removal': LOST_DATA,
  'write-before-mark': LOST_DATA,
  'read-before-checkpoint': LOST_DATA,
  'newcomer-not-awaited': LOST_DATA,
  'old-term-accepted': LOST_DATA,
  'rollback-unnoticed': LOST_DATA,
  'bookmark-too-far': LOST_DATA,
  'bookmark-hides-writes': LOST_DATA,
  'crashed-primary-wins': LOST_DATA,
  'crash-forgotten': LOST_DATA,
  'detached-checkpoint': LOST_DATA,
  'damage-ignored': /: (good-block|scrub): /,
  'new-checksums': /: good-block: /,
  'no-window': /: bounded-queue: /,
  'full-resync': /: only-changes: /,
  'late-tick': /: next-tick: /,
};

/** Takes longer to find than all the others together. */
const IN_SOAK = lacks('soak') ? ['old-term-accepted'] : [];
const DEFECTS = Object.keys(FOUND_BY).filter((defect) => !IN_SOAK.includes(defect)) as VolumeDefect[];

test.each(DEFECTS)('planted: %s is caught', (defect) => {
  expect(findVolumeDefect(defect, FOUND_BY[defect]).broken?.error).toMatch(FOUND_BY[defect]);
});
