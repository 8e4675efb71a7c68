import { existsSync, readdirSync, readFileSync, statfsSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import type { TaskList } from '#services/api/schemas.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { HOSTS, report } from '#test/fixtures/example-cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A library fills 60 % of each of two disks, beside a third machine that is too small for it. The tests follow the section "A library
// that fills the disk" of docs/moving-in.md, in order. Checksums from before the adoption, and a client's record, judge the data.

const [FIRST, SECOND, SMALL] = [1, 2, 3];
const MIB = 1024 ** 2;
const FLAGS = '--to node2 --backup app=offsite';
const WAIT_MS = 180_000;
const SUMS = 'cd "$0"; find photos -type f | sort | xargs md5sum';

/** Acknowledges a number once it is flushed to the library. */
const SERVER = `mkdir -p /tmp/www/cgi-bin; cd /tmp/www
cat >cgi-bin/add <<'END'
#!/bin/sh
printf '\\n%s\\n' $QUERY_STRING >>/library/rows && sync /library/rows && printf '\\r\\nok %s\\n' $QUERY_STRING
END
chmod +x cgi-bin/add; trap exit TERM; httpd -f & wait`;
const COMPOSE = JSON.stringify({
  services: {
    app: {
      image: BUSYBOX_IMAGE,
      command: ['sh', '-c', SERVER.replaceAll('$', '$$$$')],
      restart: 'always',
      ports: ['8080:80'],
      volumes: ['./library:/library'],
    },
  },
});

const prefix = 'toadlib';
const lab = createHostLab({
  ...{ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.196.0.0/24', docker: true },
  disks: { sizeBytes: (host) => (host === SMALL ? 96 : 192) * MIB },
});
const cluster = new OurCluster(lab, HOSTS);
const app = new ExampleApp(lab);
const small = new ApiClient({ host: `unix:${join(peerDataDir(lab, SMALL), 'api.sock')}` });
const project = `${lab.homeInside}/photos`;
const sh = (lines: string, host = FIRST): Promise<string> =>
  app.script(host, lines, host === FIRST ? project : lab.homeInside);
const copiesOn = (host: number): string[] => {
  const directory = join(peerDataDir(lab, host), 'replicated');
  return existsSync(directory) ? readdirSync(directory) : [];
};
const usedBytes = (host: number): number => {
  const { blocks, bfree, bsize } = statfsSync(lab.paths(host).home);
  return (blocks - bfree) * bsize;
};

describe.skipIf(lacks('soak', 'lab', 'volumes', 'program:docker-compose'))(
  'a large library',
  { timeout: 600_000 },
  () => {
    let [sums, libraryBytes] = ['', 0];
    const clients: HostProcess[] = [];
    const acknowledged = (): string[] =>
      clients.flatMap(({ logFile }) => readFileSync(logFile, 'utf8').match(/(?<=^ok )\d+-\d+(?=\n)/gm) ?? []);

    async function startClient(host: number): Promise<void> {
      const loop = `while sleep 0.3; do for url; do n=$((n+1)); busybox timeout 3 busybox wget -Y off -qO- $url?${clients.length}-$n; done; done`;
      const urls = [FIRST, SECOND].map((one) => `http://${lab.address(one)}:8080/cgi-bin/add`);
      clients.push(await lab.spawn(host, `client-${clients.length}`, ['sh', '-c', loop, 'sh', ...urls]));
    }

    /** One container runs, with every file and every acknowledged write. Returns its host and its name. */
    async function expectAllData(): Promise<{ host: number; name: string }> {
      const wanted = acknowledged().length + 2;
      await until('writes are acknowledged', WAIT_MS, () => acknowledged().length >= wanted, 200);
      const rows = acknowledged();
      const running = await lab.findRunning(HOSTS, '');
      expect(running).toHaveLength(1);
      const { host, name } = running[0] ?? expect.unreachable();
      expect(await lab.runInContainer(host, name, ['sh', '-ec', SUMS, '/library'])).toBe(sums);
      const found = new Set((await lab.runInContainer(host, name, ['cat', '/library/rows'])).split('\n'));
      expect(rows.filter((row) => !found.has(row))).toEqual([]);
      return { host, name };
    }

    async function untilInSync(): Promise<void> {
      const inSync = async () => {
        const { items = [] } = await small.get<TaskList>('/v1/tasks').catch(() => ({ items: [] }));
        return items[0]?.slots[0]?.replication?.inSync.toSorted();
      };
      await until(
        'both large machines are in sync',
        WAIT_MS,
        async () => (await inSync())?.join() === 'node1,node2',
        1000,
      );
      expect(copiesOn(SMALL)).toEqual([]);
    }

    async function cutPower(host: number): Promise<void> {
      cluster.fleet.setReachable([host], false);
      await lab.kill(host);
    }

    beforeAll(async () => {
      await lab.up();
      await lab.loadImage(FIRST, busyboxImage());
      await cluster.form();
      const { blocks, bsize } = statfsSync(lab.paths(FIRST).home);
      const folders = Math.ceil((0.6 * blocks * bsize) / (5 * MIB));
      libraryBytes = folders * 5 * MIB;
      await app.script(
        FIRST,
        `mkdir photos; cd photos; cat >compose.yaml <<'FILE'\n${COMPOSE}\nFILE
      for d in $(seq ${folders}); do mkdir -p library/photos/$d; head -c 5M /dev/urandom | split -b 1M - library/photos/$d/p; done
      docker compose up -d; sync`,
        lab.homeInside,
      );
      sums = await sh(`busybox sh -ec '${SUMS}' library`);
      expect(sums.trim().split('\n')).toHaveLength(folders * 5);
      await startClient(SMALL);
    }, 400_000);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      const host = HOSTS.find((one) => lab.isUp(one));
      report(
        await sh('set +e; task-org ps -a; task-org why photos-app; task-org events | tail -30', host).catch(String),
      );
    });
    afterAll(async () => {
      cluster.close();
      await lab.down();
    });

    it('the plans give the choices', async () => {
      const usual = await sh('task-org adopt --dry-run');
      expect(usual).toMatch(/pinned: there is no space.*add --to node2/s);
      expect(await sh('task-org adopt --dry-run --to node2')).toContain('--backup app=offsite');
      const chosen = await sh(`task-org adopt --dry-run ${FLAGS}`);
      expect(chosen).toMatch(/node1: \S+ MiB for the data;.*without the originals\n.*node2: \S+ MiB for the data;/);
      expect(chosen).not.toMatch(/^ +node3: |Too few/m);
    });

    it('stays under Docker through a power cut of both machines during the copy', async () => {
      const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
      const args = ['--data-dir', `${lab.homeInside}/task-org`, 'adopt', '-y', ...FLAGS.split(' ')];
      const before = usedBytes(SECOND);
      await lab.spawn(FIRST, 'adopt', [...program, ...args], { cwd: project });
      await until('most is copied', WAIT_MS, () => usedBytes(SECOND) - before > 0.7 * libraryBytes, 20);
      expect(await lab.runningContainers(FIRST)).toEqual(['photos-app-1']);
      cluster.fleet.setReachable([FIRST, SECOND], false);
      await lab.kill(FIRST, SECOND);
      await Promise.all([FIRST, SECOND].map((host) => cluster.restore(host)));
      expect(await expectAllData()).toEqual({ host: FIRST, name: 'photos-app-1' });
    });

    it('is adopted on the second machine, which gets only what it lacks', async () => {
      const [sentBefore, isResumed] = [lab.counters(FIRST).txBytes, copiesOn(SECOND).length > 0];
      report(await sh(`set -o pipefail; task-org adopt -y ${FLAGS} 2>&1 | sed 1,/^Expected/d`));
      const sentShare = (lab.counters(FIRST).txBytes - sentBefore) / libraryBytes;
      report(`it sent ${Math.round(100 * sentShare)} % of the library`);
      expect(sentShare).toBeLessThan(isResumed ? 0.8 : 1.2);
      expect(await expectAllData()).toEqual({ host: SECOND, name: expect.stringMatching(/^taskorg-/) });
      expect(await sh(`busybox sh -ec '${SUMS}' library`)).toBe(sums);
      expect([copiesOn(FIRST), copiesOn(SMALL)]).toEqual([[], []]);
    });

    it('gets its second copy in place of the original, also across a power cut', async () => {
      const before = usedBytes(FIRST);
      expect(await sh('task-org adopt --remove-originals -y')).toContain('1 of 2 copies in sync');
      // Seen from outside the host, this is the directory below the live folder.
      expect(readdirSync(join(lab.paths(FIRST).home, 'photos/library'))).not.toContain('.task-org-original');
      // The rest of the first disk is then smaller than the library.
      await until('most is copied back', WAIT_MS, () => usedBytes(FIRST) > before - 0.3 * libraryBytes, 20);
      await cutPower(SECOND);
      await cluster.restore(SECOND);
      await untilInSync();
      await expectAllData();
    });

    it.each([SECOND, FIRST, SMALL])('survives the loss of machine %d', async (host) => {
      if (host === SMALL) await startClient(FIRST);
      await cutPower(host);
      await expectAllData();
      await cluster.restore(host);
      await untilInSync();
    });

    it('is ejected from the machine that it runs on', async () => {
      if ((await expectAllData()).host !== FIRST) await sh('task-org migrate photos-app --to node1');
      expect((await expectAllData()).host).toBe(FIRST);
      await untilInSync();
      await expect(sh('task-org eject -y')).rejects.toThrow('--give-up-copy');
      report(await sh('task-org eject -y --give-up-copy'));
      expect(await expectAllData()).toEqual({ host: FIRST, name: 'photos-app-1' });
      expect(await sh(`busybox sh -ec '${SUMS}' library`)).toBe(sums);
      expect(HOSTS.map((host) => copiesOn(host).length)).toEqual([0, 1, 0]);
    });
  },
);
