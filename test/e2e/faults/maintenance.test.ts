import { existsSync, readFileSync } from 'node:fs';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { until } from '../../../src/chaos/scenario/until.ts';
import { TestCluster, WAIT_MS } from '../../fixtures/cluster.ts';
import { lacks } from '../../fixtures/prerequisites.ts';

// One exclusive task, from a single machine to a shutdown. It logs each start with what it finds in its volume.

const SCRIPT = `echo "start $(cat data/last 2>/dev/null)" >>"$OUT/starts"
trap 'sleep 1; echo saved >data/last; exit 0' TERM
while :; do echo tick >>"$OUT/ticks"; sleep 0.1; done`;
/** More ticks than fit into a lease. */
const LEASE_TICKS = 42;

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

test.skipIf(lacks('soak'))('a peer restart of 20 s keeps the same process', async () => {
  await cluster.stop(1);
  await sleep(10_000);
  const fenced = lines('ticks').length;
  await sleep(10_000);
  expect(lines('ticks')).toHaveLength(fenced);
  expect(await cluster.cli(2, ['token'])).toMatchObject({ code: 0 });
  await cluster.restart(1);
  await ticks(10);
  expect(lines('starts')).toHaveLength(1);
});

test('a shutdown passes on the vote, and what the task wrote while it stopped', async () => {
  expect(await cluster.attempt(cluster.dataDir(1), ['--shutdown'])).toMatchObject({ code: 0 });
  await until('it starts again', WAIT_MS, () => lines('starts').length > 1);
  expect(lines('starts').slice(1)).toEqual(['start saved']);
  expect(await cluster.attempt(cluster.dataDir(1), ['--shutdown'])).toMatchObject({ code: 1 });
});
