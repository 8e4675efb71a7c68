import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, expect, onTestFinished, test } from 'vitest';
import { RECORDS_VERSION } from '#model/wire.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { PATIENT_LEASES } from '#test/fixtures/environment.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { ALL_RELEASES, PREVIOUS_RELEASE, type Release } from '#test/fixtures/releases.ts';
import { digestsOf, EXPORTED_FILES, FIRST_FILES, LAST_FILES, SECRET } from '#test/stored/contents.ts';
import { unpackData } from '#test/stored/release-files.ts';

// Real peers on what each release left behind. See test/stored/README.md.

const releases: Release[] = lacks('soak') ? ['0.1.0', PREVIOUS_RELEASE] : ALL_RELEASES;

function newCluster(): TestCluster {
  const cluster = new TestCluster(PATIENT_LEASES);
  onTestFinished(() => cluster.dispose());
  return cluster;
}

async function succeeds(cluster: TestCluster, ...args: string[]): Promise<string> {
  const ran = await cluster.cli(1, args);
  expect(ran, `${args.join(' ')}: ${ran.stderr}`).toMatchObject({ code: 0 });
  return ran.stdout;
}

async function expectFiles(cluster: TestCluster, task: string, files: Record<string, Buffer>): Promise<void> {
  await cluster.untilRunning(1, task);
  const volume = join(cluster.dataDir(1), `volumes/${task}.0/data`);
  const found = Object.keys(files).map((name) => [name, readFileSync(join(volume, name))]);
  expect(digestsOf(Object.fromEntries(found))).toEqual(digestsOf(files));
}

/** The stack prints its working directory too, which tells this line from those that the release stored. */
const expectSecret = (cluster: TestCluster): Promise<void> =>
  expect
    .poll(async () => (await cluster.cli(1, ['logs', 'shop_web'])).stdout)
    .toContain(`second ${SECRET} in ${cluster.dir}`);

const namesAt = async (cluster: TestCluster, path: string): Promise<string[]> =>
  (await cluster.call<{ items: { name: string }[] }>(1, 'GET', path)).items.map(({ name }) => name);

describe.each(releases)('release %s', (release) => {
  const hasFeatures = release !== '0.1.0';

  test('a peer starts on its data directory, with all tasks, files and backups', async () => {
    const cluster = newCluster();
    unpackData(release, cluster.dir);
    await cluster.restart(1);
    await expect.poll(async () => (await cluster.cluster(1)).version.current).toBe(RECORDS_VERSION);
    await expectFiles(cluster, 'db', LAST_FILES);
    expect(await cluster.task(1, 'late')).toBeDefined();
    expect(await cluster.task(1, 'stopped')).toMatchObject({ state: 'stopped' });
    if (hasFeatures) {
      await expectSecret(cluster);
      expect(await succeeds(cluster, 'job', 'logs', 'report')).toContain('the output of a job');
      expect(await namesAt(cluster, '/v1/api-tokens')).toEqual(['reader']);
      expect(await namesAt(cluster, '/v1/webhooks')).toEqual(['pager']);
      expect(await namesAt(cluster, '/v1/chains')).toEqual(['tags']);
    }

    const { items } = await cluster.call<{ items: BackupView[] }>(1, 'GET', '/v1/backups?task=db');
    const [first] = items.filter(({ files }) => files > 0).sort((a, b) => a.at - b.at);
    await succeeds(cluster, 'restore', 'db', '--backup', first?.id ?? 'none', '--yes');
    await expectFiles(cluster, 'db', FIRST_FILES);
  });

  test('its export restores into a new cluster', async () => {
    const old = newCluster();
    unpackData(release, old.dir);
    const cluster = newCluster();
    await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    const from = ['--from', join(old.dir, 'export'), '--key-file', join(old.dir, 'key')];
    await succeeds(cluster, 'cluster', 'restore', '--take-over', ...from);
    await expectFiles(cluster, 'db', EXPORTED_FILES);
    if (hasFeatures) await expectSecret(cluster);
  });
});
