import { cpSync, mkdirSync, statSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { sleeper, TestCluster } from '#test/fixtures/cluster.ts';

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(2);
});
afterAll(async () => await cluster?.dispose());

const ANY_PORT = ['--listen', '/ip4/127.0.0.1/tcp/0', '--runtime', 'process'];

test('a second machine with the identity of a running one is refused and told how to reset', async () => {
  const clone = join(cluster.dir, 'clone');
  await cluster.kill(2);
  cpSync(cluster.dataDir(2), clone, {
    recursive: true,
    filter: (path) => statSync(path, { throwIfNoEntry: false })?.isSocket() === false,
  });
  await cluster.restart(2);
  await cluster.fleet.untilAlive(2);
  await cluster.fleet.submit(sleeper('web', { constraints: ['node.name==node2'] }));
  const before = await cluster.untilRunning(1, 'web');

  const refused = await cluster.attempt(clone, ANY_PORT);
  expect(refused.stderr).toMatch(/duplicate identity[\s\S]*to reset this machine/);
  expect((await cluster.cli(1, ['cluster', 'status'])).stdout).toMatch(
    /rejected +node2 at 127.0.0.1: duplicate identity/,
  );
  expect((await cluster.untilRunning(1, 'web')).slots[0]?.generation).toBe(before.slots[0]?.generation);

  await cluster.kill(2);
  expect((await cluster.attempt(clone, ANY_PORT)).stderr).toContain('duplicate identity');
});

test('a data directory of a newer format is not opened', async () => {
  const dir = join(cluster.dir, 'newer');
  mkdirSync(dir);
  writeFileSync(join(dir, 'format-version'), '99\n');
  expect((await cluster.attempt(dir, ANY_PORT)).stderr).toMatch(/upgrade this peer: .* has format 99/);
});
