import { join, resolve } from 'node:path';
import { describe, expect, it } from 'vitest';
import { artifactName } from '#features/cluster/local-install/model.ts';
import { DEFECTS, HOSTS, useInstalledCluster, useReleases } from '#test/fixtures/installed-cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// `cluster upgrade RELEASE` while a client writes through every machine. test/soak/alone/release-upgrade.test.ts has containers, the
// .deb and the mishaps. The tests build on each other.

const SERVER = resolve(import.meta.dirname, '../../fixtures/append-server.mjs');
const TASKS = { 8080: ['--replication', 'sync'], 8081: [] };

describe.skipIf(lacks('lab', 'volumes', 'program:curl', 'program:arping', 'program:modprobe'))(
  'an upgrade without SSH',
  { timeout: 300_000 },
  () => {
    const cluster = useInstalledCluster('torel', '10.171.0.0/24', { docker: false, deb: false });
    const dirOf = useReleases(cluster, [['1.0.0'], ['1.0.1', DEFECTS.crash], ['1.0.2']]);
    let processes: string[];

    const taskProcesses = (): Promise<string[]> =>
      Promise.all(HOSTS.map(async (host) => (await cluster.lab.exec(host, ['pgrep', '-f', SERVER])).stdout));

    async function expectEveryWrite(): Promise<void> {
      await cluster.expectNoFailedWrite();
      expect(await taskProcesses()).toEqual(processes);
      const acknowledged = cluster.writes('ok');
      for (const port of Object.keys(TASKS)) {
        const stored = (await cluster.lab.run(1, ['curl', '-fsS', '--noproxy', '*', `127.0.0.1:${port}`])).split('\n');
        const lost = acknowledged.filter(
          ({ name, url }) => url.endsWith(port) && !stored.includes(`content of ${name}`),
        );
        expect(lost).toEqual([]);
      }
    }

    it('installs three machines from the tarball', async () => {
      const tarball = join(dirOf('1.0.0'), artifactName('1.0.0', process.arch, 'tar'));
      await cluster.install(HOSTS.map(() => tarball));
      for (const [port, flags] of Object.entries(TASKS)) {
        const task = ['--name', `lines-${port}`, '-v', 'data:/data', '-p', `published=${port},target=80`, ...flags];
        await cluster.taskOrg(1, 'run', '--wait', ...task, '--runtime', 'process', '--', process.execPath, SERVER);
      }
      await cluster.startClient(Object.keys(TASKS).map(Number));
      processes = await taskProcesses();
    });

    it('rolls back a release that crashes, and stops there', async () => {
      const { code, stdout } = await cluster.exec(1, ['cluster', 'upgrade', dirOf('1.0.1')]);
      expect(stdout).toMatch(/failed +the new peer exited: Error: planted defect; it runs 1\.0\.0-/);
      expect([code, stdout.match(/waiting/g)?.length]).toEqual([1, 2]);
      expect(await cluster.versions()).toEqual(['1.0.0', '1.0.0', '1.0.0']);
      await expectEveryWrite();
    });

    it('upgrades every machine, the master last', async () => {
      const master = (await cluster.list(1, 'node', 'ls')).find(({ role }) => role === 'master').name;
      await cluster.taskOrg(1, 'cluster', 'upgrade', dirOf('1.0.2'));
      expect(await cluster.versions()).toEqual(['1.0.2', '1.0.2', '1.0.2']);
      const order = (await cluster.list(1, 'events')).filter(({ type }) => type === 'peer.upgraded');
      expect(order.map(({ subject }) => subject === master)).toEqual([false, false, true]);
      await expectEveryWrite();
    });
  },
);
