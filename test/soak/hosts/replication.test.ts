import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import { runReplication } from '#test/campaign/replication/campaign.ts';
import { formatReplication, replicationPassed } from '#test/campaign/replication/report.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// One round of `npm run campaign -- replication`, with the two copies behind NAT and a relay between them.
// compose-failover.test.ts fails over on a LAN.

describe.skipIf(lacks('lab', 'postgres', 'volumes', 'program:nft'))('PostgreSQL replicated between two homes', () => {
  it('loses no acknowledged commit when its machine loses power', { timeout: 240_000 }, async () => {
    const lines: string[] = [];
    const report = await runReplication({
      seed: 'ci',
      tasks: ['postgres'],
      kinds: ['primary'],
      cuts: 1,
      partitions: 0,
      kills: 0,
      isReplicated: true,
      dir: join(tmpdir(), 'task-org-campaign-toreplci'),
      prefix: 'toreplci',
      subnet: '10.76.0.0/24',
      hasTwoHomes: true,
      keep: false,
      log: (line) => lines.push(line),
    });
    expect(replicationPassed(report), [...lines, formatReplication(report)].join('\n')).toBe(true);
    expect(report).toMatchObject({ rounds: [{ moved: 1 }], tasks: [{ lost: 0 }], imagesChecked: 2 });
    expect(report.tasks[0]?.acknowledged).toBeGreaterThan(20);
  });
});
