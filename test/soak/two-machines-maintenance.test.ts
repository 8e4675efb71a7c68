import { mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { afterAll, describe, expect, it } from 'vitest';
import { artifactName } from '#features/cluster/local-install/model.ts';
import { useInstalledCluster, useReleases, WAIT } from '#test/fixtures/installed-cluster.ts';
import { PREPARE_BOOT, powerOrders } from '#test/fixtures/power-orders.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

const SERVER = resolve(import.meta.dirname, '../fixtures/append-server.mjs');
const PAIR = [1, 2];

describe.skipIf(lacks('soak', 'lab', 'volumes', 'program:curl'))(
  'maintenance of two machines',
  { timeout: 400_000 },
  () => {
    const cluster = useInstalledCluster('totwom', '10.196.1.0/24', { docker: false, deb: false });
    const dirOf = useReleases(cluster, [['1.0.0'], ['1.0.1']]);
    const { lab } = cluster;
    const { orders, powerOn, obey } = powerOrders(cluster);
    let nas: string;

    async function expectEveryWrite(): Promise<void> {
      await expect
        .poll(async () => (await cluster.exec(1, ['status'])).stdout, WAIT)
        .toMatch(/either machine can take over.*at risk in 0 of 1(?!.*data of)/s);
      await cluster.moreWrites();
      const acknowledged = cluster.writes('ok');
      const stored = (await lab.run(1, ['curl', '-fsS', '--noproxy', '*', '127.0.0.1:8080'])).split('\n');
      expect(acknowledged.filter(({ name }) => !stored.includes(`content of ${name}`))).toEqual([]);
    }

    it('installs', async () => {
      nas = mkdtempSync(join(tmpdir(), 'taskorg-nas-'));
      const tarball = join(dirOf('1.0.0'), artifactName('1.0.0', process.arch, 'tar'));
      for (const host of PAIR) await lab.run(host, ['sh', '-c', PREPARE_BOOT]);
      await cluster.install([tarball, tarball]);
      await cluster.taskOrg(1, 'allow', '--all', nas);
      await cluster.taskOrg(1, 'cluster', 'tie-breaker', 'set', nas);
      const task = ['--name', 'lines', '-v', 'data:/data', '-p', 'published=8080,target=80', '--replication', 'sync'];
      await cluster.taskOrg(1, 'run', '--wait', ...task, '--runtime', 'process', '--', process.execPath, SERVER);
      await cluster.startClient([8080]);
      await expectEveryWrite();
    });
    afterAll(() => rmSync(nas, { recursive: true, force: true }));

    it('upgrades both without a failed write', async () => {
      await cluster.taskOrg(1, 'cluster', 'upgrade', dirOf('1.0.1'));
      expect(await cluster.versions(PAIR)).toEqual(['1.0.1', '1.0.1']);
      await cluster.expectNoFailedWrite();
      await expectEveryWrite();
    });

    it('drains each', async () => {
      for (const host of PAIR) {
        await cluster.taskOrg(1, 'node', 'drain', `node${host}`);
        await expect.poll(() => cluster.list(1, 'ps'), WAIT).toMatchObject([{ node: `node${3 - host}` }]);
        await cluster.taskOrg(1, 'node', 'undrain', `node${host}`);
        await expectEveryWrite();
      }
    });

    it('reboots one after the other', async () => {
      void cluster.exec(1, ['cluster', 'reboot']);
      let status = '';
      await obey(async () => {
        const { stdout, stderr } = await cluster.exec(1, ['cluster', 'reboot', '--status']);
        status = stdout + stderr;
        return /the reboot is (done|stopped)/.test(status);
      });
      expect([status, orders.toSorted()]).toEqual([expect.stringContaining('is done'), ['reboot 1', 'reboot 2']]);
      await expectEveryWrite();
    });

    it.each(PAIR)('shuts both down, and resumes when machine %i starts first', async (first) => {
      void cluster.exec(1, ['cluster', 'shutdown', '--yes']);
      await obey(() => !PAIR.some((host) => lab.isUp(host)));
      await powerOn(first);
      await powerOn(3 - first);
      const since = Date.now();
      await expect
        .poll(() => lab.run(1, ['curl', '-fsSm5', '--noproxy', '*', '127.0.0.1:8080']), WAIT)
        .toContain('content');
      console.log(`it answers ${Date.now() - since} ms after both peers have started`);
      // The client may still wait for its requests from before the shutdown to time out.
      await expectEveryWrite();
    });
  },
);
