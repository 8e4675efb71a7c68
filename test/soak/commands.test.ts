import { dirname } from 'node:path';
import { expect, test } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { runCommands } from '#test/campaign/commands/campaign.ts';
import { commandsPassed, formatReport, formatSequence } from '#test/campaign/commands/report.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { type Release, releaseDist } from '#test/fixtures/releases.ts';

test.skipIf(lacks('soak', 'root', 'freezer-v2'))(
  "100 sequences of a user's commands lose no acknowledged write",
  { timeout: 5_400_000 },
  async () => {
    const seeds = Array.from({ length: 100 }, (_, i) => `soak/${i + 1}`);
    const report = await runCommands({ seeds, dist: dirname(peerProgram()), parallel: 16 });
    const failed = report.sequences.filter(({ findings }) => findings.length > 0);
    expect(commandsPassed(report, true), [...failed.map(formatSequence), formatReport(report, true)].join('\n')).toBe(
      true,
    );
  },
);

/** By release: the first finding of each seed. */
const FAULTS: Partial<Record<Release, Record<string, string>>> = {
  '0.4.0': {
    'old/164+none': 'lost after up-clone',
    'old/196+none': 'mixed after up-diverged',
    'old/340+none': 'lost after start',
    'old/1741+none': 'stopped after restore-task',
    'old/2908+none': 'silent after up',
  },
  '0.7.0': {
    'ci/47+down-v-other-folder': 'lost after down-v-other-folder',
    'ci/47+down-v': 'lost after down-v',
    'ci/47+rm-fv': 'lost after rm-fv',
  },
};

test.skipIf(lacks('soak', 'root', 'freezer-v2', 'release')).each(Object.entries(FAULTS))(
  'the campaign finds the faults of release %s',
  { timeout: 600_000 },
  async (release, expected) => {
    const dist = releaseDist(release as Release);
    const { sequences } = await runCommands({ seeds: Object.keys(expected), dist, parallel: 5 });
    const found = sequences.map(({ seed, findings: [first] }) => [seed, `${first?.kind} after ${first?.command}`]);
    expect(Object.fromEntries(found)).toEqual(expected);
  },
);
