import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// An owner adopts projects on one machine, and keeps the habits of Docker. The tests of `shop` build on each other.

const WAIT_MS = 90_000;

describe.skipIf(lacks('lab', 'volumes', 'live-folders', 'program:docker-compose'))(
  'old habits',
  { timeout: 300_000 },
  () => {
    const prefix = 'tohabit';
    const lab = createHostLab({ hosts: 1, dir: join(tmpdir(), prefix), prefix, subnet: '10.237.0.0/24', docker: true });
    const cluster = new OurCluster(lab, [1]);
    const app = new ExampleApp(lab);
    const sh = async (project: string, lines: string): Promise<string> =>
      (await app.script(1, `mkdir -p ${project}; cd ${project}\n${lines}`, lab.homeInside)).trim();
    const box = (fields: object) => ({
      image: BUSYBOX_IMAGE,
      command: 'sleep 9999',
      stop_signal: 'SIGKILL',
      ...fields,
    });
    const create = (project: string, services: object, more = {}) =>
      sh(project, `cat >compose.yaml <<'END'\n${JSON.stringify({ services, ...more })}\nEND\ndocker compose up -d`);
    const untilStatus = (pattern: RegExp) =>
      until(`status matches ${pattern}`, WAIT_MS, async () => pattern.exec(await app.status(1)) ?? undefined, 1000);

    beforeAll(async () => {
      await lab.up();
      await Promise.all([lab.loadImage(1, busyboxImage()), cluster.form()]);
    }, 300_000);
    afterAll(async () => {
      cluster.close();
      await lab.down();
    });

    it('the plan begins with what only a container has and with the jobs, and both come along', async () => {
      await sh(
        'shop',
        'mkdir -p data docs conf; echo row >data/rows; echo paper >docs/a; echo one >conf/a; echo one >key',
      );
      await create(
        'shop',
        {
          idle: box({}),
          db: box({
            container_name: 'shopdb',
            volumes: ['./data:/data', './docs:/docs', './conf:/conf:ro'],
            configs: ['key'],
          }),
        },
        { configs: { key: { file: './key' } } },
      );
      const plan = await sh(
        'shop',
        `docker exec shopdb sh -c 'mkdir -p /var/lib/graph; echo edges >/var/lib/graph/db; chown -R 7:8 /var/lib/graph; echo key >/licence'
      mkdir -p /etc/cron.d; echo "@daily root echo more | docker exec -i shopdb sh -c 'cat /data/rows -; exit 3'" >/etc/cron.d/shop
      task-org adopt --dry-run`,
      );
      expect(plan).toMatch(
        /LOST.*\n.*only the container has \/var\/lib\/graph\/db.* --volume db:\/var\/lib\/graph .*\n.*\/licence/,
      );
      await sh('shop', 'docker exec shopdb cp /licence /var/lib/graph/a.sqlite');
      expect(await sh('shop', 'task-org adopt -y --volume db:/var/lib/graph --storage db:/docs=live')).toContain(
        '/var/lib/graph: by default SQLite',
      );
      expect(await sh('shop', "task-org exec db sh -c 'cd /var/lib/graph; cat db; stat -c %u:%g . db'")).toBe(
        'edges\n7:8\n7:8',
      );
      expect(await sh('shop', 'task-org exec db cat /licence')).toBe('key');
      expect(plan).not.toContain('/etc/cron.d/shop');
      expect(await sh('.', "sed 's/@daily root //' /etc/cron.d/shop >job; env -i /bin/sh job || echo $?")).toBe(
        'row\nmore\n3',
      );
    });

    it('an old container is reported with a remedy that works, and a dropped file and an edit arrive', async () => {
      await sh(
        'shop',
        'docker start shopdb-before-adopt; mkdir data/scan; echo invoice >data/scan/a; echo two >conf/a',
      );
      const [, stop = ''] = await untilStatus(/shopdb-before-adopt .*under Docker again.*\n.*machine: (.*)/);
      expect(await sh('shop', `{ ${stop}; } >/dev/null; task-org exec shopdb cat /data/scan/a /conf/a`)).toBe(
        'invoice\ntwo',
      );
      expect(await sh('shop', 'echo two >key; task-org compose restart')).toContain('key is not applied');
    });

    it('--remove-originals keeps the files of a container, and a synchronized folder', async () => {
      expect(await sh('shop', 'task-org backup now db; task-org adopt --remove-originals -y')).not.toContain(
        '/etc/cron.d/shop',
      );
      expect(await sh('shop', 'docker ps -aqf name=shopdb-before-adopt; cat shopdb.files-*/licence data/scan/a')).toBe(
        'key\ninvoice',
      );
    });

    it("the command that status names undoes an rm -r of the project's folder, with the last file", async () => {
      await until('the folder answers', WAIT_MS, () => sh('shop', 'cat docs/a'));
      await sh('.', 'echo last >shop/docs/b; rm -rf shop || true');
      const [, restore] = await untilStatus(/live folder .*\n {2}next: ([^;]*)/);
      await sh('.', `${restore} -y; task-org compose -p shop start --wait`);
      expect(await sh('.', 'task-org exec shop-db cat /docs/a /docs/b 2>/dev/null')).toBe('paper\nlast');
      expect(await sh('.', 'task-org compose -p shop checkout shop; cat shop/conf/a shop/docs/b')).toMatch(
        /\ntwo\nlast$/,
      );
      expect(await sh('.', 'task-org volume unmount shop/docs; task-org status || true')).not.toContain('live folder');
    });

    describe.skipIf(lacks('soak'))('with more projects', () => {
      it('a small folder goes on in a project that was moved', async () => {
        await sh('here', 'mkdir -p config; echo 1 | tee config/own config/app');
        await create('here', { app: box({ volumes: ['./config:/config'] }) }, { name: 'moved' });
        await sh('here', 'task-org adopt -y');
        await sh('.', "mv here there; echo 2 >there/config/own; task-org exec moved-app sh -c 'echo 3 >/config/app'");
        expect(
          await sh('there', 'task-org up -d >/dev/null 2>&1; task-org exec app cat /config/own; cat config/*'),
        ).toBe('2\n3\n2');
        expect(await sh('there', 'task-org volume mounts')).not.toContain('/here/');
      });

      it('a project that is down gets the present files of a shared folder and a shared volume', async () => {
        const media = `${lab.homeInside}/media`;
        await sh('.', 'mkdir -p media/new; docker volume create both');
        const both = { volumes: { both: { external: true } } };
        await create('get', { get: box({ volumes: [`${media}/new:/new`, 'both:/both'] }) }, both);
        await sh('get', 'docker compose down');
        await create('tv', { tv: box({ volumes: [`${media}:/media`, 'both:/both'] }) }, both);
        await sh('tv', 'task-org adopt -y; task-org backup now folder-media; task-org backup now folder-both');
        await sh('tv', 'task-org adopt --remove-originals -y');
        await sh('get', 'docker compose up -d; docker compose exec -T get touch /new/film /both/cover');
        expect(await sh('tv', 'task-org exec tv ls /media/new; task-org exec tv ls /both')).toBe('film\ncover');
      });

      it('eject writes to a disk in a folder, keeps the files of old containers, and names what it needs', async () => {
        await sh('disk', 'mkdir -p data/big; mount -t tmpfs none data/big; echo old >data/big/a; echo old >data/a');
        await create('disk', { app: box({ volumes: ['./data:/data'] }) });
        const fill = "sh -c 'mkdir -p /own /left; echo $0 | tee /own/a /left/a /data/a /data/big/a'";
        await sh(
          'disk',
          `docker compose exec -T app ${fill} docker; task-org adopt -y --volume app:/own --storage /data=replicated; task-org exec app ${fill} cluster`,
        );
        await sh('disk', `printf 'C=disk-app-1\\n@daily root task-org exec $C true\\n' >/etc/cron.d/disk`);
        await expect(sh('disk', 'task-org eject --dry-run')).rejects.toThrow('give app a named volume at /own');
        await sh('disk', `sed -i 's|"./data:/data"|&,"own:/own"|; s|}$|,"volumes":{"own":{}}}|' compose.yaml`);
        await expect(sh('disk', 'task-org eject --dry-run')).rejects.toThrow(/disk-app:\/left.*outside its volumes/);
        const eject = 'task-org eject --leave disk-app:/left';
        expect(await sh('disk', `${eject} --dry-run`)).toContain('/etc/cron.d/disk:2 must use docker again');
        const labels = ['project=disk', 'service=app'].map((label) => `-l com.docker.compose.${label}`).join(' ');
        await sh(
          'disk',
          `docker run --name taskorg-branch-1 -l org.task-org.task=t ${labels} ${BUSYBOX_IMAGE} sh -c 'echo branch >/b'`,
        );
        await sh('disk', `docker create -l org.task-org.node=former ${labels} ${BUSYBOX_IMAGE} true`);
        await expect(sh('disk', `echo "none $PWD/data/other tmpfs defaults" >/etc/fstab; ${eject} -y`)).rejects.toThrow(
          'data/other is not mounted',
        );
        await sh('disk', `: >/etc/fstab; ${eject} -y`);
        const read =
          'docker compose exec -T app cat /own/a /data/a /data/big/a; cat disk-app-1.files-*/left/a taskorg-branch-1.files-*/b';
        expect((await sh('disk', read)).split('\n')).toEqual(['cluster', 'cluster', 'cluster', 'docker', 'branch']);
        expect(
          await sh('disk', 'docker compose down; cat data/big/.before-eject-*/a; umount data/big; ls -A data/big'),
        ).toMatch(/\ndocker$/);
      });

      it('--remove-originals loses no file that arrives while its question is open', async () => {
        const folder = `${lab.homeInside}/late/in`;
        await create('late', { app: box({ volumes: [`${folder}:/in`] }) });
        const answer = "until grep -q 'Delete these' screen; do sleep 0.1; done; echo scan >in/b; echo y";
        await sh(
          'late',
          `echo a >in/a; task-org adopt -y; task-org backup now app; export -f task-org; touch screen
          (${answer}) | SHELL=/bin/bash script -qefc 'task-org adopt --remove-originals' screen`,
        );
        expect(await sh('late', 'cat in/a; task-org exec app cat /in/b')).toBe('a\nscan');
      });

      it.skipIf(lacks('soak', 'program:mergerfs', 'program:rclone'))(
        'a folder in a pool of disks stays true, and one on other FUSE is named',
        async () => {
          await sh(
            'fuse',
            `mkdir -p one/a two/a pool other; echo old | tee one/a/f two/a/f
          mergerfs $PWD/one pool; rclone mount --daemon $PWD/two $PWD/other`,
          );
          await create('fuse', { app: box({ volumes: ['./pool/a:/a', './other/a:/b'] }) });
          expect(await sh('fuse', 'task-org adopt -y --storage /b=replicated')).toMatch(
            /^ +\S+other\/a: .*cannot notice later changes/m,
          );
          expect(await sh('fuse', 'echo new >pool/a/scan; task-org exec app cat /a/scan')).toBe('new');
          await sh('fuse', 'task-org backup now app; task-org adopt --remove-originals -y');
          expect(await sh('fuse', 'cat pool/a/scan other/a/f')).toBe('new\nold');
        },
      );

      it('a service that stays stopped has its folder and a backup, which eject reads', async () => {
        const pages = `${lab.homeInside}/wiki/pages`;
        await create('wiki', { on: box({}), off: box({ volumes: [`${pages}:/pages`, './conf:/conf:ro'] }) });
        await sh('wiki', 'echo page | tee pages/a conf/a; docker compose stop off; task-org adopt -y');
        expect(await sh('wiki', 'task-org adopt --remove-originals -y >/dev/null; cat pages/a')).toMatch(/page$/);
        await sh('wiki', 'task-org eject -y');
        expect(await sh('wiki', 'cat pages/a; docker compose stop off >/dev/null 2>&1')).toBe('page');
        await sh(
          'wiki',
          'echo newer >pages/a; task-org adopt -y; task-org volume cp off:/pages/a b; task-org compose start --wait off',
        );
        expect(await sh('wiki', 'task-org exec off cat /pages/a /conf/a')).toBe('newer\npage');
      });

      it('the command that a failed adoption names shows the error', async () => {
        // A cache does not go along.
        const command = ['sh', '-c', 'cat /.cache/key && sleep 9999'];
        await create('bad', { app: box({ restart: 'always', command }) });
        await sh('bad', 'mkdir .cache; echo k >.cache/key; docker cp .cache bad-app-1:/; docker compose restart -t 0');
        await expect(sh('bad', 'task-org adopt -y --wait-timeout 6s')).rejects.toThrow(
          'task-org compose -p bad logs shows why',
        );
        expect(await sh('.', 'task-org compose -p bad logs')).toContain("can't open '/.cache/key'");
      });

      it('a member of a group has its backups and files under the name of its service', async () => {
        await create('pair', { a: box({ volumes: ['./in:/in'] }), b: box({ volumes: ['./in:/work'] }) });
        await sh(
          'pair',
          'echo shared >in/f; task-org adopt -y; task-org backup now b; mkdir out; task-org volume cp b:/work/f out',
        );
        expect(await sh('pair', 'cat out/f')).toBe('shared');
        await sh('other', `echo 'services: {shopdb: {image: a}}' >compose.yaml`);
        expect(await sh('other', 'task-org exec shopdb cat /docs/a 2>/dev/null')).toBe('paper');
        await expect(sh('other', 'task-org stop idle')).rejects.toThrow('idle is a service of shop');
        await create('second', { a: box({}) });
        await sh('second', 'task-org adopt -y; docker compose down; task-org exec a touch /mine');
        await sh('.', 'task-org exec second-a-1 test -e /mine; task-org adopt --remove-originals second -y');
        await sh(
          '.',
          `docker run -d --name solo --stop-signal KILL ${BUSYBOX_IMAGE} sleep 9999; task-org adopt solo -y; task-org exec solo true`,
        );
        await expect(sh('pair', 'task-org compose stop >/dev/null; task-org volume rm -y b')).rejects.toThrow('pair-b');
        expect(await sh('pair/out', 'task-org backup ls a')).toContain('pair-a.volumes');
      });
    });
  },
);
