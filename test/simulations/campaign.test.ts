import { describe, expect, test } from 'vitest';
import { type CampaignOptions, runCampaign } from '#test/simulate/campaign.ts';
import { DEFECTS, type Defect } from '#test/simulate/world/defects.ts';
import { HUNT_SEEDS, findDefect } from '#test/simulate/find-defect.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const options = (seed: string, more: Partial<CampaignOptions> = {}): CampaignOptions => ({
  seed,
  seconds: 120,
  faultEveryMs: 10_000,
  tasks: 6,
  ...more,
});

describe('random faults', () => {
  test.each([1, 2, 3, 5, 7])('every invariant holds after every event, with %i machines', (machines) => {
    const result = runCampaign(options(`npm-test-${machines}`, { machines }));
    expect(result.accepted).toBeGreaterThan(5);
    expect(result.exclusiveRuns).toBeGreaterThan(3);
    expect(result.tally.backups).toBeGreaterThan(3);
    expect(result.tally.crashes + result.tally.cuts + result.tally.agentCrashes).toBeGreaterThan(3);
  });

  test('every invariant holds when most exclusive tasks have unlimited leases', () => {
    const result = runCampaign(options('unlimited', { machines: 3, faultEveryMs: 3000, waitingShare: 0.9 }));
    expect(result.exclusiveRuns).toBeGreaterThan(3);
  });

  test('a seed replays event by event, effect by effect; another seed is another run', () => {
    const first = runCampaign(options('replay', { machines: 5 }));
    expect(runCampaign(options('replay', { machines: 5 }))).toEqual(first);
    expect(runCampaign(options('replay-2', { machines: 5 })).trace).not.toBe(first.trace);
  });

  test('lagging peers are sent snapshots when logs are short', () => {
    let snapshots = 0;
    for (let i = 0; i < 12 && snapshots === 0; i++)
      snapshots += runCampaign(options(`z-${i}`, { machines: 5, seconds: 200 })).tally.snapshots;
    expect(snapshots).toBeGreaterThan(0);
  });
});

describe('planted defects', () => {
  test('the list names at least fifty', () => {
    expect(Object.keys(DEFECTS).length).toBeGreaterThanOrEqual(50);
  });

  // Almost any seed finds these in a fraction of a second, so a change to the simulator does not hide them.
  test.each<[Defect, string]>([
    ['vote-before-fsync', 'entries durable before reply'],
    // A forged acknowledgement also looks like a rollback, whichever shows first.
    ['commit-on-minority', 'committed is what a majority holds|only a rollback is reported as one'],
    ['early-acceptance', 'accepted means committed'],
    ['lease-from-receipt', 'lease counts from sending'],
    ['boot-asleep', 'exclusive run inside its lease'],
    ['restart-lease-kept', 'no grant before expiry'],
    ['overload-lease-ended-early', 'no grant before expiry'],
    ['overload-lease-understated', 'no grant before expiry'],
    ['starts-twice', 'exclusive runs once'],
    ['clings-to-data', 'restored data descends from the newest backup'],
  ])('%s is found by the invariant "%s"', (defect, rule) => {
    expect(rule.split('|')).toContain(findDefect(defect).rule);
  });

  test.skipIf(lacks('soak')).each(Object.entries(DEFECTS))(`%s: %s (found within ${HUNT_SEEDS} seeds)`, (name) => {
    const { seeds, rule } = findDefect(name as Defect);
    expect(seeds).toBeLessThanOrEqual(HUNT_SEEDS);
    expect(rule).not.toBe('');
  });
});
