import { describe } from 'vitest';
import { QUICK_STORIES } from '#test/differential/stories.ts';
import { compareWithDocker, DIFFERENTIAL_NEEDS } from '#test/differential/suite.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

describe.skipIf(lacks(...DIFFERENTIAL_NEEDS))('one machine, beside docker-compose', () => {
  compareWithDocker({ prefix: 'todif', subnet: '10.152.0.0/24', machines: 1, stories: QUICK_STORIES });
});
