import { mkdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { commandLine } from '#chaos/scenario/hosts/processes.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { NOT_ON_FIRST, onHost, webServer } from '#test/fixtures/network-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { PREVIOUS_RELEASE, PREVIOUS_VERSION, releaseDist } from '#test/fixtures/releases.ts';

// A cluster of the previous release is upgraded one host at a time, and at each step every kind of traffic must
// pass in both directions between hosts 2 and 3. Each test continues from the one before.

const HOSTS = [1, 2, 3];
const DIRECTIONS = [
  [2, 3],
  [3, 2],
] as const;
const NEEDS = ['soak', 'release', 'lab', 'volumes', 'program:nft', 'program:conntrack'] as const;
const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: 90_000, interval: 500 });

describe.skipIf(lacks(...NEEDS))('traffic between releases', { timeout: 400_000 }, () => {
  const prefix = 'topup';
  const lab = createHostLab({ hosts: 3, dir: join(tmpdir(), prefix), prefix, subnet: '10.167.0.0/24', docker: true });
  const dataDir = join(lab.homeInside, 'task-org');
  const peers = new Map<number, HostProcess>();
  const upgraded = new Set<number>();
  const distOf = (host: number): string =>
    upgraded.has(host) ? dirname(peerProgram()) : releaseDist(PREVIOUS_RELEASE);
  const program = (host: number, name: string): string[] => [process.execPath, join(distOf(host), name)];
  const fleet = new Fleet({
    socketPath: (node) => apiSocket(peerDataDir(lab, node)),
    launch: async (node, options) => {
      mkdirSync(peerDataDir(lab, node), { recursive: true, mode: 0o700 });
      const flags = peerCommand({ dataDir, name: nodeName(node), ...options }).slice(2);
      peers.set(node, await lab.spawn(node, 'peer', [...program(node, 'task-org-peer.js'), ...flags]));
    },
  });
  const lines = new Map<string, string[]>();
  let images = 0;

  const taskOrg = async (host: number, ...args: string[]): Promise<string> =>
    (await lab.run(host, [...program(host, 'task-org.js'), '--data-dir', dataDir, ...args], { input: '' })).trim();
  const inside = (task: string, script: string): Promise<string> => taskOrg(1, 'exec', task, 'sh', '-c', script);
  const slotOf = async (task: string) =>
    (await fleet.client(1).tasks()).items.find(({ name }) => name === task)?.slots[0];
  const version = async (): Promise<number> =>
    JSON.parse(await taskOrg(1, 'cluster', 'status', '--format', 'json')).version.current;
  const untilInSync = () =>
    eventually(async () => (await slotOf('db'))?.replication?.inSync.toSorted()).toEqual(['node2', 'node3']);

  async function upgrade(host: number): Promise<void> {
    upgraded.add(host);
    peers.get(host)?.kill('SIGTERM');
    await peers.get(host)?.exited;
    await fleet.restart(host);
    await fleet.untilAlive(HOSTS.length);
    const isOld = (pid: number) => commandLine(pid).includes(join(releaseDist(PREVIOUS_RELEASE), 'volume-server.js'));
    await eventually(() => lab.pids(host).filter(isOld)).toEqual([]);
  }

  /** Writes a line, moves the task to the other of hosts 2 and 3, and reads all its lines there. */
  async function moveWithData(task: string): Promise<void> {
    await eventually(() => inside(task, 'echo ready')).toBe('ready');
    const to = (await slotOf(task))?.node === 'node2' ? 'node3' : 'node2';
    const written = [...(lines.get(task) ?? []), `for ${to}`];
    lines.set(task, written);
    await inside(task, `echo ${written.at(-1)} >>/data/lines && sync`);
    await taskOrg(1, 'migrate', task, '--to', to);
    await eventually(() => inside(task, 'cat /data/lines')).toBe(written.join('\n'));
    expect((await slotOf(task))?.node).toBe(to);
  }

  async function expectTraffic(): Promise<void> {
    for (const from of HOSTS)
      for (const to of HOSTS.filter((host) => host !== from))
        await eventually(() => inside(`web${from}`, `timeout 5 wget -qO- web${to}/large | wc -c`)).toBe('1000000');
    for (const [from, to] of DIRECTIONS) {
      await untilInSync();
      await moveWithData('db');
      await moveWithData('backed-up');
      const image = `image${++images}`;
      const run = `docker run --network none --name ${image} ${BUSYBOX_IMAGE} sh -c 'echo ${image} >/note'`;
      await lab.run(from, ['sh', '-c', `${run} && docker commit ${image} ${image}:1`]);
      await taskOrg(from, 'image', 'push', `${image}:1`, nodeName(to));
      expect(await lab.run(to, ['docker', 'run', '--network', 'none', `${image}:1`, 'cat', '/note'])).toBe(
        `${image}\n`,
      );
    }
  }

  beforeAll(async () => {
    await lab.up();
    for (const host of HOSTS) await lab.loadImage(host, busyboxImage());
    await fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
  }, 400_000);
  afterAll(async () => {
    fleet.close();
    await lab.down();
  });

  it('starts on the release', async () => {
    await eventually(version).toBe(PREVIOUS_VERSION);
    for (const host of HOSTS) await fleet.submit(webServer(`web${host}`, onHost(host)));
    const withData = { ...NOT_ON_FIRST, volumes: ['data:/data'] };
    await fleet.submit(webServer('db', { ...withData, replication: 'sync' }));
    await fleet.submit(webServer('backed-up', withData));
    await untilInSync();
  });

  it('passes between the release and an upgraded host', async () => {
    await upgrade(2);
    await expectTraffic();
  });

  it('passes between upgraded hosts, while the release keeps the version down', async () => {
    await upgrade(3);
    await expectTraffic();
    expect(await version()).toBe(PREVIOUS_VERSION);
  });

  it('passes once the version has risen', async () => {
    await upgrade(1);
    await eventually(version).toBe(RECORDS_VERSION);
    await expectTraffic();
    await taskOrg(1, 'volume', 'verify', 'db');
  });
});
