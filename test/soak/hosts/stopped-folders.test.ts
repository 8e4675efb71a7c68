import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Live folders on host 1 of services that do not run. Their data is on hosts 2 and 3. The tests of a project build on each other.

const WAIT_MS = 60_000;

describe.skipIf(lacks('lab', 'volumes', 'live-folders', 'program:docker-compose'))(
  'a live folder at rest',
  { timeout: 180_000 },
  () => {
    const prefix = 'toidlef';
    const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.238.0.0/24', docker: true });
    const cluster = new OurCluster(lab, [1, 2, 3]);
    const app = new ExampleApp(lab);
    const sh = async (project: string, lines: string): Promise<string> =>
      (await app.script(1, `mkdir -p ${project}; cd ${project}\n${lines}`, lab.homeInside)).trim();
    const untilStatus = (pattern: RegExp) =>
      until(`status matches ${pattern}`, WAIT_MS, async () => pattern.exec(await app.status(1)) ?? undefined, 1000);
    const backupsOf = async (task: string): Promise<string[]> =>
      (await sh('.', `task-org backup ls -q ${task}`)).split('\n');
    const UP = 'said=$(task-org up -d --wait 2>&1) || { echo "$said"; false; }';

    function writeComposeFile(names: readonly string[], fields: object = {}): string {
      const deploy = { placement: { constraints: ['node.name!=node1'] } };
      const service = { image: BUSYBOX_IMAGE, command: 'sleep 9999', stop_signal: 'SIGKILL', volumes: ['data:/data'] };
      const services = Object.fromEntries(names.map((name) => [name, { ...service, deploy, ...fields }]));
      return `echo '${JSON.stringify({ services, volumes: { data: {} } })}' >compose.yaml`;
    }

    /** Deploys a project whose volume is the live folder `directory`. */
    const deploy = (project: string, directory: string, fields?: object): Promise<string> =>
      sh(
        project,
        `${writeComposeFile(['app'], fields)}; ${UP}
      task-org allow --stack ${project} $(realpath -m ${directory}); task-org volume mount ${project}-app:/data ${directory}`,
      );

    beforeAll(async () => {
      await lab.up();
      cluster.fleet.hasDefaults = true;
      await Promise.all([...[1, 2, 3].map((host) => lab.loadImage(host, busyboxImage())), cluster.form()]);
    }, 300_000);
    afterAll(async () => {
      cluster.close();
      await lab.down();
    });

    describe('shop', () => {
      beforeAll(async () => void (await deploy('shop', 'data')), 120_000);

      it('is archived while its service is stopped, which costs no backup and does not delay the start', async () => {
        await sh('shop', 'echo one >data/a; task-org compose stop');
        expect(await sh('shop', 'tar cf - data | tar xOf - data/a')).toBe('one');
        const before = await backupsOf('shop-app');
        const reading = 'while [ ! -e done ]; do cat data/a; sleep 0.1; done >/dev/null 2>&1 &';
        expect(
          await sh('shop', `${reading} task-org volume cp shop-app:/data/a copy; cat copy; task-org ps -a`),
        ).toMatch(/^one$.*stopped/ms);
        expect(await backupsOf('shop-app')).toEqual(before);
        await sh('shop', 'task-org compose start --wait; touch done');
      });

      it('is edited while its service is stopped, and a copy from the backup has the edit at once', async () => {
        const lines = 'task-org compose stop; echo two >data/a; task-org volume cp shop-app:/data/a second; cat second';
        expect(await sh('shop', lines)).toMatch(/\ntwo$/);
      });

      it('shows the data that a restore has chosen, and takes edits of it', async () => {
        await sh('shop', 'task-org compose start --wait; task-org backup now shop-app; task-org compose stop');
        const [chosen] = await backupsOf('shop-app');
        await sh('shop', `echo wrong | tee data/a data/b; task-org restore shop-app --backup ${chosen} -y`);
        expect(await sh('shop', 'ls data; cat data/a; echo three >data/c')).toBe('a\ntwo');
        expect(await sh('shop', `${UP}; task-org exec app cat /data/a /data/c`)).toBe('two\nthree');
      });

      it('keeps an edit of a stack that is down, although the machine that took it loses power', async () => {
        const [{ node }]: [TaskView] = JSON.parse(await sh('.', 'task-org inspect shop-app 2>/dev/null'));
        const host = node === 'node2' ? 2 : 3;
        await sh('shop', 'task-org down; echo four >data/a');
        await lab.kill(host);
        expect(await until('it answers', WAIT_MS, () => sh('shop', 'cat data/a').catch(() => undefined))).toBe('four');
        expect(await sh('shop', 'task-org volume export shop-app 2>/dev/null | tar xO --wildcards \\*/a')).toBe('four');
        expect(await sh('shop', `${UP}; task-org exec app cat /data/a`)).toBe('four');
        await cluster.restore(host);
      });

      it('takes its edits along when the volume moves to a group, and is found there while the stack is down', async () => {
        await sh('shop', `task-org compose stop; ${writeComposeFile(['app', 'worker'])}; echo five >data/e`);
        expect(await sh('shop', `${UP}; task-org exec worker cat /data/e; cat data/e`)).toBe('five\nfive');
        await sh('shop', 'task-org compose stop; echo six >data/e; task-org down; echo seven >>data/e');
        expect(await sh('shop', `${UP}; task-org exec worker cat /data/e`)).toBe('six\nseven');
      });

      it("comes back with the command that status names after down and an rm -r of the project's folder", async () => {
        await sh('shop', 'task-org down; echo last >data/d; cp compose.yaml ..; cd ..; rm -rf shop || true');
        const [, restore] = await untilStatus(/live folder .*\n {2}next: ([^;]*)/);
        expect(await sh('shop', `${restore} -y >/dev/null 2>&1; cat data/a data/d`)).toBe('four\nlast');
        expect(await sh('shop', `mv ../compose.yaml .; ${UP}; task-org exec app cat /data/d`)).toBe('last');
      });

      it('says so once its data is deleted', async () => {
        await sh('.', 'task-org allow --stack shop $PWD/other; task-org volume mount shop-app:/data other');
        await sh('shop', 'task-org compose stop; ls ../other');
        await app.script(2, 'task-org compose -p shop down -v -y', lab.homeInside);
        await expect
          .poll(() => sh('.', 'task-org volume mounts'), { timeout: WAIT_MS })
          .toMatch(/other.*has been deleted/);
      });
    });

    describe('a bind', () => {
      const readUntilDone = 'rm -f done; while [ ! -e done ]; do cat data/a; sleep 0.1; done >/dev/null 2>&1 &';
      const primary = async (): Promise<number> => ((await isMountedOn(2)) ? 2 : 3);
      const isMountedOn = async (host: number): Promise<boolean> =>
        (await lab.run(host, ['cat', '/proc/mounts'])).includes('mounts/wiki-app.0 ');

      it('has an editable database only while its service is stopped, and is unmounted when idle', async () => {
        const file = writeComposeFile(['app'], { volumes: ['./data:/data'] });
        await sh('wiki', `mkdir data; echo one | tee data/a data/wiki.db; ${file}; ${UP}`);
        await expect(sh('wiki', 'echo two >data/wiki.db')).rejects.toThrow();
        await sh('wiki', 'task-org compose stop; echo two >data/wiki.db');
        const host = await primary();
        expect(await isMountedOn(host)).toBe(true);
        await expect.poll(() => isMountedOn(host), { timeout: WAIT_MS }).toBe(false);
      });

      it('lets its machine shut down while it is read, and goes on from another', async () => {
        await sh('wiki', `echo two >data/a; ${readUntilDone}`);
        const host = await primary();
        await lab.run(host, [
          process.execPath,
          peerProgram(),
          '--data-dir',
          `${lab.homeInside}/task-org`,
          '--shutdown',
        ]);
        expect(await isMountedOn(host)).toBe(false);
        await lab.kill(host);
        expect(await until('it answers', WAIT_MS, () => sh('wiki', 'cat data/a').catch(() => undefined))).toBe('two');
        await cluster.restore(host);
        await sh('wiki', 'touch done');
      });

      it('is ejected with its last edit while it is read', async () => {
        await sh('wiki', `${readUntilDone} echo three >data/a; task-org eject -y; touch done`);
        expect(await sh('wiki', 'cat data/a data/wiki.db; mountpoint data || true')).toMatch(
          /^three\ntwo\n.* not a mountpoint/,
        );
      });
    });

    describe('other projects', () => {
      it('repairs the configuration of a service that keeps crashing', async () => {
        const command = ['sh', '-c', 'test ! -e /data/typo && exec sleep 9999'];
        await deploy('loop', 'data', { command, restart: 'always' });
        await sh('loop', 'touch data/typo; task-org compose restart || true');
        await expect.poll(() => sh('loop', 'task-org ps'), { timeout: WAIT_MS }).toMatch(/loop-app.*backoff/);
        await until('the edit succeeds', WAIT_MS, () => sh('loop', 'rm -f data/typo').catch(() => undefined));
        await until('it runs', WAIT_MS, () => sh('loop', 'task-org exec app echo ok').catch(() => undefined));
      });

      it('holds a backup when most of a folder outside the project is deleted, and not for ordinary deletions', async () => {
        await deploy('far', '../srv/far');
        await sh('srv/far', 'for i in 1 2 3 4 5 6; do echo $i >f$i; done; echo x >.f1.swp; rm .f1.swp f6');
        expect(await app.status(1)).not.toContain('live folder');
        await sh('srv', 'rm -rf far || true');
        const [, restore] = await untilStatus(/most files of the live folder .*\n {2}next: ([^;]*)/);
        await sh('.', `${restore} -y`);
        expect(await sh('far', 'task-org exec app cat /data/f1 /data/f6')).toBe('1\n6');
      });

      it('shows the results of a service that has finished, and an export has an edit of them', async () => {
        await deploy('once', 'data', {
          command: ['sh', '-c', 'until [ -e /data/go ]; do sleep 0.1; done; echo out >/data/result'],
        });
        await sh('once', 'touch data/go || true');
        await expect.poll(() => sh('once', 'task-org ps -a'), { timeout: WAIT_MS }).toMatch(/once-app.*finished/);
        expect(await sh('once', 'cat data/result')).toBe('out');
        const said = await sh(
          'once',
          'echo edited >data/result; task-org backup export --stack once --to ../exported --key-file ../key --without-images',
        );
        expect(said).not.toContain('newer data');
        expect(await sh('once', 'task-org volume cp once-app:/data/result copy >/dev/null 2>&1; cat copy')).toBe(
          'edited',
        );
      });

      it('is read-only without replication, also from a backup', async () => {
        await deploy('plain', 'data', { 'x-task-org': { replication: 'none' } });
        const [{ node }]: [TaskView] = JSON.parse(await sh('.', 'task-org inspect plain-app 2>/dev/null'));
        expect(await sh('plain', 'echo kept >data/a; task-org compose stop >/dev/null 2>&1; cat data/a')).toBe('kept');
        await expect(sh('plain', 'echo lost >data/a')).rejects.toThrow('Read-only file system');
        await lab.kill(node === 'node2' ? 2 : 3);
        expect(await until('it answers', WAIT_MS, () => sh('plain', 'cat data/a').catch(() => undefined))).toBe('kept');
      });
    });
  },
);
