import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import { VERSION } from '#model/version.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { EXAMPLE_NEEDS } from '#test/fixtures/example-app.ts';
import { loadExampleImages } from '#test/fixtures/example-images.ts';
import { HOSTS, type InstalledCluster, useInstalledCluster, WAIT } from '#test/fixtures/installed-cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_RELEASE, type Release, releaseRoot } from '#test/fixtures/releases.ts';

// Clusters that were installed from the real files of an earlier release, under the Compose example with a writing client.
// The tests of each group build on each other.

const NEEDS = ['soak', 'release', ...EXAMPLE_NEEDS, 'program:arping', 'program:wg'] as const;
const LONG_WAIT = { timeout: 300_000, interval: 1000 };

/** Returns the directory of this release's files. */
async function installWithExample(cluster: InstalledCluster, release: Release): Promise<string> {
  const current = await cluster.release(VERSION);
  const tarball = await cluster.earlierRelease(release);
  await cluster.install(HOSTS.map(() => tarball));
  await loadExampleImages(cluster.lab, 1);
  const example = join(releaseRoot(release), 'examples/uploads');
  const { code, stdout, stderr } = await cluster.exec(1, ['compose', 'up', '--wait', '--wait-timeout', '300'], example);
  expect(code, stdout + stderr).toBe(0);
  await cluster.startClient([8080]);
  return current;
}

async function expectUpgraded(cluster: InstalledCluster): Promise<void> {
  const version = async () =>
    JSON.parse((await cluster.exec(1, ['cluster', 'status', '--format', 'json'])).stdout).version;
  await expect.poll(version, WAIT).toMatchObject({ current: RECORDS_VERSION });
  expect(await cluster.versions()).toEqual(HOSTS.map(() => VERSION));
  const status = async () => {
    const { code, stdout } = await cluster.exec(1, ['status']);
    return code === 0 ? 'ok' : stdout;
  };
  await expect.poll(status, LONG_WAIT).toBe('ok');
  await cluster.moreWrites();

  const names = cluster.writes('ok').map(({ name }) => name);
  const lines = async (...args: string[]) =>
    new Set((await cluster.taskOrg(1, 'compose', '-p', 'uploads', 'exec', ...args)).split('\n'));
  const rows = await lines('db', 'psql', '-XAtq', '-h', '127.0.0.1', '-c', 'select name from uploads');
  const files = await lines('worker', 'busybox', 'ls', '/uploads');
  expect(names.filter((name) => !rows.has(name) || !files.has(name))).toEqual([]);
  process.stdout.write(`${names.length} writes acknowledged and stored, ${cluster.writes('failed').length} failed\n`);
}

describe.skipIf(lacks(...NEEDS))('a cluster of the previous release', { timeout: 900_000 }, () => {
  const cluster = useInstalledCluster('toprev', '10.207.0.0/24', { docker: true, deb: false });

  it('is upgraded under load, and loses no write', async () => {
    const current = await installWithExample(cluster, PREVIOUS_RELEASE);
    await cluster.taskOrg(1, 'cluster', 'upgrade', current);
    await expectUpgraded(cluster);
  });
});

describe.skipIf(lacks(...NEEDS))('a cluster of 0.6.0', { timeout: 900_000 }, () => {
  const cluster = useInstalledCluster('toskip', '10.208.0.0/24', { docker: true, deb: false });
  const { lab } = cluster;
  const STEPS =
    /is older than release .* run systemctl stop task-org-peer on every machine at once, and then on each install \S+ and reboot/;
  let current: string;

  const install = (host: number) =>
    lab.exec(host, ['sh', join(current, 'install.sh'), '--allow-background'], { input: '', timeoutMs: 300_000 });

  it('fails the trial of cluster upgrade with the steps, and goes back', async () => {
    current = await installWithExample(cluster, '0.6.0');
    const { code, stdout } = await cluster.exec(1, ['cluster', 'upgrade', current]);
    expect(stdout).toMatch(STEPS);
    expect(code).toBe(1);
    expect(await cluster.versions()).toEqual(['0.6.0', '0.6.0', '0.6.0']);
    await cluster.moreWrites();
  });

  it('keeps its running peer when install.sh is run on one machine', async () => {
    const { code, stderr } = await install(2);
    expect(stderr).toMatch(STEPS);
    expect(code).toBe(1);
    expect(await cluster.versions()).toEqual(['0.6.0', '0.6.0', '0.6.0']);
    await cluster.moreWrites();
  });

  it('comes up with all its data after those steps', async () => {
    // What systemctl stop does.
    const stop = 'read -r pid _ </var/lib/task-org/run/boot.lock || :; kill $pid; tail --pid=$pid -f /dev/null';
    await Promise.all(HOSTS.map((host) => lab.run(host, ['sh', '-ec', stop])));
    for (const host of HOSTS) {
      const { code, stdout, stderr } = await install(host);
      expect(code, stdout + stderr).toBe(0);
      await lab.flush(host);
      await lab.kill(host);
      await lab.start(host);
      await cluster.taskOrg(host, 'service', 'start');
    }
    await expectUpgraded(cluster);
  });
});
