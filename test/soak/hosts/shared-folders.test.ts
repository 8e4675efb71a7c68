import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A home has a backup tool above all its data, and three projects around one media folder. The tests build on each other.

const WAIT_MS = 90_000;
const HOME = 1;
/** The machine of the client, and of the commands while the home machine is off. */
const OTHER = 3;
/** Answers `GET /cgi-bin/put?NAME` once the file and its directory are flushed. */
const SERVER = `mkdir -p /tmp/www/cgi-bin; cd /tmp/www
cat >cgi-bin/put <<'PUT'
#!/bin/sh
file=/downloads/$$QUERY_STRING
echo "$$QUERY_STRING" >"$$file" && sync "$$file" /downloads && printf 'Content-Type: text/plain\\n\\nflushed'
PUT
chmod +x cgi-bin/put; exec httpd -f -p 80`;

describe.skipIf(lacks('lab', 'volumes', 'live-folders', 'program:docker-compose', 'program:curl', 'program:nft'))(
  'a home with shared folders',
  { timeout: 300_000 },
  () => {
    const prefix = 'toshare';
    const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.238.7.0/24', docker: true });
    const cluster = new OurCluster(lab, [1, 2, 3]);
    const app = new ExampleApp(lab);
    const data = `${lab.homeInside}/data`;
    const media = `${data}/media`;
    /** The names of the files whose write the client has seen acknowledged. */
    const flushed: string[] = [];
    let requests = 0;

    const sh = async (project: string, lines: string, host = HOME): Promise<string> =>
      (await app.script(host, `mkdir -p stacks/${project}; cd stacks/${project}\n${lines}`, lab.homeInside)).trim();
    const eventually = (lines: string, host = HOME): Promise<string> =>
      until(lines, WAIT_MS, () => sh('.', lines, host), 1000);
    const writeProject = (project: string, volumes: readonly string[], fields = {}, more = {}): Promise<string> => {
      const service = { image: BUSYBOX_IMAGE, command: 'sleep 9999', stop_signal: 'SIGKILL', restart: 'always' };
      const file = { services: { app: { ...service, volumes, ...fields } }, ...more };
      return sh(project, `cat >compose.yaml <<'END'\n${JSON.stringify(file)}\nEND`);
    };
    const missingIn = (listing: string): string[] => flushed.filter((name) => !listing.split(/\s+/).includes(name));

    /** Writes through the port of `host` until `count` more writes are acknowledged. */
    async function write(count: number, host = OTHER): Promise<void> {
      const wanted = flushed.length + count;
      const attempt = async (): Promise<boolean> => {
        const name = `file-${++requests}`;
        const url = `http://${lab.address(host)}:8080/cgi-bin/put?${name}`;
        const { stdout } = await lab.exec(OTHER, ['curl', '-fsS', '--noproxy', '*', '-m', '2', url]);
        if (stdout === 'flushed') flushed.push(name);
        return flushed.length >= wanted;
      };
      await until(`${count} writes are acknowledged`, WAIT_MS, attempt, 20);
    }

    beforeAll(async () => {
      await lab.up();
      await Promise.all([lab.loadImage(HOME, busyboxImage()), cluster.form()]);
      await sh(
        '.',
        `mkdir -p ${media}/downloads ${media}/tv ${data}/apps/{fetch,sort,play}; docker volume create covers
        echo film >${media}/downloads/film; ln ${media}/downloads/film ${media}/tv/film; chown 7:8 ${media}/tv/film`,
      );
      const external = { volumes: { covers: { external: true } } };
      const server = { command: ['sh', '-c', SERVER], ports: ['8080:80'] };
      await writeProject('fetch', [`${data}/apps/fetch:/config`, `${media}/downloads:/downloads`], server);
      await writeProject('sort', [`${data}/apps/sort:/config`, `${media}:/media`, 'covers:/covers'], {}, external);
      await writeProject(
        'play',
        [`${data}/apps/play:/config`, `${media}/tv:/tv:ro`, 'covers:/covers:ro'],
        {},
        external,
      );
      await writeProject('nightly', [`${data}:/source:ro`]);
      for (const project of ['fetch', 'sort', 'play', 'nightly']) await sh(project, 'docker compose up -d');
      await sh('sort', "docker compose exec -T app sh -c 'echo cover >/covers/a; echo old >/config/state'");
      await write(3, HOME);
    }, 300_000);
    afterAll(async () => {
      cluster.close();
      await lab.down();
    });

    it('a project that is adopted alone shares its files with those under Docker', async () => {
      expect(await sh('fetch', 'task-org adopt -y')).toContain('in folder-media, with other projects');
      await write(3);
      expect(missingIn(await sh('sort', 'docker compose exec -T app ls /media/downloads'))).toEqual([]);
      await sh('sort', "docker compose exec -T app sh -c 'echo docker >/media/downloads/note'");
      expect(await sh('fetch', 'task-org exec fetch-app cat /downloads/note')).toBe('docker');
    });

    it('adopt --all pins only the tool, and keeps the hard link', async () => {
      const plan = await sh('.', 'task-org adopt --all -y');
      expect(plan).toContain('a new stack that holds the volume covers');
      expect(plan.match(/app: \S+ stays on this machine/g)).toEqual([`app: ${data} stays on this machine`]);
      expect(
        await sh('.', 'task-org exec sort-app stat -c %h:%u /media/tv/film; task-org exec play-app cat /covers/a'),
      ).toBe('2:7\ncover');
    });

    it('compose run sees the shared folder, whether or not its service runs', async () => {
      const run = 'task-org compose run --rm -T app cat /config/state /media/downloads/note';
      expect(await sh('sort', run)).toBe('old\ndocker');
      expect(await sh('sort', `task-org compose stop >&2; ${run}; task-org compose start >&2`)).toContain(
        'old\ndocker',
      );
    });

    it('a new stack mounts the folder with the grant of its path, and its down -v deletes nothing of it', async () => {
      await writeProject('tag', [`${media}/tv/tags:/tags`]);
      expect(await sh('tag', 'task-org up --dry-run || true')).toContain(`${media}/tv/tags`);
      await sh('tag', `task-org allow --all --stack tag ${media}/tv; task-org up -d --wait`);
      expect(await sh('tag', 'task-org inspect tag-app')).toMatch(/"from": ?"folder-media"/);
      await sh('tag', "task-org exec tag-app sh -c 'echo drama >/tags/film'; task-org compose down -v -y");
      expect(await sh('.', 'task-org exec play-app cat /tv/tags/film')).toBe('drama');
    });

    it('--remove-originals takes away a shared volume that no container needs, so that no prune reaches its files', async () => {
      for (const task of ['folder-media', 'folder-covers', 'sort-app', 'play-app'])
        await sh('.', `task-org backup now ${task}`);
      expect(await sh('sort', 'task-org adopt --remove-originals -y')).toContain(`folder ${media}`);
      expect(await sh('.', 'docker volume ls -qf name=^covers')).toBe('covers');
      await sh('play', 'task-org adopt --remove-originals -y');
      expect(await sh('.', 'docker volume ls -qf name=^covers; task-org exec play-app cat /covers/a')).toBe('cover');
    });

    it('after a power cut all but the tool run again, with every flushed write', async () => {
      await eventually('task-org ps | grep -c "in sync 2/2" | grep -x 5');
      await write(5);
      const writing = write(20);
      await lab.kill(HOME);
      await writing;
      expect(missingIn(await eventually('task-org exec sort-app ls /media/downloads', OTHER))).toEqual([]);
      expect(await eventually('task-org exec play-app cat /tv/film /covers/a', OTHER)).toBe('film\ncover');
      await sh('.', "task-org exec sort-app sh -c 'echo new >/config/state; sync /config/state'", OTHER);
      for (const host of [2, OTHER]) expect(await sh('.', 'docker ps', host)).not.toContain('nightly');
    });

    it("once the machine is back, the tool's next archive has the newest files", async () => {
      await cluster.restore(HOME);
      await write(3);
      const archive = 'task-org exec nightly-app tar -C /source -c . >archive.tar';
      const listing = await eventually(`${archive}; tar -tf archive.tar | sed 's,.*/,,'`);
      expect(missingIn(listing)).toEqual([]);
      expect(listing).not.toContain('task-org-original');
      expect(await sh('.', 'tar -xOf archive.tar ./apps/sort/state')).toBe('new');
    });

    it('eject leaves the live folder to Docker, and the last eject writes a real one', async () => {
      expect(await sh('fetch', 'task-org eject -y')).toContain('it is written back after the eject of play, sort');
      await write(3, HOME);
      expect(missingIn(await sh('.', 'task-org exec sort-app ls /media/downloads'))).toEqual([]);
      for (const project of ['sort', 'play', 'nightly']) await sh(project, 'task-org eject -y');
      await write(3, HOME);
      expect(await sh('.', 'grep -c fuse.task-org-live /proc/mounts || true; task-org ps -q')).toBe('0');
      expect(missingIn(await sh('.', `ls ${media}/downloads`))).toEqual([]);
      expect(await sh('.', `stat -c %h:%u ${media}/tv/film; cat ${data}/apps/sort/state`)).toBe('2:7\nnew');
      expect(await sh('play', 'docker compose exec -T app cat /tv/tags/film /covers/a')).toBe('drama\ncover');
    });

    it('a shared folder at the top of a disk goes in and out', async () => {
      const disk = `${lab.homeInside}/disk`;
      await sh('.', `truncate -s 64M disk.img; mkfs.ext4 -q disk.img; mkdir ${disk}; mount -o loop disk.img ${disk}`);
      for (const project of ['scan', 'file']) {
        await writeProject(project, [`${disk}:/in`]);
        await sh(project, `docker compose up -d; docker compose exec -T app touch /in/${project}`);
      }
      await sh('scan', 'task-org adopt -y; task-org exec scan-app touch /in/cluster; task-org eject -y');
      expect(await sh('file', 'docker compose exec -T app ls /in')).toBe('cluster\nfile\nlost+found\nscan');
      expect(await sh('.', `findmnt -no FSTYPE ${disk}`)).toBe('ext4');
    });
  },
);
