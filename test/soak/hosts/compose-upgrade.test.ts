import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { composeFile, IDLE, serve, service } from '#test/differential/story.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { releaseDist } from '#test/fixtures/releases.ts';
import { rebootAllHosts } from '#test/fixtures/skip-releases.ts';

// A stack that release 0.2.0 deployed, with the keys whose handling has changed since. Each test continues from the one before.

const HOSTS = [1, 2];
const ALLOW = 'allow=engine-socket,/etc/localtime,/var/lib/vault';
const WAIT = { timeout: 60_000, interval: 300 };
const SERVICES = {
  db: service(serve('db'), {
    hostname: 'db',
    expose: [80],
    container_name: 'database',
    healthcheck: { test: 'test -e /tmp/index.html', interval: '5s' },
    secrets: ['password'],
    volumes: ['rows:/data', '/etc/localtime:/etc/localtime:ro'],
  }),
  setup: service('exit 0', { depends_on: { db: { condition: 'service_healthy' } } }),
  web: service(serve('web'), {
    depends_on: { setup: { condition: 'service_completed_successfully' } },
    ports: ['8080:80'],
    pull_policy: 'missing',
    volumes: ['uploads:/data', './web.conf:/web.conf:ro'],
  }),
  worker: service(IDLE, {
    depends_on: { db: { condition: 'service_started', restart: true } },
    volumes: ['uploads:/data', './state:/state'],
  }),
  proxy: service(IDLE, { volumes: ['/var/run/docker.sock:/var/run/docker.sock:ro', '/var/lib/vault:/vault'] }),
};
/** A container may be renamed without being replaced. */
const withoutName = (container: string): string => container.replace(/ \S+$/, '');
const OWNERS = ['shop-db', 'shop-web.volumes'];

describe.skipIf(lacks('release', 'lab', 'program:nft', 'program:conntrack', 'program:curl'))(
  'a stack of 0.2.0',
  { timeout: 180_000 },
  () => {
    const dir = join(tmpdir(), 'tocup');
    const lab = createHostLab({ hosts: HOSTS.length, dir, prefix: 'tocup', subnet: '10.154.0.0/24', docker: true });
    const dataDir = join(lab.homeInside, 'task-org');
    const peers = new Map<number, HostProcess>();
    let dist = releaseDist('0.2.0');
    // The release refuses settings that it does not know.
    const program = (name: string) => [
      'env',
      '-u',
      'TASKORG_TEST_DOCKER',
      '-u',
      'TASKORG_TEST_SOAK',
      process.execPath,
      join(dist, name),
    ];
    const fleet = new Fleet({
      socketPath: (node) => apiSocket(peerDataDir(lab, node)),
      launch: async (node, options) => {
        mkdirSync(peerDataDir(lab, node), { recursive: true, mode: 0o700 });
        const flags = peerCommand({ dataDir, name: nodeName(node), ...options }).slice(2);
        peers.set(node, await lab.spawn(node, 'peer', [...program('task-org-peer.js'), ...flags, '--set', ALLOW]));
      },
    });
    let containers: string[];
    let backups: string[];

    const taskOrg = (...args: string[]): Promise<string> =>
      lab.run(1, [...program('task-org.js'), '--data-dir', dataDir, ...args], {
        cwd: join(lab.homeInside, 'shop'),
        input: '',
        timeoutMs: 120_000,
      });
    const inside = async (name: string, script: string): Promise<string> =>
      (await taskOrg('compose', 'exec', '-T', name, 'sh', '-c', script)).trim();
    const write = (path: string, text: string): void => {
      const file = join(lab.paths(1).home, 'shop', path);
      mkdirSync(dirname(file), { recursive: true });
      writeFileSync(file, text);
    };
    const writeProject = (services: object): void =>
      write(
        'compose.yaml',
        composeFile(services, { volumes: { rows: {}, uploads: {} }, secrets: { password: { file: 'password' } } }),
      );
    /** Asked of the engines. */
    async function startedContainers(): Promise<string[]> {
      const script = `docker ps -aq | xargs -r docker inspect -f '{{.Id}} {{.State.StartedAt}} {{.Name}}'`;
      const lists = await Promise.all(HOSTS.map((host) => lab.run(host, ['sh', '-c', script])));
      return lists.join('').trim().split('\n').sort();
    }
    async function expectData(): Promise<void> {
      expect(await inside('db', 'cat /data/file /run/secrets/password')).toBe('row\nsesame');
      expect(await inside('worker', 'cat /data/file /state/file')).toBe('upload\nchanged');
      expect(await inside('proxy', 'cat /vault/file')).toBe('key');
      await expect.poll(() => inside('worker', 'wget -qO- http://db/ http://database/'), WAIT).toBe('db\ndb');
    }

    beforeAll(async () => {
      await lab.up();
      for (const host of HOSTS) {
        await lab.loadImage(host, busyboxImage());
        await lab.run(host, ['mkdir', '/var/lib/vault']);
      }
      await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
      for (const [path, text] of Object.entries({ password: 'sesame', 'web.conf': 'old', 'state/file': 'seed' }))
        write(path, text);
      writeProject(SERVICES);
      await taskOrg('compose', 'up', '--wait');
      await inside('db', 'echo row >/data/file');
      await inside('worker', 'echo upload >/data/file; echo changed >/state/file');
      await inside('proxy', 'echo key >/vault/file');
      await taskOrg('backup', 'now', ...OWNERS);
      backups = await Promise.all(
        OWNERS.map(async (task) => (await taskOrg('backup', 'ls', '-q', task)).split('\n')[0] ?? ''),
      );
    }, 180_000);
    afterAll(async () => {
      fleet.close();
      await lab.down();
    });

    it('keeps its data and names when all machines are upgraded and rebooted', async () => {
      dist = dirname(peerProgram());
      await rebootAllHosts(lab, fleet, peers);
      await expect
        .poll(() => taskOrg('cluster', 'status', '--format', 'json').then(JSON.parse), WAIT)
        .toMatchObject({
          version: { current: RECORDS_VERSION },
        });
      await vi.waitFor(expectData, WAIT);
      await expect
        .poll(() => lab.run(2, ['curl', '-sS', '--noproxy', '*', `${lab.address(2)}:8080`]), WAIT)
        .toBe('web\n');
      containers = await startedContainers();
      expect(containers).toHaveLength(Object.keys(SERVICES).length);
    });

    it('replaces only the container of a worker that becomes exclusive on an unchanged up', async () => {
      const changes = async (): Promise<string[]> =>
        (await taskOrg('compose', 'up', '--wait'))
          .trim()
          .split('\n')
          .filter((step) => !step.endsWith(' unchanged'))
          .sort();
      expect(await changes()).toEqual([
        'shop-db update (containerName, expose, restart)',
        'shop-proxy update (onPartition, restart)',
        'shop-setup update (onPartition)',
        'shop-web update (restart)',
        'shop-worker update (restart)',
      ]);
      expect(await changes()).toEqual(['shop-setup restart']);
      const present = (await startedContainers()).join();
      const kept = containers.filter((one) => present.includes(withoutName(one)));
      expect(kept.map((one) => /shop-([a-z]+)/.exec(one)?.[1]).sort()).toEqual(['db', 'web', 'worker']);
    });

    it('keeps its data and backups when a new service shares its volumes', async () => {
      writeProject({ ...SERVICES, archive: service(IDLE, { volumes: ['rows:/rows', 'uploads:/uploads'] }) });
      await taskOrg('compose', 'up', '--wait');
      await expectData();
      expect(await inside('archive', 'cat /rows/file /uploads/file')).toBe('row\nupload');
      expect((await taskOrg('backup', 'ls', '-q')).split('\n')).toEqual(expect.arrayContaining(backups));
    });
  },
);
