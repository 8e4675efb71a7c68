import { X509Certificate } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { keysIn, succeeds } from '#test/features/cluster/key-rotation/fixtures.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

// node1 founds the cluster as a witness, so it begins with the data key like a witness of an earlier release.

const cluster = new TestCluster();
afterAll(() => cluster.dispose());

const storedKeys = (node: number): string[] =>
  JSON.parse(readFileSync(join(cluster.dataDir(node), 'cluster.json'), 'utf8')).dataKeys;
const dataKeys = async (node: number) => keysIn(await cluster.call(node, 'GET', '/v1/export'));
const token = async (node: number) => (await cluster.call<{ token: string }>(node, 'POST', '/v1/tokens', {})).token;

async function joinThrough(sponsor: number, node: number): Promise<void> {
  await cluster.launch(node, await token(sponsor));
  await cluster.fleet.ready(node);
}

it('a witness that has the data key deletes it once two other machines have it, and hands over as master', async () => {
  cluster.extras.set(1, { args: ['--witness', '--runtime', 'none', '--priority', '100'] });
  await cluster.launch(1);
  await cluster.fleet.ready(1);
  await joinThrough(1, 2);
  await until('the witness says why it keeps the key', WAIT_MS, async () =>
    JSON.stringify(await cluster.node(2, 1)).includes('fewer than two other machines'),
  );
  const keys = storedKeys(1);
  expect(keys).toHaveLength(1);
  await joinThrough(1, 3);
  await until('the key is deleted', WAIT_MS, async () => storedKeys(1).length === 0);
  expect([storedKeys(2), storedKeys(3)]).toEqual([keys, keys]);
  await until('three vote, and the witness is not master', WAIT_MS, async () => {
    const roles = await Promise.all([1, 2, 3].map(async (node) => (await cluster.node(2, node))?.role));
    return roles.toSorted().join() === 'master,voter,witness';
  });
});

it('it refuses what needs the key, also after a restart without --witness', async () => {
  await cluster.stop(1);
  cluster.extras.delete(1);
  await cluster.restart(1);
  await cluster.peer(1).says(/this machine stays one/);
  await expect(dataKeys(1)).rejects.toThrow('a witness does not have');
  expect((await cluster.cli(1, ['secret', 'create', 'password', '-'], 'x')).stderr).toContain(
    'a witness does not have',
  );
  expect(await succeeds(cluster, 1, 'node', 'ls')).toContain('witness');
});

it('with its token, a machine gets the key from another member, and a witness gets none', async () => {
  cluster.extras.set(5, { args: ['--witness', '--runtime', 'none'] });
  await joinThrough(1, 4);
  await joinThrough(2, 5);
  expect([storedKeys(4), storedKeys(5)]).toEqual([storedKeys(2), []]);
});

it('node rm replaces the data key and revokes tokens, and leaves the CA and the recovery keys', async () => {
  const exportArgs = ['backup', 'export', '--all', '--to', join(cluster.dir, 'export')];
  expect((await cluster.cli(2, ['secret', 'create', 'password', '-'], 'x')).code).toBe(0);
  await succeeds(cluster, 2, ...exportArgs, '--key-file', join(cluster.dir, 'recovery.key'));
  const publicKey = async () => {
    return new X509Certificate(await succeeds(cluster, 2, 'ca')).publicKey.export({ format: 'jwk' });
  };
  const [ca, unused] = [await publicKey(), await token(2)];
  const { code, stderr } = await cluster.cli(1, ['node', 'rm', '--force', 'node5']);
  expect(code, stderr).toBe(0);
  expect(stderr).toMatch(/get a new data key.*rotate-keys.*Change secrets.*password/s);
  await until('node2 has the new key', WAIT_MS, async () => (await dataKeys(2)).length === 2);
  expect(await publicKey()).toEqual(ca);
  expect(storedKeys(1)).toEqual([]);
  await succeeds(cluster, 2, ...exportArgs);
  expect(
    (await cluster.attempt(join(cluster.dir, 'late'), ['--listen', '/ip4/127.0.0.1/tcp/0', '--join', unused])).stderr,
  ).toContain('make a new one');

  await succeeds(cluster, 2, 'cluster', 'rotate-keys', '--yes');
  expect(await publicKey()).not.toEqual(ca);
  expect((await cluster.cli(2, exportArgs)).stderr).toContain('from before the rotation');
});

it('a machine that is started as a witness becomes one, and deletes the key', async () => {
  await cluster.stop(4);
  cluster.extras.set(4, { args: ['--witness', '--runtime', 'none'] });
  await cluster.restart(4);
  await until('the key is deleted', WAIT_MS, async () => storedKeys(4).length === 0);
  expect((await cluster.node(2, 4))?.role).toBe('witness');
  await succeeds(cluster, 4, 'node', 'leave', '--yes');
});

it('two machines and a witness fail over with the data', async () => {
  const command = ['sh', '-c', 'echo start >>starts; cat starts; exec sleep 1000'];
  await cluster.client(2).submit({ name: 'db', runtime: 'process', command, backup: { every: '1s' } });
  const from = (await cluster.untilRunning(2, 'db')).slots[0]?.node === 'node2' ? 2 : 3;
  const to = 5 - from;
  await until('it has written', WAIT_MS, async () => (await succeeds(cluster, to, 'logs', 'db')).includes('start'));
  await succeeds(cluster, to, 'backup', 'now', 'db');
  expect((await cluster.task(to, 'db'))?.data).toMatchObject({ copies: 1, copiesWanted: 1 });
  expect(await succeeds(cluster, to, 'backup', 'ls', 'db', '--format', 'json')).not.toContain('node1');
  await cluster.kill(from);
  await cluster.untilTask(
    to,
    'db',
    ({ state, slots }) => state === 'running' && slots[0]?.node === `node${to}`,
    'moved',
  );
  await until('it has its data', WAIT_MS, async () => /start\nstart/.test(await succeeds(cluster, to, 'logs', 'db')));
});
