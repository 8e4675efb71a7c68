import { join } from 'node:path';
import { afterAll, beforeAll } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { ApiClient } from '#client/api-client.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { bindsStory } from '#test/fixtures/binds-story.ts';
import { mountsStory } from '#test/fixtures/mounts-story.ts';
import { PATIENT } from '#test/fixtures/environment.ts';

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(3, 0, PATIENT);
});
afterAll(() => cluster?.dispose());

bindsStory(() => cluster);

mountsStory(() => ({
  directory: join(cluster.dir, 'project'),
  client: (node) => new ApiClient({ host: apiSocket(cluster.dataDir(node)) }),
  kill: (node) => cluster.kill(node),
}));
