import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

// A task that counts in its volume and says each number once it stands there: what comes after a move, a stop or a death goes on
// from what was before.

const COUNTER = `i=$(cat data/n 2>/dev/null || echo 0)
while :; do i=$((i+1)); echo $i >data/n.new && mv data/n.new data/n; echo $i; sleep 0.02; done`;

const counter = (name: string) => ({
  name,
  runtime: 'process',
  command: ['sh', '-c', COUNTER],
  volumes: [{ name: 'count', path: '/data' }],
  onPartition: 'keep',
  backup: { every: '500ms', copies: 2 },
});

describe('a task with data', () => {
  let cluster: TestCluster;
  beforeAll(async () => {
    cluster = await TestCluster.start(4);
  });
  afterAll(async () => {
    await cluster?.dispose();
  });

  const nodeOf = (task: TaskView): number => Number(task.slots[0]?.node?.slice('node'.length));
  const countOn = (node: number, name: string): string =>
    join(cluster.dataDir(node), 'volumes', `${name}.0`, 'count', 'n');
  const stands = (node: number, name: string): number => Number(readFileSync(countOn(node, name), 'utf8'));
  const firstLine = async (name: string): Promise<number> =>
    await until(`${name} has said something`, WAIT_MS, async () => {
      const { stdout } = await cluster.cli(1, ['logs', '--current', name]);
      return stdout.includes('\n') && Number(stdout.split('\n')[0]);
    });
  const restoreOf = (name: string) =>
    until(`${name} reports its restore`, WAIT_MS, async () => (await cluster.untilRunning(1, name)).slots[0]?.restore);
  const countsTo = (node: number, name: string, least: number): Promise<unknown> =>
    until(`${name} counts to ${least}`, WAIT_MS, () => stands(node, name) >= least);

  test('moves without losing a single write', async () => {
    await cluster.fleet.submit(counter('mover'));
    let node = nodeOf(await cluster.untilRunning(1, 'mover'));
    for (let compared = 0; compared < 3;) {
      await countsTo(node, 'mover', 10 * (compared + 1));
      const moved = await cluster.cli(1, ['migrate', 'mover']);
      expect(moved).toMatchObject({ code: 0, stdout: expect.stringContaining(' -> ') });
      const next = nodeOf(await cluster.untilRunning(1, 'mover'));
      expect(next).not.toBe(node);
      // What the old replica wrote last stands on its machine until that is tidied up, which may be at any moment.
      const last = existsSync(countOn(node, 'mover')) ? stands(node, 'mover') : undefined;
      if (last !== undefined) {
        expect(await firstLine('mover')).toBe(last + 1);
        compared++;
      }
      node = next;
    }
    expect(await restoreOf('mover')).toMatchObject({ source: 'backup', missingSeconds: 0 });
    // Most of it was there before the replica stopped.
    expect(cluster.peer(1).text).toContain('data restored ahead of a move');
  });

  test('goes on with its data when it is stopped and started', async () => {
    const node = nodeOf(await cluster.untilRunning(1, 'mover'));
    await cluster.cli(1, ['stop', 'mover']);
    await cluster.untilTask(1, 'mover', (task) => task.state === 'stopped', 'stopped');
    await cluster.cli(1, ['start', 'mover']);
    const after = await cluster.untilRunning(1, 'mover');
    expect(nodeOf(after)).toBe(node);
    expect(await firstLine('mover')).toBeGreaterThan(30);
  });

  test('comes back with its last backup when its machine dies; what it wrote after that becomes a branch', async () => {
    await cluster.fleet.submit({ ...counter('keeper'), constraints: ['node.name!=node1'] });
    const node = nodeOf(await cluster.untilRunning(1, 'keeper'));
    await countsTo(node, 'keeper', 60);
    await cluster.kill(node);
    const last = stands(node, 'keeper');
    const after = await cluster.untilTask(
      1,
      'keeper',
      (task) => task.state === 'running' && nodeOf(task) !== node,
      'running elsewhere',
    );
    const first = await firstLine('keeper');
    expect(first).toBeGreaterThan(10);
    expect(first).toBeLessThanOrEqual(last + 1);
    await countsTo(nodeOf(after), 'keeper', last + 1);

    const restore = await restoreOf('keeper');
    expect(restore).toMatchObject({ source: 'backup', previousNode: `node${node}` });
    // Each number takes at least 20 ms.
    expect(restore.missingSeconds).toBeGreaterThanOrEqual((last + 1 - first) * 0.02);
    const sentence = `restored the backup of \\S+ \\(${restore.backup?.slice(-12)}\\); up to ${restore.missingSeconds} s of writes are missing`;
    for (const peer of [1, nodeOf(after)])
      for (const args of [['why', 'keeper'], ['events']]) {
        await until(`${args[0]} tells of it`, WAIT_MS, async () =>
          new RegExp(sentence).test((await cluster.cli(peer, args)).stdout),
        );
        expect((await cluster.cli(peer, [...args, '--format', 'json'])).stdout).toContain(JSON.stringify(restore));
      }

    await cluster.restart(node);
    await until('the old machine has given up what it still had', 2 * WAIT_MS, async () => {
      const { stdout } = await cluster.cli(1, ['events']);
      return /keeper\.0: data of node\d kept as a branch/.test(stdout);
    });
    expect(nodeOf(await cluster.untilRunning(1, 'keeper'))).toBe(nodeOf(after));
  });

  test('an exclusive one finds its data in place when the lease of its dead machine has run out', async () => {
    await cluster.fleet.submit({ ...counter('ledger'), onPartition: 'stop', constraints: ['node.name!=node1'] });
    const node = nodeOf(await cluster.untilRunning(1, 'ledger'));
    await countsTo(node, 'ledger', 60);
    await cluster.kill(node);
    const last = stands(node, 'ledger');
    await cluster.untilTask(1, 'ledger', (t) => t.state === 'running' && nodeOf(t) !== node, 'running elsewhere');
    const first = await firstLine('ledger');
    expect(first).toBeGreaterThan(10);
    expect(first).toBeLessThanOrEqual(last + 1);
    const said = [1, 2, 3, 4].map((peer) => cluster.peer(peer).text).join('');
    expect(said).toMatch(/"set":"ledger\.0".*data prefetched while a lease expires/);
  });
});
