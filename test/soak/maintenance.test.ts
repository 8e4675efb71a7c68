import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

// One exclusive task, from a single machine to a shutdown. It logs each start with what it finds in its volume.
// Each tick is the number of the start that wrote it.

const SCRIPT = `echo "start $(cat data/last 2>/dev/null)" >>"$OUT/starts"
start=$(wc -l <"$OUT/starts")
trap 'sleep 1; echo saved >data/last; exit 0' TERM
while :; do echo $start >>"$OUT/ticks"; sleep 0.1; done`;
/** More ticks than fit into a lease. */
const LEASE_TICKS = 42;
/** How long the other machine waits for a peer that has announced a restart. */
const RESTART_WAIT_MS = 45_000;

let cluster: TestCluster;
const lines = (file: string): string[] =>
  existsSync(join(cluster.dir, file)) ? readFileSync(join(cluster.dir, file), 'utf8').trim().split('\n') : [];

async function ticks(count: number): Promise<void> {
  const before = lines('ticks').length;
  await until(`${count} more ticks`, WAIT_MS, () => lines('ticks').length >= before + count);
}

beforeAll(async () => {
  cluster = await TestCluster.start(1, 1);
  await cluster.fleet.submit({
    name: 'db',
    runtime: 'process',
    command: ['sh', '-c', SCRIPT],
    env: { OUT: cluster.dir },
    volumes: [{ name: 'data', path: '/data' }],
    backup: { every: '1h' },
  });
  await cluster.untilRunning(1, 'db');
});
afterAll(() => cluster.dispose());

test('the only machine runs its task without its peer, and through a join', async () => {
  await cluster.stop(1);
  await ticks(LEASE_TICKS);
  await cluster.restart(1);
  await cluster.fleet.join(2);
  await until('node2 is alive', WAIT_MS, async () => (await cluster.node(1, 2))?.status === 'alive');
  await ticks(2);
  expect(lines('starts')).toHaveLength(1);
});

test('a peer restart of 20 s keeps the same process running', async () => {
  await cluster.stop(1);
  await sleep(20_000);
  await ticks(10);
  expect(await cluster.cli(2, ['token'])).toMatchObject({ code: 0 });
  await cluster.restart(1);
  await ticks(10);
  expect(lines('starts')).toHaveLength(1);
});

test('if the peer stays away, its task is fenced before the other machine runs it', async () => {
  await expect.poll(async () => (await cluster.cli(2, ['backup', 'ls', 'db'])).stdout).toContain('node2');
  await cluster.stop(1);
  await until('node2 starts it', RESTART_WAIT_MS + WAIT_MS, () => lines('starts').length > 1);
  await ticks(10);
  await cluster.restart(1);
  await until('node1 is alive', WAIT_MS, async () => (await cluster.node(2, 1))?.status === 'alive');
  await ticks(10);
  expect(lines('ticks').join('')).toMatch(/^1+2+$/);
});

test('a shutdown passes on the vote, and what the task wrote while it stopped', async () => {
  const starts = lines('starts').length;
  const dataDir = cluster.dataDir(2);
  expect(await cluster.attempt(dataDir, ['--shutdown'])).toMatchObject({ code: 0 });
  await until('it starts again', WAIT_MS, () => lines('starts').length > starts);
  expect(lines('starts').slice(starts)).toEqual(['start saved']);
  expect(await cluster.attempt(dataDir, ['--shutdown'])).toMatchObject({ code: 1 });
});
