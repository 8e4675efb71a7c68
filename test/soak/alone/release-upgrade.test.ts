import { rmSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { describe, expect, it } from 'vitest';
import { artifactName } from '#features/cluster/local-install/model.ts';
import { EXAMPLE_NEEDS } from '#test/fixtures/example-app.ts';
import { loadExampleImages } from '#test/fixtures/example-images.ts';
import { DEFECTS, HOSTS, useInstalledCluster, useReleases, WAIT } from '#test/fixtures/installed-cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// `cluster upgrade RELEASE` under the Compose example. Host 1 has the tarball, the others the .deb. The tests build on each other.

const EXAMPLE = resolve(import.meta.dirname, '../../../examples/uploads');
const DEB_HOSTS = [2, 3];
const RELEASES: [string, string?, string?][] = [
  ['1.0.0'],
  ['1.0.1'],
  ['1.0.2', DEFECTS.always],
  ['1.1.0'],
  ['1.1.1', DEFECTS.hang],
  ['1.1.2', DEFECTS.always, 'volume-server'],
  ['1.1.3', DEFECTS.crash],
  ['1.2.0'],
  ['1.3.0'],
];

describe.skipIf(lacks('soak', ...EXAMPLE_NEEDS, 'program:dpkg-deb', 'program:arping', 'program:wg'))(
  'upgrades of an application with a database',
  { timeout: 900_000 },
  () => {
    const cluster = useInstalledCluster('torels', '10.172.0.0/24', { docker: true, deb: true });
    const { lab } = cluster;
    let containers: string[];
    const dirOf = useReleases(cluster, RELEASES);

    const upgrade = (release: string, ...flags: string[]) => cluster.exec(1, ['cluster', 'upgrade', release, ...flags]);
    const states = async (host = 1): Promise<string[]> => {
      const { stdout } = await cluster.exec(host, ['cluster', 'upgrade', '--status', '--format', 'json']);
      return [...stdout.matchAll(/"state":"(\w+)"/g)].map(([, state = '']) => state);
    };
    function startedContainers(name = ''): Promise<string[]> {
      const script = `docker ps -qf name=${name} | xargs -r docker inspect -f '{{.Id}} {{.State.StartedAt}}'`;
      return Promise.all(HOSTS.map((host) => lab.run(host, ['sh', '-c', script])));
    }

    async function compose(...args: string[]): Promise<string> {
      const { code, stdout, stderr } = await cluster.exec(1, ['compose', ...args], EXAMPLE);
      expect(code, stdout + stderr).toBe(0);
      return stdout;
    }

    async function expectInstalled(version: string, hosts = HOSTS): Promise<void> {
      expect(await cluster.versions(hosts)).toEqual(hosts.map(() => version));
      for (const host of hosts.filter((one) => DEB_HOSTS.includes(one))) {
        const script = `dpkg -s task-org | grep -E '^(Status|Version)'; dpkg --verify task-org | grep /usr/lib`;
        expect((await lab.exec(host, ['sh', '-c', script])).stdout).toBe(
          `Status: install ok installed\nVersion: ${version}\n`,
        );
      }
    }

    async function expectStored(): Promise<void> {
      const names = cluster.writes('ok').map(({ name }) => name);
      const query = ['psql', '-XAtq', '-h', '127.0.0.1', '-c', 'select name from uploads'];
      const lines = async (...args: string[]) => new Set((await compose('exec', ...args)).split('\n'));
      const [rows, files] = [await lines('db', ...query), await lines('worker', 'busybox', 'ls', '/uploads')];
      expect(names.filter((name) => !rows.has(name) || !files.has(name))).toEqual([]);
    }

    async function expectUndisturbed(version: string): Promise<void> {
      await expectInstalled(version);
      await cluster.expectNoFailedWrite();
      expect(await cluster.taskOrg(1, 'events')).not.toContain('slot.frozen');
      expect(await startedContainers()).toEqual(containers);
      await expectStored();
    }

    async function powerOn(host: number): Promise<void> {
      await lab.start(host);
      await cluster.taskOrg(host, 'service', 'start');
    }

    it('installs', async () => {
      const dir = dirOf('1.0.0');
      const format = (host: number) => (DEB_HOSTS.includes(host) ? 'deb' : 'tar');
      await cluster.install(HOSTS.map((host) => join(dir, artifactName('1.0.0', process.arch, format(host)))));
      await loadExampleImages(lab, 1);
      await compose('up', '--wait', '--wait-timeout', '300');
      for (const host of HOSTS) {
        const data = ['-v', 'data:/data', '--replication', 'none', '--backup', '1h'];
        const flags = ['--wait', '--name', `backed-up-${host}`, ...data];
        await cluster.taskOrg(1, 'run', ...flags, '--stop-signal', 'SIGKILL', 'busybox:1.36-musl', 'sleep', '1000000');
        const task = (await cluster.list(1, 'ps')).find(({ name }) => name === `backed-up-${host}`);
        if (task.node !== `node${host}`) await cluster.taskOrg(1, 'migrate', task.name, '--to', `node${host}`);
      }
      await cluster.startClient([8080]);
      containers = await startedContainers();
    });

    it('refuses a damaged download, and a release without the file that a machine needs', async () => {
      const dir = dirOf('1.0.1');
      const tarball = join(dir, artifactName('1.0.1', process.arch, 'tar'));
      expect((await upgrade(tarball)).stderr).toMatch(/node2 needs task-org_1\.0\.1_\w+\.deb/);
      writeFileSync(tarball, 'truncated');
      expect((await upgrade(dir)).stderr).toContain('does not match its checksum');
      expect((await cluster.exec(1, ['cluster', 'upgrade', '--status'])).stderr).toContain('no upgrade');
      rmSync(dir, { recursive: true });
    });

    it('restarts no peer for a release that cannot start', async () => {
      const { code, stdout } = await upgrade(dirOf('1.0.2'));
      expect(stdout).toContain('does not start on this machine: Error: planted defect');
      expect(code).toBe(1);
      expect(await cluster.taskOrg(1, 'events')).not.toContain('peer.restart');
      await expect.poll(async () => (await cluster.exec(1, ['status'])).stdout, WAIT).toContain('stopped here');
    });

    it('upgrades tarballs and packages', async () => {
      expect(await upgrade(dirOf('1.1.0'))).toMatchObject({ code: 0 });
      await expectUndisturbed('1.1.0');
    });

    it('rolls back a peer that crashes', async () => {
      expect((await upgrade(dirOf('1.1.3'))).stdout).toContain('the new peer exited');
      await expectUndisturbed('1.1.0');
    });

    it('rolls back a peer that hangs for longer than a restart may take, and keeps the tasks that would lose data', async () => {
      const backedUp = await startedContainers('backed-up');
      expect(backedUp).not.toContain('');
      const { stdout } = await upgrade(dirOf('1.1.1'), '--timeout', '65s');
      expect(stdout).toMatch(/did not come up in 65 s: its peer does not answer; it runs 1\.1\.0/);
      expect(await cluster.taskOrg(1, 'events')).not.toMatch(/backed-up.*(lost|revived)/);
      await expectInstalled('1.1.0');
      await cluster.moreWrites();
      expect(await startedContainers('backed-up')).toEqual(backedUp);
      await expectStored();
    });

    it('rolls back a release whose volume server does not start', async () => {
      const { stdout } = await upgrade(dirOf('1.1.2'), '--timeout', '25s');
      expect(stdout).toMatch(/failed .* no longer works here; it runs 1\.1\.0/);
      await expectInstalled('1.1.0');
      await cluster.moreWrites();
      await expectStored();
    });

    it('returns to the previous release after a power cut during the trial', async () => {
      const done = upgrade(dirOf('1.2.0'), '--timeout', '30s');
      const isOnTrial = async (host: number) => (await cluster.versions([host]))[0]?.endsWith('but 1.2.0 runs');
      let victim = 0;
      await expect
        .poll(async () => {
          for (const host of DEB_HOSTS) if (await isOnTrial(host)) victim = host;
          return victim;
        }, WAIT)
        .not.toBe(0);
      const before = await lab.run(victim, ['task-org', '--version']);
      await lab.kill(victim);
      await powerOn(victim);
      expect((await done).stdout).toContain('restarted during the trial');
      await expectInstalled(before.trim(), [victim]);
      await cluster.moreWrites();
      await expectStored();
    });

    it('skips a machine that has opted out, and upgrades one that was off when it returns', async () => {
      await cluster.taskOrg(2, 'service', 'install', '--allow-background', '--', '--set', 'remoteUpgrade=false');
      const [before = ''] = await cluster.versions([2]);
      await lab.run(3, ['sync']);
      await lab.kill(3);
      const { code, stdout } = await upgrade(dirOf('1.3.0'));
      expect(stdout).toMatch(/node1 +upgraded.*\nnode2 +skipped +it has opted out.*\nnode3 +waiting +it is off/);
      expect(code).toBe(1);
      await powerOn(3);
      await expect.poll(() => states(), WAIT).toEqual(['upgraded', 'skipped', 'upgraded']);
      await expectInstalled('1.3.0', [1, 3]);
      await expectInstalled(before, [2]);
      await cluster.moreWrites();
      await expectStored();
    });
  },
);
