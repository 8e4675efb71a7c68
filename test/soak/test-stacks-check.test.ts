import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { importBusybox } from '#test/fixtures/images.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// What a check proves of the backups of a stack with a shared volume, an image's volume, project files, host paths and a cache.
// The tests build on each other.

const HOSTS = [1, 2];
const IMAGE = 'taskorg-test/stateful:1';
const QUERY = 'cat /uploads/note /media/film /list; grep -q saved /media/film && grep -q listed /list';

const service = (more: object) => ({
  image: IMAGE,
  command: ['sleep', '1000000'],
  init: true,
  restart: 'always',
  healthcheck: { test: 'true', interval: '1s' },
  deploy: { placement: { constraints: ['node.name==node1'] } },
  ...more,
});

describe.skipIf(lacks('soak', 'lab', 'volumes', 'program:nft', 'program:conntrack'))(
  'a check',
  { timeout: 240_000 },
  () => {
    const dir = join(tmpdir(), 'tocpc');
    const lab = createHostLab({ hosts: HOSTS.length, dir, prefix: 'tocpc', subnet: '10.171.149.0/24', docker: true });
    const cluster = new OurCluster(lab, HOSTS);
    const home = lab.homeInside;
    const outside = '/var/lib/outside';
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js'), '--data-dir', `${home}/task-org`];
    async function attempt(...args: string[]) {
      const ran = await lab.exec(1, [...program, ...args], { timeoutMs: 200_000 });
      report(`${args.join(' ')}\n${ran.stderr}${ran.stdout}`);
      return ran;
    }
    async function taskOrg(...args: string[]): Promise<string> {
      const { code, stdout, stderr } = await attempt(...args);
      expect(code, stderr + stdout).toBe(0);
      return stdout;
    }
    const inWeb = (script: string) => taskOrg('exec', 'album-web', 'sh', '-c', `${script}; sync`);
    const backUp = async (): Promise<void> => {
      await taskOrg('backup', 'now', '--stack', 'album');
      await taskOrg('backup', 'now', 'album-web');
    };
    const expectFailure = async (text: RegExp, name = 'album') =>
      expect(await attempt('try', name, '--check')).toMatchObject({ code: 1, stdout: expect.stringMatching(text) });

    async function up(name: string, project: object): Promise<void> {
      const folder = join(lab.paths(1).home, name);
      mkdirSync(folder, { recursive: true });
      writeFileSync(join(folder, 'motd'), 'hello');
      writeFileSync(join(folder, 'compose.yaml'), JSON.stringify(project));
      await taskOrg('compose', '-f', `${home}/${name}/compose.yaml`, 'up', '--wait', '--replication', 'sync');
    }

    beforeAll(async () => {
      await lab.up();
      for (const host of HOSTS) await importBusybox(lab.socketPath(host), IMAGE, 'VOLUME /state');
      await lab.run(1, [
        'sh',
        '-c',
        `mkdir -p ${outside}/media; cd ${outside}; echo saved >media/film; echo listed >list`,
      ]);
      await cluster.form();
      await taskOrg('allow', '--all', outside);
      const volumes = ['uploads:/uploads', './motd:/motd:ro', `${outside}/media:/media`, `${outside}/list:/list`];
      const services = {
        web: service({ volumes, tmpfs: ['/scratch'], labels: { 'task-org.check': QUERY } }),
        worker: service({ volumes: ['uploads:/uploads'] }),
        thumbs: service({ volumes: ['cache:/thumbs'] }),
      };
      await up('album', { services, volumes: { uploads: {}, cache: {} } });
      await inWeb('echo note >/uploads/note');
      for (const path of ['/media', '/list'])
        await vi.waitFor(() => taskOrg('volume', 'files', `album-web:${path}`), { timeout: 90_000, interval: 2000 });
      await backUp();
    }, 400_000);
    afterAll(async () => {
      cluster.close();
      await lab.down();
    });

    it("passes an ordinary stack, and runs the owner's command", async () => {
      const { code, stderr } = await attempt('try', 'album', '--check');
      expect(code).toBe(0);
      expect(stderr).toContain('web passed the command of its label task-org.check');
      expect(stderr).not.toContain('present files');
    });

    it('verifies the same stack and its export with one verb', async () => {
      const table = await taskOrg('verify', 'album');
      expect(table).toMatch(/^album-\S+ +copies +ok /m);
      expect(table).toMatch(/^host-\S+ +backup +ok /m);
      expect(table).toMatch(/^album-\S+ +backup +ok /m);
      await taskOrg('backup', 'export', '--all', '--to', `${home}/export`, '--key-file', `${home}/export.key`);
      expect(await taskOrg('verify', '--from', `${home}/export`)).toMatch(/ ok .*no damage found/);
      await lab.run(1, ['sh', '-c', `find ${home}/export/packs -type f -delete`]);
      expect(await attempt('verify', '--from', `${home}/export`)).toMatchObject({ code: 1 });
    });

    it("gives the command a host path's backup, and keeps its output", async () => {
      await inWeb('echo broken >/media/film');
      await backUp();
      await inWeb('echo saved >/media/film');
      await expectFailure(/failed the check .*web: the command .* exited with code 1/);
      expect(await taskOrg('try', 'album', '--logs')).toContain('note\nbroken\nlisted');
      expect((await attempt('status')).stdout).toContain('it failed the check of its backups');
    });

    it('fails for an emptied volume, and for data outside volumes', async () => {
      await inWeb('rm /uploads/note; mkdir -p /srv/data; echo rows >/srv/data/app.db');
      await backUp();
      await expectFailure(/\/uploads is empty in the backup, but had data at .* Other such paths: 2/);
      expect(await taskOrg('try', 'album', '--logs')).toContain('web: /srv/data has data outside its volumes');
    });

    it('starts a task without a stack, unless its backups are off', async () => {
      const options = ['-v', 'data:/data', '--label', 'task-org.check=grep saved /data/word', '--health-cmd', 'true'];
      await taskOrg('run', '--name', 'notes', ...options, '--wait', IMAGE, 'sleep', '1000000');
      await taskOrg('exec', 'notes', 'sh', '-c', 'echo wrong >/data/word; sync');
      await taskOrg('backup', 'now', 'notes');
      await expectFailure(/the command of its label task-org.check exited with code 1/, 'notes');
      await taskOrg('exec', 'notes', 'sh', '-c', 'echo saved >/data/word; sync');
      await taskOrg('backup', 'now', 'notes');
      expect(await taskOrg('try', 'notes', '--check')).toMatch(/^notes\.0 started from its backup on node/);
      await taskOrg(
        'run',
        '--name',
        'bare',
        '-v',
        'data:/data',
        '--backup',
        'off',
        '--wait',
        IMAGE,
        'sleep',
        '1000000',
      );
      await expectFailure(/bare: \/data is in no backup, because its backups are off/, 'bare');
    });
  },
);
