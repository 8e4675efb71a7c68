import { ALL_RELEASES, type Release } from '#test/fixtures/releases.ts';
import { recordData } from './record-data.ts';
import { recordLogs } from './record-logs.ts';
import { logsOfUnitTests } from './source-logs.ts';

// Writes releases/VERSION. README.md says when and how to run it.

const release = process.argv[2] as Release;
if (!ALL_RELEASES.includes(release) || !process.env.EARLIER_RELEASES) {
  console.error(`usage: EARLIER_RELEASES=DIRECTORY node test/stored/record.ts ${ALL_RELEASES.join('|')}`);
  process.exit(2);
}
await recordData(release);
await recordLogs(release, logsOfUnitTests());
