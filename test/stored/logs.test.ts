import { expect, test } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { logIndex } from '#model/ids.ts';
import { ALL_RELEASES, type Release } from '#test/fixtures/releases.ts';
import { outcomeOf, readLogs } from './recorded-logs.ts';

// A failure means that a new member would reach another state than the others. Put the change behind `logHasReached`.

const catalog = createCatalog(FEATURE_CORES);

/** Release 0.2.0 reworded some events and reasons of 0.1.0 without a version check. */
const withoutTexts = (key: string, value: unknown): unknown => (key === 'message' || key === 'reason' ? '' : value);

/** The entries, as `LOG.ENTRY`, that 0.8.0 already applied differently. The comparison of their logs ends there. */
const RELEASED_DIFFERENCES: readonly Partial<Record<Release, readonly string[]>>[] = [
  // These releases changed `stopOrder` in memory, but did not store it.
  { '0.3.0': ['48.4', '195.7', '291.8'], '0.4.0': ['50.4', '205.7', '309.8'] },
  // Their peers never proposed these: audit entries of the local socket, and the deployment that ends an adoption.
  { '0.2.0': ['312.72'], '0.3.0': ['421.72'], '0.4.0': ['447.72'] },
  { '0.3.0': ['119.5', '143.5', '200.7', '201.7'], '0.4.0': ['124.5', '149.5', '212.7', '213.7'] },
  // An event was reworded.
  { '0.3.0': ['428.15'], '0.4.0': ['454.15'], '0.5.0': ['499.15'], '0.7.0': ['464.13', '585.13'] },
];

test.each(ALL_RELEASES)('every entry of the logs of %s does what it did in that release', (release) => {
  const logs = readLogs(release);
  const excepted = RELEASED_DIFFERENCES.flatMap((kind) => kind[release] ?? []);
  const parse = (outcome: string): unknown => JSON.parse(outcome, release === '0.1.0' ? withoutTexts : undefined);
  expect(logs.flat().length).toBeGreaterThan(500);
  for (const [number, log] of logs.entries()) {
    const state = createState(catalog);
    for (const [i, { bytes, outcome }] of log.entries()) {
      if (excepted.includes(`${number}.${i + 1}`)) break;
      const applied = applyEntry(state, logIndex(i + 1), bytes);
      if (outcomeOf(applied) === outcome) continue;
      const where = `entry ${i + 1} of log ${number}: ${JSON.stringify(applied.command)}`;
      expect(parse(outcomeOf(applied)), where).toEqual(parse(outcome));
    }
  }
});
