import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { NetworkLab, onHost, webServer } from '#test/fixtures/network-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Host 2 of three goes from the installed Docker Engine to the one in NEWER_ENGINE. Each test continues from the one before.

const LAN = '10.145.0';
const TEST_MS = 180_000;
const CURL = 'curl -sS --noproxy "*" -m 1';
const PROGRAMS = [
  'program:nft',
  'program:conntrack',
  'program:wireguard-go',
  'program:arping',
  'program:curl',
] as const;

let lab: HostLab;
let net: NetworkLab;
const upgraded = new Set<number>();

const eventually = <T>(ask: () => T) => expect.poll(ask, { timeout: 60_000, interval: 300 });
const from = async (host: number, task: string, url: string): Promise<string> =>
  net.sh(host, `${await net.enter(host, task)} ${CURL} ${url}`);
const inFar = (script: string): Promise<string> =>
  net.sh(2, `docker exec $(docker ps -qf name=taskorg-far-) sh -c '${script}'`);

async function expectTraffic(): Promise<void> {
  await eventually(async () => from(1, 'near', (await net.ready('far')).vip)).toBe('far.0');
  await eventually(async () => from(2, 'far', (await net.ready('near')).vip)).toBe('near.0');
  for (const port of [`${LAN}.1:8080`, `${LAN}.2:8081`])
    await eventually(() => net.sh(3, `${CURL} ${port}`)).toBe('far.0');
}

describe.skipIf(lacks('newer-engine', 'lab', ...PROGRAMS))('an upgrade of Docker', { timeout: TEST_MS }, () => {
  beforeAll(async () => {
    lab = createHostLab({
      hosts: 3,
      dir: join(tmpdir(), 'toeu'),
      prefix: 'toeu',
      subnet: `${LAN}.0/24`,
      docker: true,
      engine: (host) => (upgraded.has(host) ? 'newer' : 'installed'),
      // An upgraded engine keeps the store that it had.
      imageStore: 'overlay2',
    });
    net = new NetworkLab(lab);
    await lab.up();
    await Promise.all([1, 2].map((host) => lab.loadImage(host, busyboxImage())));
    await net.form();
    const ports = [{ host: 8080, container: 80, mode: 'ingress' }, '8081:80'];
    await net.run(webServer('near', onHost(1)), webServer('far', { ...onHost(2), ports, volumes: ['data:/data'] }));
  }, TEST_MS);
  afterAll(async () => {
    net.fleet.close();
    await lab.down();
  }, TEST_MS);

  it('keeps traffic and data, on the bridge that the old engine made', async () => {
    const network = () => net.sh(2, 'docker network ls -qf name=torg-');
    await expectTraffic();
    const before = await network();
    await inFar('echo written >/data/file');
    await lab.dockerd(2, 'stop');
    upgraded.add(2);
    await lab.dockerd(2, 'start');
    await expectTraffic();
    expect(await net.sh(2, 'iptables -t raw -S PREROUTING')).toMatch(/! -i torg-\w+ -j DROP/);
    expect(await inFar('cat /data/file')).toBe('written');
    expect(await network()).toBe(before);
  });

  it('would lose that traffic without our raw rule, which the peer restores', async () => {
    const { vip } = await net.ready('far');
    await eventually(async () => {
      await lab.run(2, ['sh', '-c', 'iptables -t raw -S | grep taskorg_ | sed s/^-A/-D/ | xargs -rL1 iptables -t raw']);
      return from(1, 'near', vip);
    }).toMatch(/^curl: \(28\)/);
    await expectTraffic();
  });

  it.each(['routes', 'vxlan'])('keeps traffic over %s', async (transport) => {
    await net.useTransport(transport);
    await expectTraffic();
  });

  it('starts a floating address after a firewall reload under the new engine', async () => {
    await lab.run(2, ['nft', 'flush', 'ruleset']);
    await net.run(webServer('float', { ...onHost(2), address: `${LAN}.50`, ports: [80] }));
    await eventually(() => net.sh(3, `${CURL} ${LAN}.50`)).toBe('float.0');
    await eventually(async () => from(1, 'near', (await net.ready('float')).vip)).toBe('float.0');
  });
});
