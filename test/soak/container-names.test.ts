import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { ExampleApp } from '#test/fixtures/example-app.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Scripts reach a service with plain `docker exec NAME`. The tests of `shop` build on each other.

const POLL = { timeout: 60_000, interval: 250 };

describe.skipIf(lacks('soak', 'lab', 'volumes', 'program:nft', 'program:docker-compose'))(
  'container names',
  { timeout: 180_000 },
  () => {
    const prefix = 'tonames';
    const lab = createHostLab({ hosts: 1, dir: join(tmpdir(), prefix), prefix, subnet: '10.151.0.0/24', docker: true });
    const cluster = new OurCluster(lab, [1]);
    const app = new ExampleApp(lab);
    const sh = async (project: string, lines: string): Promise<string> =>
      (await app.script(1, `mkdir -p ${project}; cd ${project}\n${lines}`, lab.homeInside)).trim();
    const box = (fields: object = {}) => ({
      image: BUSYBOX_IMAGE,
      command: 'sleep 9999',
      stop_signal: 'SIGKILL',
      ...fields,
    });
    const write = (project: string, services: object) =>
      sh(project, `cat >compose.yaml <<'END'\n${JSON.stringify({ services })}\nEND`);
    /** The task whose running container has the name, or `docker`. */
    const taskCalled = (name: string) => sh('.', `docker exec ${name} sh -c 'echo \${TASKORG_TASK:-docker}'`);
    const idOf = (name: string) => sh('.', `docker inspect -f '{{.Id}}' ${name}`);

    beforeAll(async () => {
      await lab.up();
      await Promise.all([lab.loadImage(1, busyboxImage()), cluster.form()]);
    }, 300_000);
    afterAll(async () => {
      cluster.close();
      await lab.down();
    });

    it('exec, logs and cp reach the replica after adopt, and after a restart', async () => {
      const command = ['sh', '-c', 'echo "in $$TASKORG_TASK"; sleep 9999'];
      await write('shop', {
        store: box({ container_name: 'db', volumes: ['/data'], command }),
        web: box(),
        idle: box(),
      });
      await sh('.', "mkdir -p /etc/cron.d; echo '@daily root docker exec shop-web-1 true' >/etc/cron.d/shop");
      await sh('shop', 'docker compose up -d; task-org adopt -y; task-org exec shop-store touch /data/new');
      expect(await taskCalled('db')).toBe('shop-store');
      expect(await taskCalled('shop-web-1')).toBe('shop-web');
      expect(await sh('shop', 'docker logs db; docker cp db:/data/new - | tar t')).toBe('in shop-store\nnew');
      expect(await sh('.', 'docker ps -f name=idle --format {{.Names}}')).toMatch(/^taskorg-shop-idle-/);
      await sh('shop', 'task-org compose stop store');
      await expect(taskCalled('db')).rejects.toThrow('No such container');
      await sh('shop', 'task-org up -d --wait --force-recreate');
      expect(await taskCalled('db')).toBe('shop-store');
      expect(await taskCalled('shop-web-1')).toBe('shop-web');
    });

    it("does not capture another stack's service of that name, whichever starts first", async () => {
      const server = (text: string) => ['sh', '-c', `echo ${text} >/tmp/index.html; httpd -f -h /tmp`];
      await write('wiki', {
        db: box({ command: server('db') }),
        cache: box({ command: server('cache') }),
        app: box({ container_name: 'wiki-app-1' }),
      });
      await write('late', { one: box({ container_name: 'cache' }) });
      await sh('wiki', 'task-org up -d --wait; cd ../late; task-org up -d --wait');
      expect(await taskCalled('cache')).toBe('late-one');
      expect(await sh('.', "docker exec wiki-app-1 sh -c 'timeout 5 wget -qO- db; timeout 5 wget -qO- cache'")).toBe(
        'db\ncache',
      );
    });

    it('plain Compose leaves the replicas alone, with and without its old containers', async () => {
      const id = await idOf('db');
      await sh('shop', 'docker compose up -d; docker compose up -d --force-recreate || true; docker compose down');
      await expect(sh('shop', 'docker compose up -d')).rejects.toThrow('already in use');
      await sh('shop', 'docker compose down');
      expect(await idOf('db')).toBe(id);
      expect(await taskCalled('db')).toBe('shop-store');
    });

    it('eject gives the names to Docker', async () => {
      await sh('shop', 'task-org eject -y');
      expect(await taskCalled('db')).toBe('docker');
      expect(await taskCalled('shop-web-1')).toBe('docker');
    });

    it('a failed eject gives them back to the replicas', async () => {
      await write('stays', { app: box({ container_name: 'stays-app-1' }) });
      await sh('stays', 'task-org up -d --wait');
      const id = await idOf('stays-app-1');
      await write('stays', { app: box({ container_name: 'stays-app-1', cpuset: '999' }) });
      await expect(sh('stays', 'task-org eject -y')).rejects.toThrow('compose create failed');
      expect(await idOf('stays-app-1')).toBe(id);
    });

    it('`~` stays the home of whoever ran Compose, in adopt, up and eject', async () => {
      await write('tilde', { app: box({ container_name: 'tilde-app-1', volumes: ['~/notes:/notes'] }) });
      await sh(
        'tilde',
        'mkdir -p owner/notes; echo old >owner/notes/a; HOME=$PWD/owner docker compose up -d; task-org adopt -y',
      );
      const id = await idOf('tilde-app-1');
      await sh('tilde', "task-org up -d --wait; docker exec tilde-app-1 sh -c 'echo new >>/notes/a'");
      expect(await idOf('tilde-app-1')).toBe(id);
      await sh('tilde', 'task-org eject -y');
      expect(await sh('tilde', 'cat owner/notes/a; docker exec tilde-app-1 cat /notes/a')).toBe('old\nnew\nold\nnew');
    });

    it('a failed adoption gives them back to Docker', async () => {
      const command = ['sh', '-c', 'test -z "$$TASKORG_TASK" && sleep 9999'];
      await write('fails', { app: box({ container_name: 'fragile', command }), web: box() });
      await expect(sh('fails', 'docker compose up -d; task-org adopt -y')).rejects.toThrow();
      expect(await taskCalled('fragile')).toBe('docker');
      expect(await taskCalled('fails-web-1')).toBe('docker');
    });

    it('an unrelated container keeps its name, and a running replica gets it without a restart', async () => {
      await write('other', { app: box({ container_name: 'mine', network_mode: 'none' }) });
      await sh('other', `docker run --name mine ${BUSYBOX_IMAGE} true; task-org up -d --wait`);
      const id = await sh('.', 'docker ps -q --no-trunc -f name=^taskorg-other-app-');
      expect(id).toHaveLength(64);
      await write('other', { app: box({ container_name: 'free', network_mode: 'none' }) });
      await sh('other', 'task-org up -d --wait');
      await expect.poll(() => idOf('free'), POLL).toBe(id);
    });
  },
);
