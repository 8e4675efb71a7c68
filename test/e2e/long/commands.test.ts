import { dirname } from 'node:path';
import { describe, expect, test } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { runCommands } from '#test/campaign/commands/campaign.ts';
import { formatSequence, neverRan } from '#test/campaign/commands/report.ts';
import { DELETIONS } from '#test/campaign/commands/schedule.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

/** Chosen so that together they have every ordinary step, failing backups, a killed command and a killed peer. */
const ORDINARY = ['ci/395', 'ci/4428', 'ci/27751', 'ci/5523', 'ci/3873', 'ci/11390'].map((seed) => `${seed}+none`);
/** In the first, `up` starts empty before the data is brought back. The soak has the other deleting commands. */
const DELETING = ['ci/47+down-v', 'ci/199+down-v-other-folder'];

async function playWithoutFindings(seeds: string[]) {
  const report = await runCommands({ seeds, dist: dirname(peerProgram()), parallel: seeds.length });
  const failed = report.sequences.filter(({ findings }) => findings.length > 0);
  expect(failed.map(formatSequence).join('\n')).toBe('');
  expect(report.unsupported).toEqual([]);
  return report;
}

describe.skipIf(lacks('root', 'freezer-v2'))("sequences of a user's commands", { timeout: 300_000 }, () => {
  test('lose no acknowledged write to down -v', async () => {
    const report = await playWithoutFindings(DELETING);
    expect([...report.tally.rows.keys()]).toEqual(
      expect.arrayContaining(['up-empty', 'bring-back', 'restore-history']),
    );
  });

  test.skipIf(lacks('soak'))('lose no acknowledged write to any ordinary step', async () => {
    const report = await playWithoutFindings([...ORDINARY, ...DELETING]);
    // A killed peer may fail any command of the other sequences, so only most kinds are certain to succeed.
    const missing = neverRan(report).filter((name) => !DELETIONS.some((kind) => kind === name));
    expect(missing.length).toBeLessThan(8);
  });
});
