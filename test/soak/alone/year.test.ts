import { expect, it } from 'vitest';
import type { YearReport } from '#test/campaign/year/campaign.ts';
import { buildCampaign, campaign } from '#test/fixtures/campaign.ts';
import { HOME_NEEDS } from '#test/fixtures/home.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { REGISTRY_NEEDS } from '#test/fixtures/registry.ts';

// It compares each failover with the estimate of `what-if`, which cannot know of other labs on the same processors.

it.skipIf(lacks('lab', ...HOME_NEEDS, REGISTRY_NEEDS, 'program:docker-compose'))(
  "status is right through 20 steps of an owner's year",
  { timeout: 1_520_000 },
  async () => {
    buildCampaign();
    const args = ['year', '--steps', '20', '--seed', 'ci', '--no-clean-up'];
    const { code, report, said } = await campaign<YearReport>(args, 1_500_000);
    expect(code, said).toBe(0);
    expect(report.steps).toHaveLength(20);
  },
);
