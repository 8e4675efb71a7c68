import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, it } from 'vitest';
import { runAgainstDocker } from '#test/campaign/docker/campaign.ts';
import { DOCKER_NEEDS } from '#test/campaign/docker/site.ts';
import { distDirectory } from '#test/campaign/options.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

it.skipIf(lacks(...DOCKER_NEEDS))(
  'a generated project behaves as under Docker through an edit and a power cut',
  { timeout: 400_000 },
  async () => {
    const prefix = 'toversusci';
    // The project of this seed has a database, a one-shot service, a server with four mounts, and a worker.
    const result = await runAgainstDocker({
      seed: 'ci.8',
      play: 'up,edit-files,power-cut:web,return',
      steps: 0,
      shrinks: 0,
      dist: distDirectory(undefined),
      prefix,
      subnet: '10.234.0.0/24',
      dir: join(tmpdir(), prefix),
      log: report,
    });
    expect(result).toMatchObject({ steps: 4, failures: [], waited: 0 });
    expect(result.acknowledged).toBeGreaterThan(0);
  },
);
