import { mkdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { launchPeer, peerDataDir } from '#chaos/scenario/host-peer.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand } from '#chaos/scenario/peer-command.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { cli } from '#test/fixtures/cluster.ts';
import { NetworkLab, onHost, webServer } from '#test/fixtures/network-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { releaseDist } from '#test/fixtures/releases.ts';
import { restartAllPeers } from '#test/fixtures/skip-releases.ts';

// A cluster of release 0.1.0 gets the service network. Host 2 has no nftables at first, and a stub resolver holds
// 127.0.0.53 on host 1. Each test continues from the one before.

const HOSTS = [1, 2];
const TEST_MS = 180_000;
const CURL = 'curl -sS --noproxy "*" -m 2';
/** A whiteout hides the program in the host's own mount namespace. */
const HIDE_NFT = `mkdir /run/hide; mount -t tmpfs tmpfs /run/hide; cd /run/hide; mkdir upper work; mknod upper/nft c 0 0
mount -t overlay overlay -o lowerdir=/usr/sbin,upperdir=/run/hide/upper,workdir=/run/hide/work /usr/sbin`;
const STUB_RESOLVER = `dgram.createSocket('udp4').bind(53, '127.0.0.53'); net.createServer().listen(53, '127.0.0.53')`;
const PROGRAMS = ['program:nft', 'program:conntrack', 'program:curl', 'program:dig'] as const;

let lab: HostLab;
let net: NetworkLab;
let before: string[];

const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: 60_000, interval: 300 });
const problems = async (): Promise<string> => (await net.status()).machines.flatMap((one) => one.problems).join('\n');
const published = (host: number, port: number): Promise<string> => net.sh(1, `${CURL} ${lab.address(host)}:${port}`);
const mainProcesses = (): Promise<string[]> => Promise.all(HOSTS.map((host) => net.enter(host, `old${host}`)));

/** Starts a web server on each host with the released peers, then replaces the peers. */
async function upgradeCluster(): Promise<void> {
  const peers = new Map<number, HostProcess>();
  let isUpgraded = false;
  const fleet = new Fleet({
    socketPath: (node) => apiSocket(peerDataDir(lab, node)),
    launch: async (node, options) => {
      if (isUpgraded) return void (await launchPeer(lab, node, options, ['--set', `dns.listen=${lab.address(node)}`]));
      mkdirSync(peerDataDir(lab, node), { recursive: true, mode: 0o700 });
      const command = peerCommand({ dataDir: join(lab.homeInside, 'task-org'), name: nodeName(node), ...options });
      const released = command.with(1, join(releaseDist('0.1.0'), 'task-org-peer.js'));
      // The release refuses settings that it does not know.
      peers.set(node, await lab.spawn(node, 'released-peer', ['env', '-u', 'TASKORG_TEST_SOAK', ...released]));
    },
  });
  try {
    await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    for (const host of HOSTS) {
      await fleet.submit(webServer(`old${host}`, { ...onHost(host), ports: ['8081:80'] }));
      await vi.waitFor(async () => expect(await published(host, 8081)).toBe(`old${host}.0`), 60_000);
    }
    before = await mainProcesses();
    isUpgraded = true;
    await restartAllPeers(fleet, peers);
  } finally {
    fleet.close();
  }
}

describe.skipIf(lacks('release', 'lab', ...PROGRAMS))('an upgrade to the service network', { timeout: TEST_MS }, () => {
  beforeAll(async () => {
    const dir = join(tmpdir(), 'tonup');
    lab = createHostLab({ hosts: HOSTS.length, dir, prefix: 'tonup', subnet: '10.131.0.0/24', docker: true });
    net = new NetworkLab(lab);
    await lab.up();
    for (const host of HOSTS) await lab.loadImage(host, busyboxImage());
    await lab.run(2, ['sh', '-ec', HIDE_NFT]);
    await lab.spawn(1, 'stub-resolver', [process.execPath, '-e', STUB_RESOLVER]);
    await upgradeCluster();
  }, TEST_MS);
  afterAll(async () => {
    net.fleet.close();
    await lab.down();
  }, TEST_MS);

  it('restarts no container', async () => {
    await eventually(() => net.api.get('/v1/cluster')).toMatchObject({ version: { current: RECORDS_VERSION } });
    await eventually(async () => (await net.status()).detached).toContain('old1');
    for (const host of HOSTS) expect(await published(host, 8081)).toBe(`old${host}.0`);
    expect(await mainProcesses()).toEqual(before);
  });

  it('says what a machine has to install, which still runs ordinary tasks', async () => {
    await eventually(problems).toContain('install nftables');
    await net.api.json('POST', '/v1/tasks', webServer('plain', { ...onHost(2), ports: ['8082:80'] }));
    await eventually(() => published(2, 8082)).toBe('plain.0');
  });

  it('answers the LAN on port 53 beside a stub resolver', async () => {
    for (const transport of ['+notcp', '+tcp'])
      await eventually(() =>
        net.sh(2, `dig +short +tries=1 ${transport} @${lab.address(1)} old2.taskorg.internal`),
      ).toBe(lab.address(2));
  });

  it('connects the old tasks once the program is there and they are restarted', async () => {
    await lab.run(2, ['umount', '--lazy', '/usr/sbin']);
    await eventually(problems).toBe('');
    expect(await mainProcesses()).toEqual(before);
    expect(await cli(['--data-dir', peerDataDir(lab, 1), 'restart', 'old1', 'old2'])).toMatchObject({ code: 0 });
    await eventually(async () => (await net.status()).detached).toEqual(['plain']);
    const { vip } = await net.ready('old2');
    await eventually(async () => net.sh(1, `${await net.enter(1, 'old1')} ${CURL} ${vip}`)).toBe('old2.0');
  });
});
