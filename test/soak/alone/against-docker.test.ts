import { beforeAll, describe, expect, it } from 'vitest';
import type { DockerReport } from '#test/campaign/docker/campaign.ts';
import { DOCKER_NEEDS } from '#test/campaign/docker/site.ts';
import { buildCampaign, campaign } from '#test/fixtures/campaign.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const RUN_MS = 2_400_000;

describe.skipIf(lacks(...DOCKER_NEEDS))('the campaign against Docker', { timeout: RUN_MS + 20_000 }, () => {
  beforeAll(buildCampaign);

  it('finds nothing in 200 steps', async () => {
    const args = ['docker', '--steps', '200', '--seed', process.env.TEST_SEED ?? 'soak', '--shrink', '0'];
    const { code, report, said } = await campaign<DockerReport>(args, RUN_MS);
    expect(code, said).toBe(0);
    expect(report.steps).toBeGreaterThanOrEqual(200);
    expect(report.failedOver).toBeGreaterThan(report.waited);
  });
});
