import { expect, it, onTestFinished } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

it.skipIf(lacks('soak'))(
  'a member that knows none of the present ones returns with a new token',
  { timeout: 300_000 },
  async () => {
    const cluster = await TestCluster.start(3);
    onTestFinished(() => cluster.dispose());
    const succeeds = async (node: number, ...args: string[]) =>
      await until(args.join(' '), 2 * WAIT_MS, async () => {
        const { code, stdout } = await cluster.cli(node, args);
        return code === 0 && { stdout: stdout.trim() };
      });
    const before = await cluster.node(1, 3);
    await cluster.kill(3);
    for (const node of [4, 5, 6]) {
      await cluster.launch(node, (await succeeds(1, 'token')).stdout);
      await until(`node${node} joins`, WAIT_MS, async () => (await cluster.node(1, node))?.status === 'alive');
    }
    await until('the five that run vote, with no change under way', 2 * WAIT_MS, async () => {
      const { voters, voting } = await cluster.cluster(4);
      return voters.length === 5 && !voters.includes('node3') && voting.outgoing === null;
    });
    for (const node of [1, 2]) {
      await cluster.kill(node);
      await succeeds(4, 'node', 'rm', `node${node}`);
    }

    await cluster.launch(3, (await succeeds(4, 'token')).stdout);
    await until('it has the present records', 2 * WAIT_MS, async () => {
      const names = (await cluster.client(3).nodes()).items.map(({ name, status }) => `${name} ${status}`);
      return names.sort().join() === 'node3 alive,node4 alive,node5 alive,node6 alive';
    });
    expect(await cluster.node(4, 3)).toMatchObject({ id: before?.id, status: 'alive' });
  },
);
