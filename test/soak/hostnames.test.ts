import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { composeFile, IDLE, service } from '#test/differential/story.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { releaseDist } from '#test/fixtures/releases.ts';
import { rebootAllHosts } from '#test/fixtures/skip-releases.ts';

// Host names of containers that release 0.3.0 started, and of newer ones. Each test continues from the one before.

const HOSTS = [1, 2, 3];
const WAIT = { timeout: 120_000, interval: 1000 };
const OLD = {
  mq: service(IDLE, { volumes: ['queue:/data'] }),
  member: service(IDLE, { volumes: ['queue:/data'] }),
  paused: service(IDLE),
};
const NEW = { named: service(IDLE, { hostname: 'mine' }), joined: service(IDLE, { network_mode: 'service:named' }) };

describe.skipIf(lacks('soak', 'release', 'lab', 'program:nft'))('host names', { timeout: 400_000 }, () => {
  const lab = createHostLab({
    hosts: 3,
    dir: join(tmpdir(), 'tohn'),
    prefix: 'tohn',
    subnet: '10.187.0.0/24',
    docker: true,
  });
  const dataDir = join(lab.homeInside, 'task-org');
  const peers = new Map<number, HostProcess>();
  let dist = releaseDist('0.3.0');
  const program = (name: string) => [
    'env',
    '-u',
    'TASKORG_TEST_DOCKER',
    '-u',
    'TASKORG_TEST_SOAK',
    process.execPath,
    join(dist, name),
  ];
  const newFleet = () =>
    new Fleet({
      socketPath: (node) => apiSocket(peerDataDir(lab, node)),
      launch: async (node, options) => {
        mkdirSync(peerDataDir(lab, node), { recursive: true, mode: 0o700 });
        const flags = peerCommand({ dataDir, name: nodeName(node), ...options }).slice(2);
        peers.set(node, await lab.spawn(node, 'peer', [...program('task-org-peer.js'), ...flags]));
      },
    });
  let fleet = newFleet();
  let expected: Record<string, string>;

  const taskOrg = (...args: string[]): Promise<string> =>
    lab.run(1, [...program('task-org.js'), '--data-dir', dataDir, ...args], {
      cwd: join(lab.homeInside, 'shop'),
      input: '',
      timeoutMs: 180_000,
    });
  async function up(services: object): Promise<void> {
    mkdirSync(join(lab.paths(1).home, 'shop'), { recursive: true });
    writeFileSync(join(lab.paths(1).home, 'shop/compose.yaml'), composeFile(services, { volumes: { queue: {} } }));
    await taskOrg('compose', 'up', '--wait');
  }
  const submit = (name: string) =>
    fleet.submit({ name, image: BUSYBOX_IMAGE, command: ['sh', '-c', IDLE], volumes: ['data:/data'] });
  /** Asked of the engines. */
  async function containers(): Promise<{ task: string; id: string; hostname: string; host: number }[]> {
    const script = `for c in $(docker ps -q); do docker inspect -f '{{.Name}} {{.Id}} {{.Config.Hostname}}' $c; done; true`;
    const lists = HOSTS.filter((host) => lab.isUp(host)).map(async (host) =>
      [...(await lab.run(host, ['sh', '-c', script])).matchAll(/^\/taskorg-(\S+)-0-\w+ (\w+) (\S+)$/gm)].map(
        ([, task = '', id = '', hostname = '']) => ({ task, id, hostname, host }),
      ),
    );
    return (await Promise.all(lists)).flat();
  }
  const names = async () => Object.fromEntries((await containers()).map(({ task, hostname }) => [task, hostname]));
  const containerOf = async (task: string) => (await containers()).find((one) => one.task === task);
  /** Runs `change`, and waits until these tasks have other containers and all have their names. */
  async function replace(tasks: readonly string[], change: () => Promise<unknown>): Promise<void> {
    const old = (await containers()).filter(({ task }) => tasks.includes(task)).map(({ id }) => id);
    await change();
    await expect.poll(async () => (await containers()).filter(({ id }) => old.includes(id)), WAIT).toEqual([]);
    await expect.poll(names, WAIT).toEqual(expected);
  }

  beforeAll(async () => {
    await lab.up();
    for (const host of HOSTS) await lab.loadImage(host, busyboxImage());
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    await submit('old');
    await up(OLD);
    // Its new container inherits the name, which is then not its short id.
    await taskOrg('compose', 'restart', 'mq');
    await until('all run', WAIT.timeout, async () => (await containers()).length === 4);
    expected = await names();
    await taskOrg('compose', 'stop', 'paused');
    await until('it has stopped', WAIT.timeout, async () => (await containers()).length === 3);
  }, 400_000);
  afterAll(async () => {
    fleet.close();
    await lab.down();
  }, 120_000);

  it('are recorded by an upgrade with a reboot', async () => {
    const before = await names();
    dist = dirname(peerProgram());
    await rebootAllHosts(lab, fleet, peers);
    const kept = async () =>
      (await fleet.client(1).request<{ records: { key: string }[] }>('GET', '/v1/export')).records.filter(({ key }) =>
        key.startsWith('hostname/'),
      );
    await expect.poll(kept, WAIT).toHaveLength(4);
    await expect.poll(names, WAIT).toEqual(before);
  });

  it('survive an update, and give way to one that is set or shared', async () => {
    await submit('new');
    await expect.poll(() => containerOf('new'), WAIT).toBeDefined();
    expected = { ...expected, new: (await names()).new ?? '', 'shop-named': 'mine', 'shop-joined': 'mine' };
    const changed = Object.entries(OLD).map(([name, one]) => [name, { ...one, environment: { V: '2' } }]);
    await replace(['shop-mq', 'shop-member'], () => up({ ...Object.fromEntries(changed), ...NEW }));
  });

  it.each(['old', 'new'])('survive a restart, a move and a restore of the %s task', async (task) => {
    await replace([task], () => taskOrg('restart', task));
    await replace([task], () => taskOrg('migrate', task));
    await taskOrg('backup', 'now', task);
    await replace([task], () => taskOrg('restore', task, '--at', 'now', '--yes'));
  });

  it('survive a failover, and resolve from another machine', async () => {
    for (const task of ['old', 'new']) {
      const to = nodeName(task === 'old' ? 2 : 3);
      if ((await containerOf(task))?.host !== Number(to.slice(-1)))
        await replace([task], () => taskOrg('migrate', task, '--to', to));
    }
    await expect
      .poll(() => taskOrg('exec', 'old', 'ping', '-c1', expected.new ?? ''), WAIT)
      .toContain('1 packets received');
    await expect
      .poll(() => taskOrg('exec', 'new', 'ping', '-c1', expected.old ?? ''), WAIT)
      .toContain('1 packets received');
    await replace(['old'], () => lab.kill(2));
  });

  it('survive a restore into a new cluster', async () => {
    const where = [join(lab.homeInside, 'export'), '--key-file', join(lab.homeInside, 'key')];
    await taskOrg('backup', 'export', '--all', '--to', ...where);
    await lab.kill(3);
    fleet.close();
    peers.get(1)?.kill('SIGTERM');
    await peers.get(1)?.exited;
    await lab.run(1, ['sh', '-c', `docker ps -aq | xargs -r docker rm -f; rm -r ${dataDir}`]);
    fleet = newFleet();
    await fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    await replace([], () => taskOrg('cluster', 'restore', '--from', ...where));
  });
});
