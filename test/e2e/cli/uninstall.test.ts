import { once } from 'node:events';
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { expect, it, onTestFinished, vi } from 'vitest';
import { readProcStat } from '#adapters/process/proc-fs.ts';
import { cli, TestCluster } from '#test/fixtures/cluster.ts';

async function withoutContainers(): Promise<TestCluster> {
  const cluster = new TestCluster();
  const engine = createServer((_request, response) => response.setHeader('content-type', 'application/json').end('[]'));
  onTestFinished(async () => {
    vi.unstubAllEnvs();
    engine.close();
    await cluster.dispose();
  });
  await once(engine.listen(join(cluster.dir, 'engine.sock')), 'listening');
  vi.stubEnv('DOCKER_HOST', `unix://${cluster.dir}/engine.sock`);
  return cluster;
}

it('uninstall ends a crashed peer and its tasks, and leaves other peers and files alone', async () => {
  const cluster = await withoutContainers();
  await Promise.all([cluster.launch(1), cluster.launch(2)]);
  const pids = await Promise.all(
    [1, 2].map(async (node) => {
      await cluster.fleet.ready(node);
      await cluster.client(node).submit({ name: 'idle', runtime: 'process', command: ['sleep', '1000'] });
      return Number((await cluster.untilRunning(node, 'idle')).slots[0]?.handle.replace('pid:', ''));
    }),
  );
  const running = () => pids.map((pid) => (readProcStat(pid)?.state ?? 'Z') !== 'Z');
  const dir = cluster.dataDir(1);
  writeFileSync(join(dir, 'notes.txt'), 'mine');

  const other = join(cluster.dir, 'other');
  mkdirSync(join(other, 'data'), { recursive: true });
  expect((await cli(['--data-dir', other, 'uninstall', '-y', '-v'])).stderr).toContain("not a peer's data directory");
  expect(readdirSync(other)).toEqual(['data']);
  expect((await cluster.cli(1, ['uninstall'])).stderr).toMatch(/keep the data in .*add --yes/s);

  for (const file of ['boot.lock', 'agent.pid'])
    process.kill(Number.parseInt(readFileSync(join(dir, 'run', file), 'utf8'), 10), 'SIGKILL');
  await cluster.peer(1).ended;
  expect(running()).toEqual([true, true]);
  const kept = await cluster.cli(1, ['uninstall', '--yes']);
  expect(kept).toMatchObject({ code: 0, stdout: expect.stringContaining(`kept: the data directory ${dir}`) });
  expect(running()).toEqual([false, true]);
  expect(kept.stdout).toContain(`kept: the cluster's keys in ${dir}, because no other machine has them`);
  expect(existsSync(join(dir, 'identity.key'))).toBe(true);

  expect(await cluster.cli(1, ['uninstall', '--yes', '--volumes'])).toMatchObject({ code: 0 });
  expect(readdirSync(dir)).toEqual(['notes.txt']);
  expect((await cluster.task(2, 'idle'))?.state).toBe('running');
});

it('uninstall deletes the keys of a machine that has left, and of no other', async () => {
  const cluster = await withoutContainers();
  await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  const keyFiles = (node: number) =>
    ['cluster.json', 'identity.key', 'db'].filter((name) => existsSync(join(cluster.dataDir(node), name)));
  for (const _ of ['first', 'repeated']) {
    const { code, stdout, stderr } = await cluster.cli(3, ['uninstall', '--yes']);
    expect(code, stderr).toBe(0);
    expect(stdout).not.toContain('keys');
    expect(keyFiles(3)).toEqual([]);
  }
  await cluster.launch(3);
  await cluster.fleet.ready(3);
  expect((await cluster.cluster(3)).peers).toHaveLength(1);
  expect(await cluster.cli(3, ['uninstall', '--yes', '--volumes'])).toMatchObject({ code: 0 });
  expect(existsSync(cluster.dataDir(3))).toBe(false);

  await cluster.kill(2);
  expect((await cluster.cli(2, ['uninstall', '--yes', '--force'])).stdout).toContain('has not left its cluster');
  expect(keyFiles(2)).toHaveLength(3);
});
