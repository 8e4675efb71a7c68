import { expect, onTestFinished, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TaskOrgClient } from '#entry/index.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { RELEASES, releaseDist } from '#test/fixtures/releases.ts';

const command = [process.execPath, new URL('../../fixtures/chain-handler.mjs', import.meta.url).pathname];
const variants = {
  good: { env: { TAG: 'g' } },
  broken: { command: ['/no/such/program'] },
  picky: { env: { TAG: 'p' } },
};

test.skipIf(lacks('release'))(
  'profiling finds failed handlers between this release and 0.3.0',
  { timeout: 120_000 },
  async () => {
    const cluster = new TestCluster();
    onTestFinished(() => cluster.dispose());
    cluster.extras.set(1, { programs: releaseDist('0.3.0') });
    await cluster.fleet.form({ peers: 2, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    await until('version 9', WAIT_MS, async () => (await cluster.cluster(2)).version.current === RELEASES['0.3.0']);
    for (const [entry, node] of [
      [1, 'node2'],
      [2, 'node1'],
    ] as const) {
      const { chains } = new TaskOrgClient({ dataDir: cluster.dataDir(entry) });
      await chains.apply({ name: node, handlers: { only: { command, variants, node } } });
      const warnings: unknown[] = [];
      const rows = await chains.profile(
        node,
        { body: Buffer.from('reject:p') },
        { count: 1, onEvent: ({ warning }) => warning && warnings.push(warning) },
      );
      expect(rows).toMatchObject([{ variant: 'good' }]);
      expect(warnings).toEqual([
        expect.stringMatching(/broken.*did not start/),
        expect.stringMatching(/picky.*status 400/),
      ]);
    }
  },
);
