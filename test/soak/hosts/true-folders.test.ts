import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// The paths of stored binds, as the owner and containers of plain Docker see them. The tests build on each other.

const WAIT = { timeout: 90_000, interval: 500 };

describe.skipIf(lacks('soak', 'lab', 'volumes', 'live-folders', 'program:docker-compose'))(
  'the folders of a home',
  { timeout: 300_000 },
  () => {
    const prefix = 'totrue';
    const lab = createHostLab({ hosts: 1, dir: join(tmpdir(), prefix), prefix, subnet: '10.226.7.0/24', docker: true });
    const cluster = new OurCluster(lab, [1]);
    const app = new ExampleApp(lab);
    const data = `${lab.homeInside}/appdata`;
    const sh = async (project: string, lines: string): Promise<string> =>
      (await app.script(1, `mkdir -p ${project}; cd ${project}\n${lines}`, lab.homeInside)).trim();
    const write = (project: string, volumes: string[]) => {
      const services = { app: { image: BUSYBOX_IMAGE, command: 'sleep 9999', stop_signal: 'SIGKILL', volumes } };
      return sh(project, `cat >compose.yaml <<'END'\n${JSON.stringify({ services })}\nEND`);
    };
    const archived = () => sh('.', "docker exec tool sh -c 'cd /source; find . -type f | sort | xargs grep -H .'");

    beforeAll(async () => {
      await lab.up();
      await Promise.all([lab.loadImage(1, busyboxImage()), cluster.form()]);
    }, 300_000);
    afterAll(async () => {
      cluster.close();
      await lab.down();
    });

    it('a running backup tool sees the present files of an adopted folder, once and read-only', async () => {
      await sh('.', `mkdir -p ${data}/vault; echo old >${data}/vault/a`);
      await write('vault', [`${data}/vault:/data`]);
      await sh(
        'vault',
        `docker compose up -d; docker run -d --name tool -v ${data}:/source:ro ${BUSYBOX_IMAGE} sleep 9999`,
      );
      await sh('vault', "task-org adopt -y; task-org exec app sh -c 'echo new >/data/a'");
      expect(await archived()).toBe('./vault/a:new');
      await expect(sh('.', 'docker exec tool touch /source/vault/b')).rejects.toThrow('Read-only');
      expect(await sh('vault', `echo mine >${data}/vault/b; task-org exec app cat /data/b`)).toBe('mine');
    });

    it('the folder is read-only also for a tool that starts later', async () => {
      await sh('.', 'docker restart -t 0 tool');
      await expect.poll(() => sh('.', 'docker exec tool touch /source/vault/a || true'), WAIT).toContain('Read-only');
    });

    it('the tool gets the folder again after the mount process has died', async () => {
      await sh('.', `kill -KILL $(pgrep -f 'folder-mounts[.]js|fuse/mount-main[.]ts')`);
      await expect.poll(archived, WAIT).toBe('./vault/a:new\n./vault/b:mine');
    });

    it('the folder works after down, and up goes on with what was written then', async () => {
      expect(await sh('vault', `task-org down >/dev/null 2>&1; echo down >${data}/vault/b; cat ${data}/vault/a`)).toBe(
        'new',
      );
      expect(await sh('vault', 'task-org up -d >/dev/null 2>&1; task-org exec app cat /data/b')).toBe('down');
    });

    it('--remove-originals deletes the original and leaves the present files', async () => {
      const below = `unshare -m sh -c 'umount ${data}/vault; ls -A ${data}/vault'`;
      expect(await sh('.', below)).toContain('.task-org-original');
      await sh('vault', 'task-org backup now app; task-org adopt --remove-originals -y');
      expect(await sh('.', below)).toBe('task-org-not-mounted.txt');
      expect(await archived()).toBe('./vault/a:new\n./vault/b:down');
    });

    it('eject leaves a real folder, also for the tool', async () => {
      await sh('vault', 'task-org eject -y; docker compose exec -T app rm /data/b');
      expect(await sh('.', 'grep -c task-org-live /proc/mounts || true')).toBe('0');
      expect(await archived()).toBe('./vault/a:new');
    });

    it('up makes the same choice as adopt for an absolute path', async () => {
      await sh('.', `mkdir -p ${data}/wiki; echo old >${data}/wiki/a`);
      await write('wiki', [`${data}/wiki:/data`]);
      await sh('wiki', "task-org up -d; task-org exec app sh -c 'cat /data/a >/data/b'");
      expect(await sh('.', 'task-org volume mounts -q')).toBe(`${data}/wiki`);
      expect(await archived()).toContain('./wiki/b:old');
      expect(await sh('wiki', 'task-org up -d')).toContain('wiki-app unchanged');
    });

    it('a folder with a database is mounted, follows its project, and is not written by checkout', async () => {
      await write('shop', ['./db:/db']);
      await sh('shop', 'mkdir db; echo 16 >db/PG_VERSION; echo one >db/my.conf; task-org up -d; echo two >db/my.conf');
      await sh('.', 'mv shop store');
      await expect.poll(() => sh('.', 'task-org volume mounts -q'), WAIT).toContain(`${lab.homeInside}/store/db`);
      expect(await sh('store', 'task-org compose -p shop up -d')).toContain('unchanged');
      await sh('.', 'rm store/compose.yaml; task-org compose -p shop checkout store');
      expect(await sh('.', 'task-org exec shop-app cat /db/my.conf')).toBe('two');
    });
  },
);
