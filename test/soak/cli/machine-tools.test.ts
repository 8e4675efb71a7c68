import { once } from 'node:events';
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { describe, expect, it, onTestFinished, vi } from 'vitest';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

/** Starts one peer after `prepare` has changed the environment. The peer's facts and `doctor` must both rule out replication. */
async function expectNoReplication(runtime: string, prepare: (dir: string) => unknown, lack: string): Promise<void> {
  const cluster = new TestCluster();
  onTestFinished(async () => {
    vi.unstubAllEnvs();
    await cluster.dispose();
  });
  await prepare(cluster.dir);
  cluster.extras.set(1, { args: ['--runtime', runtime] });
  await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  // `doctor` believes a peer that says that it can replicate.
  await expect
    .poll(async () => (await cluster.cli(1, ['doctor', '--', '--runtime', runtime])).stdout, { timeout: 15_000 })
    .toContain(`replicated volumes need ${lack}`);
  const { stdout } = await cluster.cli(1, ['node', 'inspect', 'node1']);
  expect(stdout).toContain('memoryBytes');
  expect(stdout).not.toContain('canReplicate');
}

describe.skipIf(lacks('volumes'))('a machine holds no replicated volumes', () => {
  it("with BusyBox's losetup", async () => {
    const prepare = (dir: string): void => {
      const bin = join(dir, 'bin');
      mkdirSync(bin);
      writeFileSync(join(bin, 'busybox'), '', { mode: 0o755 });
      symlinkSync('busybox', join(bin, 'losetup'));
      vi.stubEnv('PATH', `${bin}:${process.env.PATH}`);
    };
    await expectNoReplication('process', prepare, 'losetup from util-linux');
  });

  it('with Docker from snap', async () => {
    const info = { Version: '28', ApiVersion: '1.50', DockerRootDir: '/var/snap/docker/common/var-lib-docker' };
    const engine = createServer(({ url = '' }, response) => {
      const isKnown = /\/(info|version)\b/.test(url);
      response.writeHead(isKnown ? 200 : 500).end(JSON.stringify(isKnown ? info : { message: 'not implemented' }));
    });
    onTestFinished(() => void engine.close());
    const prepare = async (dir: string): Promise<void> => {
      await once(engine.listen(join(dir, 'docker.sock')), 'listening');
      vi.stubEnv('DOCKER_HOST', `unix://${dir}/docker.sock`);
    };
    await expectNoReplication('both', prepare, 'a Docker that is not a snap');
  });
});
