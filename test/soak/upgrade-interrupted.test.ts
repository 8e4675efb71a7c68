import { join } from 'node:path';
import { describe, expect, it } from 'vitest';
import { artifactName } from '#features/cluster/local-install/model.ts';
import { DEFECTS, HOSTS, useInstalledCluster, useReleases, WAIT } from '#test/fixtures/installed-cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// `cluster upgrade RELEASE` is interrupted on one machine, which has the .deb. Nothing is repaired there by hand.
// The tests build on each other.

const VICTIM = 2;
const RUN = '/var/lib/task-org/run';
const HALFWAY = '/var/lib/dpkg-halfway';
const killNamed = (file: string): string => `kill -9 $(cut -d ' ' -f 1 ${RUN}/${file})`;
const until = (condition: string): string => `until ${condition}; do sleep 0.05; done`;

describe.skipIf(lacks('soak', 'lab', 'volumes', 'program:dpkg-deb', 'program:arping', 'program:wg'))(
  'an interrupted upgrade',
  { timeout: 600_000 },
  () => {
    const cluster = useInstalledCluster('toreli', '10.173.0.0/24', { docker: false, deb: true });
    const dirOf = useReleases(cluster, [
      ['1.0.0'],
      ['1.0.1'],
      ['1.1.0'],
      ['1.1.1', DEFECTS.hang],
      ['1.2.0'],
      ['1.3.0'],
      ['1.4.0'],
    ]);
    const { lab } = cluster;

    const upgrade = (release: string, ...flags: string[]) => cluster.exec(1, ['cluster', 'upgrade', release, ...flags]);
    async function onVictim(script: string): Promise<string> {
      const { code, stdout, stderr } = await lab.exec(VICTIM, ['sh', '-ec', script], { timeoutMs: 300_000 });
      expect(code, stdout + stderr).toBe(0);
      return stdout.trim();
    }
    const optOut = (host: number, isOut: boolean) =>
      cluster.taskOrg(host, 'service', 'install', '--allow-background', '--', '--set', `remoteUpgrade=${!isOut}`);

    async function expectPackage(version: string): Promise<void> {
      expect(await cluster.versions([VICTIM])).toEqual([version]);
      const script = `dpkg -s task-org | grep -E '^(Status|Version)'; dpkg --verify task-org | grep /usr/lib || :`;
      expect(await onVictim(script)).toBe(`Status: install ok installed\nVersion: ${version}`);
      expect(await cluster.list(VICTIM, 'service', 'status')).toMatchObject([
        { program: '/usr/lib/task-org/dist/task-org-peer.js' },
      ]);
    }

    /** Resolves once dpkg has unpacked the new files, where it stays. Removes a file, as a cut between two renames may. */
    async function holdDpkg(): Promise<void> {
      const hold = `[ -e ${HALFWAY} ] || { mv /usr/lib/task-org/dist/agent.js ${HALFWAY}; sleep 600; }`;
      await onVictim(`rm -f ${HALFWAY}; sed -i '1a ${hold}' /var/lib/dpkg/info/task-org.postrm`);
      await onVictim(`${until(`[ -e ${HALFWAY} ]`)}; sync`);
    }

    it('installs', async () => {
      const dir = dirOf('1.0.0');
      await cluster.install(
        HOSTS.map((host) => join(dir, artifactName('1.0.0', process.arch, host === VICTIM ? 'deb' : 'tar'))),
      );
      for (const host of [1, 3]) await optOut(host, true);
    });

    it('names a disk that is too full, and writes nothing to it', async () => {
      await onVictim('mkdir -p /opt/task-org; mount -t tmpfs -o size=150m full /opt/task-org');
      const { code, stderr } = await upgrade(dirOf('1.0.1'));
      expect(stderr).toMatch(
        /node2 lacks \d+ MiB of space on the disk of \/opt\/task-org\/releases: the upgrade needs/,
      );
      expect([code, await onVictim('ls /opt/task-org; umount /opt/task-org')]).toEqual([1, '']);
    });

    it('goes on after its agent was killed while it tested the release', async () => {
      const done = upgrade(dirOf('1.1.0'));
      await onVictim(`${until(`[ -e ${RUN}/upgrade-test.pid ]`)}; ${killNamed('agent.pid')}`);
      expect((await done).stdout).toMatch(/node2 +upgraded/);
      await expectPackage('1.1.0');
      expect(await onVictim("pgrep -f -- '[-]-runtime none' || :")).toBe('');
    });

    it('rolls back a peer that hangs, although the upgrader was killed', async () => {
      const done = upgrade(dirOf('1.1.1'), '--timeout', '20s');
      const isOnTrial = "pgrep -f '[/]1.1.1-.*--data-dir /var/lib/task-org' >/dev/null";
      await onVictim(`${until(isOnTrial)}; ${killNamed('upgrader.pid')}`);
      expect((await done).stdout).toMatch(/node2 +failed .*it runs 1\.1\.0/);
      await expectPackage('1.1.0');
    });

    it('installs the package at the next attempt after dpkg was killed', async () => {
      const [held, release] = [holdDpkg(), dirOf('1.2.0')];
      const done = upgrade(release);
      await held;
      await onVictim(`kill -9 $(pgrep -x dpkg) $(pgrep -xf 'sleep 600')`);
      expect((await done).stdout).toMatch(/node2 +failed +apt-get failed.*it runs 1\.2\.0/);
      expect((await upgrade(release)).stdout).toMatch(/node2 +upgraded/);
      await expectPackage('1.2.0');
    });

    it('starts and finishes after a power cut while dpkg replaces the files', async () => {
      const [held, release] = [holdDpkg(), dirOf('1.3.0')];
      const done = upgrade(release);
      await held;
      await lab.kill(VICTIM);
      await lab.start(VICTIM);
      // What systemd would do.
      await cluster.taskOrg(VICTIM, 'service', 'start');
      expect((await done).stdout).toMatch(/node2 +upgraded/);
      await expectPackage('1.3.0');
    });

    it('fails over what loses nothing when the machine dies on trial, and upgrades the others without it', async () => {
      const tasks = {
        web: [],
        db: ['-v', 'data:/data', '--replication', 'sync'],
        files: ['-v', 'data:/data', '--replication', 'none'],
      };
      const listed = async () => Object.fromEntries((await cluster.list(1, 'ps')).map((task) => [task.name, task]));
      for (const [name, flags] of Object.entries(tasks)) {
        await cluster.taskOrg(
          1,
          'run',
          '--wait',
          '--name',
          name,
          ...flags,
          '--runtime',
          'process',
          '--',
          'sleep',
          '6000',
        );
        if ((await listed())[name].node !== 'node2') await cluster.taskOrg(1, 'migrate', name, '--to', 'node2');
      }
      await expect.poll(() => cluster.taskOrg(1, 'ps'), WAIT).toMatch(/\bdb\b.*in sync/);
      const release = dirOf('1.4.0');
      const first = upgrade(release, '--timeout', '20s');
      await expect.poll(() => cluster.versions([VICTIM]).catch(String), WAIT).toEqual(['1.3.0, but 1.4.0 runs']);
      await lab.kill(VICTIM);
      const moved = { state: 'running', node: expect.stringMatching(/node[13]/) };
      await expect.poll(listed, { ...WAIT, timeout: 70_000 }).toMatchObject({ web: moved, db: moved });
      const wait = { failoverWaits: [{ kind: 'upgrade', node: 'node2' }] };
      expect(await cluster.list(3, 'why', 'files')).toMatchObject([wait]);
      expect((await cluster.exec(1, ['status'])).stdout).toMatch(/task files: lost: waits until \S+ UTC for node2/);

      for (const host of [1, 3]) await optOut(host, false);
      const [second] = await Promise.all([upgrade(release), first]);
      expect(second.stdout, second.stderr).toMatch(/node1 +upgraded.*\nnode2 +waiting +it is off.*\nnode3 +upgraded/);
      await expect.poll(listed, WAIT).toMatchObject({ files: moved });
    });
  },
);
