import { rmSync } from 'node:fs';
import { beforeAll, describe, expect, it } from 'vitest';
import type { DockerReport } from '#test/campaign/docker/campaign.ts';
import { DOCKER_NEEDS } from '#test/campaign/docker/site.ts';
import { buildCampaign, campaign } from '#test/fixtures/campaign.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { releaseDist } from '#test/fixtures/releases.ts';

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

  it.skipIf(lacks('release'))('finds faults of data, reach and behaviour in 0.8.0', async () => {
    const args = ['docker', '--steps', '20', '--seed', 'old', '--keep-going', '--shrink', '0'];
    const { code, report, said } = await campaign<DockerReport>([...args, '--dist', releaseDist('0.8.0')], RUN_MS);
    for (const { evidence } of report.failures ?? []) rmSync(evidence, { recursive: true, force: true });
    expect(code, said).toBe(1);
    expect(report.failures.map(({ area }) => area)).toEqual(expect.arrayContaining(['data', 'reach', 'behaviour']));
  });
});
