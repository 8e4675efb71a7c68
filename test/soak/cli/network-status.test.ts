import { afterAll, beforeAll, expect, it } from 'vitest';
import type { MemberPaths, Reachability } from '#features/network/service-network/schemas.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';

// Process-only peers on loopback, so without the service network. The last test kills two of them.

const cluster = new TestCluster();
const status = async (...flags: string[]) => (await cluster.cli(1, ['network', 'status', ...flags])).stdout;
const paths = async () => (JSON.parse(await status('--format', 'json')) as { paths: MemberPaths }).paths;
const at = async (node: number) => `/ip4/127.0.0.1/tcp/${await cluster.port(node)}`;

beforeAll(async () => {
  // node3 announces its own port, that of node1, and one that is reserved for a peer that never starts.
  const announce = [await at(3), await at(1), await at(4)];
  cluster.extras.set(3, { env: { TASKORG_ANNOUNCE: announce.join(',') } });
  await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
});
afterAll(() => cluster.dispose());

it('network status shows every pair', async () => {
  await expect.poll(() => status()).toMatch(/^pairs +3 direct\n\n/m);
  expect(await status()).toMatch(/^node2 +node3 +direct +node[23] +127\.0\.0\.1 +[\d.]+ ms$/m);
  expect(JSON.parse(await status('--format', 'json'))).toMatchObject({
    machines: { length: 3 },
    paths: { silent: [] },
  });
});

it('doctor has other members dial this machine, and tells it from another peer', async () => {
  const results = async () =>
    (await cluster.call<Reachability>(3, 'GET', '/v1/network/reachability')).tests.map(({ addresses }) =>
      addresses.map(({ result }) => result).join(),
    );
  await expect.poll(results).toEqual(['reached,other,refused', 'reached,other,refused']);
  const { stdout } = await cluster.cli(3, ['doctor', '--', '--runtime', 'process']);
  expect(stdout).toMatch(/^ok +reach +node[12], node[12] can dial this machine at 127\.0\.0\.1:\d+$/m);
  expect(stdout).toContain(`announced address 127.0.0.1:${await cluster.port(1)} leads to another peer`);
  expect(stdout).toContain(`announced address 127.0.0.1:${await cluster.port(4)} refuses connections`);
});

it('a pair that nobody reports is unknown', async () => {
  await Promise.all([cluster.kill(2), cluster.kill(3)]);
  await expect.poll(paths).toMatchObject({
    pairs: [{ path: 'none' }, { path: 'none' }, { members: ['node2', 'node3'], path: 'unknown', roundTripMs: null }],
    silent: ['node2', 'node3'],
  });
});
