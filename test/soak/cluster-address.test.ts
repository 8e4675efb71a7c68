import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { CADDY_IMAGE } from '#test/fixtures/caddy-image.ts';
import { cli } from '#test/fixtures/cluster.ts';
import { HOSTS, report } from '#test/fixtures/example-cluster.ts';
import { type ImageRecipes, install, loadImages } from '#test/fixtures/example-images.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { NetworkLab, webServer } from '#test/fixtures/network-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// The cluster's address, and ports on every machine's loopback, through power cuts. Host 4 is a client on the LAN. The hosts get
// Caddy's image only with the first domain. The tests build on each other.

const LAN = '10.232.0';
const FLOATING = `${LAN}.50`;
const DOMAIN = 'wiki.home.arpa';
const OUTSIDE = 4;
const WAIT = { timeout: 90_000, interval: 200 };
const OFFER = 'task-org address set IP';

/** Busybox has no UDP server. */
const ECHO_IMAGE: ImageRecipes = {
  'echo:1': (root) => {
    install(root, [requireTool('perl', 'perl-base')]);
    return [];
  },
};
const ECHO = [
  'perl',
  '-e',
  'socket S, 2, 2, 0; bind S, pack "S n x12", 2, 53; send S, $m, 0, $a while $a = recv S, $m, 9, 0',
];
/** One UDP flow that never pauses. It prints the time of each answer. */
const udpClient = (host: string, port: number): string => `
  const socket = dgram.createSocket('${host.includes(':') ? 'udp6' : 'udp4'}', () => console.log(Date.now()));
  setInterval(() => socket.send('?', ${port}, '${host}', () => {}), 100)`;

const PROGRAMS = [
  'program:nft',
  'program:conntrack',
  'program:wireguard-go',
  'program:arping',
  'program:curl',
  'program:perl',
] as const;

describe.skipIf(lacks('soak', 'lab', 'caddy', ...PROGRAMS))('one address', { timeout: 300_000 }, () => {
  const prefix = 'toaddr';
  const lab = createHostLab({
    hosts: 4,
    dir: join(tmpdir(), prefix),
    prefix,
    subnet: `${LAN}.0/24`,
    docker: true,
    ipv6: 'dual-stack',
  });
  const net = new NetworkLab(lab);
  const alive = (): number[] => HOSTS.filter((host) => lab.isUp(host));
  const curl = (host: number, url: string) => net.sh(host, `curl -sS --noproxy "*" -m 1 '${url}'`);

  const status = async (): Promise<string> =>
    (await cli(['--host', `unix:${net.fleet.socketPath(alive()[0] ?? 1)}`, 'status'])).stdout;

  async function taskOrg(line: string, input = ''): Promise<string> {
    const { code, stdout, stderr } = await cli(
      ['--host', `unix:${net.fleet.socketPath(alive()[0] ?? 1)}`, ...line.split(' ')],
      input,
    );
    if (code !== 0) throw new Error(`${line}: ${stdout}${stderr}`);
    return stdout;
  }
  async function holders(): Promise<number[]> {
    const addresses = await Promise.all(alive().map((host) => lab.run(host, ['ip', 'address'])));
    return alive().filter((_, i) => addresses[i]?.includes(`${FLOATING}/`));
  }
  const hostOf = async (name: string): Promise<number> =>
    (await net.fleet.tasks()).find((task) => task.name === name)?.slots[0]?.node ?? 0;
  /** Returns a function that waits for a fresh answer. */
  async function startUdp(on: number, host: string, port: number): Promise<() => Promise<void>> {
    const name = `udp-${host}-${port}-${Date.now()}`.replace(/\W/g, '-');
    const { logFile } = await lab.spawn(on, name, [process.execPath, '-e', udpClient(host, port)]);
    const lastAnswer = () => Number(readFileSync(logFile, 'utf8').trim().split('\n').at(-1));
    return () => expect.poll(lastAnswer, WAIT).toBeGreaterThan(Date.now());
  }
  const expectTcp = () => expect.poll(() => curl(OUTSIDE, `${FLOATING}:8080`), WAIT).toBe('app.0');
  async function expectLoopback(): Promise<void> {
    for (const host of alive())
      for (const url of ['127.0.0.1:9090', '[::1]:9091']) await expect.poll(() => curl(host, url), WAIT).toBe('app.0');
  }
  let expectUdp: () => Promise<void>;

  beforeAll(async () => {
    await lab.up();
    await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
    await loadImages(lab, HOSTS, ECHO_IMAGE);
    await net.form();
  }, 300_000);
  afterEach(async ({ task }) => {
    if (task.result?.state !== 'fail') return;
    for (const line of ['address show', 'ps -a --no-trunc', 'why task-org-address', 'network status'])
      report(await taskOrg(line).catch(String));
  });
  afterAll(async () => {
    net.fleet.close();
    await lab.down();
  }, 180_000);

  it('is offered once a port is published', async () => {
    expect(await status()).not.toContain(OFFER);
    const loopback = { container: 80, everyMachine: true };
    const ports = [
      { host: 8080, container: 80, mode: 'ingress' },
      { ...loopback, hostIp: '127.0.0.1', host: 9090 },
      { ...loopback, hostIp: '::1', host: 9091 },
      '8081:80',
    ];
    await net.run(webServer('app', { ports }));
    await expect.poll(status, WAIT).toContain(OFFER);
  });

  it.each([
    [`${LAN}.${OUTSIDE}`, 'is in use on the LAN'],
    [`${LAN}.2`, 'belongs to a machine'],
    ['10.233.0.50', "outside every machine's subnets"],
    ['nonsense', 'expected an IPv4 address'],
  ])('refuses %s', async (address, reason) => {
    await expect(taskOrg(`address set ${address}`)).rejects.toThrow(reason);
    expect(JSON.parse(await taskOrg('address show --format json')).address).toBeNull();
  });

  it('serves the ports that exist, and a later one for a client that is sending already', async () => {
    report(await taskOrg(`address set ${FLOATING}`));
    expect(await curl(OUTSIDE, `${FLOATING}:8080`)).toBe('app.0');
    expect(JSON.parse(await taskOrg(`address set ${FLOATING} --format json`))).toMatchObject({
      node: `node${await holders()}`,
      ports: [{ task: 'app', port: '8080/tcp' }],
      unserved: [{ task: 'app', port: '8081/tcp' }],
    });
    expect(await status()).not.toContain(OFFER);
    expectUdp = await startUdp(OUTSIDE, FLOATING, 5300);
    const udp = { container: 53, protocol: 'udp' };
    const ports = [
      { ...udp, host: 5399, hostIp: '127.0.0.1', everyMachine: true },
      { ...udp, host: 5300, mode: 'ingress' },
    ];
    const echo = { name: 'echo', image: 'echo:1', command: ECHO, stopSignal: 'SIGKILL', ports };
    await net.run(echo);
    await expectUdp();
  });

  it('opens a loopback port on every machine, and on no other address', async () => {
    await expectLoopback();
    for (const host of HOSTS) {
      await (await startUdp(host, '127.0.0.1', 5399))();
      const sockets = await net.sh(host, "ss -Hlntu | awk '{ print $5 }' | grep -E ':(909.|5399)$' | sort");
      expect(sockets.split('\n').sort()).toEqual(['127.0.0.1:5399', '127.0.0.1:9090', '[::1]:9091']);
      for (const from of [host, OUTSIDE]) expect(await curl(from, `${LAN}.${host}:9090`)).toMatch(/^curl: \(7\)/);
    }
    expect(await curl(OUTSIDE, `${FLOATING}:9090`)).toMatch(/^curl: \(7\)/);
    const { vip, address, host } = await net.ready('app');
    await net.sh(OUTSIDE, `ip route replace ${(await net.status()).range} via ${LAN}.${host}`);
    for (const target of [vip, address]) expect(await curl(OUTSIDE, target)).toMatch(/^curl: \((7|28)\)/);
  });

  it.each([
    ['the holder', async () => (await holders())[0] ?? 0],
    ['the machine of the TCP task', () => hostOf('app')],
    ['the machine of the UDP task', () => hostOf('echo')],
  ])('follows a power cut of %s', async (role, find) => {
    const victim = await find();
    const others = HOSTS.filter((host) => host !== victim);
    const localUdp = await Promise.all(
      others.flatMap((host) => [startUdp(host, '127.0.0.1', 5399), startUdp(host, FLOATING, 5300)]),
    );
    for (const expectAnswer of localUdp) await expectAnswer();
    const roles = `holder ${await holders()}, TCP task ${await hostOf('app')}, UDP task ${await hostOf('echo')}`;
    net.fleet.setReachable([victim], false);
    const cutAt = await lab.kill(victim);
    const timed = (done: Promise<void>) => done.then(() => Date.now() - cutAt);
    const [tcp, udp, loopback] = await Promise.all([expectTcp(), expectUdp(), expectLoopback()].map(timed));
    report(
      `${role} (${victim}; ${roles}) lost power: TCP after ${tcp} ms, UDP after ${udp} ms, loopback after ${loopback} ms`,
    );
    for (const expectAnswer of localUdp) await expectAnswer();
    await net.powerOn(victim);
    await expectLoopback();
    expect(await holders()).toHaveLength(1);
  });

  it("opens a Compose project's loopback port on every machine", async () => {
    const site = { ...webServer('site'), name: undefined, stopSignal: undefined, stop_signal: 'SIGKILL' };
    const services = {
      site: {
        ...site,
        command: site.command.map((word) => word.replaceAll('$', '$$$$')),
        ports: ['127.0.0.1:9095:80'],
      },
    };
    const file = JSON.stringify({ services, 'x-task-org': { loopbackOnEveryMachine: true } });
    await taskOrg('compose -p shop -f - up -d --wait', file);
    for (const host of HOSTS) await expect.poll(() => curl(host, '127.0.0.1:9095'), WAIT).toBe('shop-site.0');
    expect(await taskOrg('compose -p shop port site 80')).toBe('127.0.0.1:9095\n');
    expect(await taskOrg('compose -p shop ps')).toContain('9095->80/tcp');
  });

  it('serves a domain that is added later, also after a power cut', async () => {
    await loadImages(lab, HOSTS, CADDY_IMAGE);
    await net.run(webServer('wiki', { domains: [DOMAIN], replicas: 3 }));
    const get = () =>
      net.sh(OUTSIDE, `curl -sk --noproxy "*" -m 1 --resolve ${DOMAIN}:443:${FLOATING} https://${DOMAIN}`);
    await expect.poll(get, WAIT).toMatch(/^wiki/);
    const victim = await until('a machine has the address', WAIT.timeout, async () => (await holders())[0]);
    net.fleet.setReachable([victim], false);
    await lab.kill(victim);
    await expect.poll(get, WAIT).toMatch(/^wiki/);
    await net.powerOn(victim);
  });

  it('is given up', async () => {
    await taskOrg('address rm');
    await expect.poll(holders, WAIT).toEqual([]);
    await expect(taskOrg('address rm')).rejects.toThrow('has no address');
    await expect.poll(() => curl(OUTSIDE, `${LAN}.1:8080`), WAIT).toBe('app.0');
  });
});
