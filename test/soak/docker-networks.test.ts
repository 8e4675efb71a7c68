import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { cli } from '#test/fixtures/cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { NetworkLab, onHost, webServer } from '#test/fixtures/network-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// The project `edge` stays under docker-compose on host 2, and `notes` moves in. The tests build on each other.

const HOME = 2;
const WAIT = { timeout: 90_000, interval: 500 };

const server = (text: string, fields: object) => ({
  image: BUSYBOX_IMAGE,
  command: [
    'sh',
    '-c',
    `mkdir -p /www; cd /www; echo ${text} >index.html; head -c 1000000 /dev/zero >large; exec httpd -f`,
  ],
  stop_signal: 'SIGKILL',
  restart: 'unless-stopped',
  ...fields,
});
const EDGE = {
  services: {
    proxy: server('proxy', { container_name: 'gate', networks: { default: { aliases: ['entry'] }, back: {} } }),
    db: server('db', { networks: ['back'] }),
  },
  networks: { back: { external: true } },
};
const notes = (text: string) => ({
  services: {
    app: server(text, { container_name: 'notes', networks: { front: { aliases: ['wiki'] }, back: {}, default: {} } }),
    worker: server('worker', {}),
  },
  networks: { front: { name: 'edge_default', external: true }, back: { external: true } },
});

describe.skipIf(lacks('soak', 'lab', 'program:nft', 'program:docker-compose'))(
  "Docker's networks",
  { timeout: 400_000 },
  () => {
    const lab = createHostLab({
      hosts: 3,
      dir: join(tmpdir(), 'todn'),
      prefix: 'todn',
      subnet: '10.129.0.0/24',
      docker: true,
    });
    const net = new NetworkLab(lab);
    /** What the proxy resolved at first. nginx, for one, never asks again. */
    let firstAddress: string;

    function write(project: string, file: object): string {
      const dir = join(lab.paths(HOME).home, project);
      mkdirSync(dir, { recursive: true });
      writeFileSync(join(dir, 'compose.yaml'), JSON.stringify(file));
      return join(dir, 'compose.yaml');
    }
    const dockerCompose = (project: string, ...args: string[]) =>
      lab.run(HOME, ['docker-compose', ...args], { cwd: join(lab.homeInside, project), timeoutMs: 120_000 });
    async function taskOrg(host: number, ...args: string[]): Promise<string> {
      const { code, stdout, stderr } = await cli(['--host', `unix:${net.fleet.socketPath(host)}`, ...args]);
      expect(code, stdout + stderr).toBe(0);
      return stdout + stderr;
    }
    const up = (host: number, text: string) =>
      taskOrg(host, 'compose', '-f', write('notes', notes(text)), 'up', '--wait');
    const fromProxy = (script: string) => net.sh(HOME, `docker exec gate sh -c '${script}'`);
    const get = (name: string): string => `timeout 3 wget -qO- http://${name} 2>/dev/null || echo none`;
    const getAll = (...names: string[]): string => `echo ${names.map((name) => `$(${get(name)})`).join(' ')}`;
    const addressOf = (name: string): string => `nslookup -type=a ${name}. | sed -n "/^Name/,\\$s/^Address: //p"`;
    /** Asked of the engines. */
    async function hostOf(task: string): Promise<number | undefined> {
      for (const host of [1, 2, 3])
        if (lab.isUp(host) && (await net.sh(host, `docker ps -qf label=org.task-org.name=${task}`))) return host;
      return undefined;
    }
    const fromTask = async (task: string, script: string) =>
      net.sh(
        (await hostOf(task)) ?? 1,
        `docker exec $(docker ps -qf label=org.task-org.name=${task} | head -1) sh -c '${script}'`,
      );
    const relays = (host: number) => net.sh(host, 'docker ps -aqf label=org.task-org.relay');

    async function expectConnected(text: string): Promise<void> {
      const names = ['app', 'notes', 'wiki', 'notes-app-1', 'app.edge_default'];
      await expect.poll(() => fromProxy(getAll(...names)), WAIT).toBe(names.map(() => text).join(' '));
      await expect
        .poll(() => fromTask('notes-app', getAll('proxy', 'gate', 'entry', 'gate.edge_default', 'db')), WAIT)
        .toBe('proxy proxy proxy proxy db');
      expect(await fromProxy('wget -qO- http://notes/large | wc -c')).toBe('1000000');
      expect(await fromTask('notes-app', 'wget -qO- http://gate/large | wc -c')).toBe('1000000');
    }
    async function moveTo(host: number): Promise<void> {
      const others = [1, 2, 3].filter((one) => one !== host).map(nodeName);
      await taskOrg(HOME, 'node', 'drain', ...others);
      for (const task of ['notes-app', 'notes-worker']) await expect.poll(() => hostOf(task), WAIT).toBe(host);
      await taskOrg(HOME, 'node', 'undrain', ...others);
    }

    beforeAll(async () => {
      await lab.up();
      for (const host of [1, 2, 3]) await lab.loadImage(host, busyboxImage());
      await net.form();
      await lab.run(HOME, ['docker', 'network', 'create', '--internal', 'back']);
      write('edge', EDGE);
      write('notes', notes('old'));
      await dockerCompose('edge', 'up', '-d');
      await dockerCompose('notes', 'up', '-d');
      await dockerCompose('notes', 'stop');
      // An unrelated network of the same name.
      await lab.run(3, [
        'sh',
        '-c',
        `docker network create back && docker run -d --name other --network back ${BUSYBOX_IMAGE} sleep 9999`,
      ]);
    }, 400_000);
    afterAll(async () => {
      net.fleet.close();
      await lab.down();
    }, 120_000);

    it("connects both ways, beside Docker's stopped containers of the project", async () => {
      await up(HOME, 'one');
      await moveTo(HOME);
      await expectConnected('one');
      firstAddress = await fromProxy(addressOf('wiki'));
      expect(firstAddress).toMatch(/^[\d.]+$/);
    });

    it('keeps other services and other machines out', async () => {
      await net.run(webServer('plain', { networks: ['edge_default'], ...onHost(1) }));
      const gate = await fromTask('notes-app', addressOf('gate'));
      const worker = await fromTask('notes-app', addressOf('worker'));
      expect(await fromTask('notes-app', getAll(gate, worker, 'other'))).toBe('proxy worker none');
      for (const task of ['notes-worker', 'plain'])
        expect(await fromTask(task, getAll('gate', gate))).toBe('none none');
      expect(await fromProxy(getAll('worker', worker, 'plain'))).toBe('none none none');
      expect(await relays(3)).toBe('');
      await net.fleet.client(1).removeTask('plain');
    });

    it('keeps the address through a move, an update from another machine and a failover', async () => {
      await moveTo(3);
      await expectConnected('one');
      expect(await up(1, 'two')).not.toContain("Docker's network edge_default");
      await expectConnected('two');
      await moveTo(3);
      net.fleet.setReachable([3], false);
      await lab.kill(3);
      await expectConnected('two');
      expect(await fromProxy(get(firstAddress))).toBe('two');
      await net.powerOn(3);
      net.fleet.setReachable([3], true);
      await net.fleet.untilAlive(3);
    });

    it('follows a proxy that is recreated', async () => {
      await moveTo(1);
      await dockerCompose('edge', 'up', '-d', '--force-recreate');
      await expectConnected('two');
    });

    it("returns after the proxy's machine has lost power", async () => {
      await lab.run(HOME, ['sync']);
      await lab.kill(HOME);
      await net.powerOn(HOME);
      await expectConnected('two');
      await expect.poll(async () => (await net.status()).machines.flatMap((one) => one.problems), WAIT).toEqual([]);
    });

    it("gives the names back to Docker's containers when the stack stops", async () => {
      await taskOrg(1, 'compose', '-p', 'notes', 'stop');
      await expect.poll(() => relays(HOME), WAIT).toBe('');
      await dockerCompose('notes', 'start');
      await expect.poll(() => fromProxy(getAll('app', 'notes', 'wiki')), WAIT).toBe('old old old');
      await dockerCompose('notes', 'stop');
      await taskOrg(1, 'compose', '-p', 'notes', 'start');
      await expectConnected('two');
    });

    it('lets the networks be removed once Docker runs nothing in them', async () => {
      await dockerCompose('edge', 'down');
      await expect.poll(() => relays(HOME), WAIT).toBe('');
      await dockerCompose('edge', 'down');
      await lab.run(HOME, ['docker', 'network', 'rm', 'back']);
      expect(await net.sh(HOME, 'docker network ls; docker images')).not.toMatch(/edge_default|back|relay/);
      expect(await up(HOME, 'two')).toContain('notes-app unchanged');
      await expect.poll(async () => (await net.status()).machines.flatMap((one) => one.problems), WAIT).toEqual([]);
    });

    it('joins them again when they return, until the machine leaves the cluster', async () => {
      await lab.run(HOME, ['docker', 'network', 'create', 'back']);
      await dockerCompose('edge', 'up', '-d');
      await expectConnected('two');
      await taskOrg(1, 'node', 'rm', '--yes', '--force', nodeName(HOME));
      await expect.poll(() => relays(HOME), WAIT).toBe('');
      expect(await up(1, 'two')).toContain(`no machine is named ${nodeName(HOME)}`);
    });
  },
);
