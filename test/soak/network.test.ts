import { readFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it, vi } from 'vitest';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { peerCommand } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import type { NetworkStatus } from '#features/network/service-network/views.ts';
import { cli } from '#test/fixtures/cluster.ts';
import { NetworkLab, NOT_ON_FIRST, onHost, webServer } from '#test/fixtures/network-lab.ts';
import { loadPostgresImage, POSTGRES_IMAGE, postgresProgram } from '#test/fixtures/postgres-image.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { describeContainerDns } from './dns-checks.ts';

// The service network on three hosts whose FORWARD policy is DROP. Host 4 is a client on the LAN.

const LAN = '10.119.0';
const OUTSIDE = 4;
const CURL = 'curl -sS --noproxy "*" -m 2';
const DROPPED = /^curl: \(28\)/;
const REFUSED = /^curl: \(7\)/;

let lab: HostLab;
let net: NetworkLab;
/** Enters the container of the task `client` on host 1. */
let client: string;
let far: Awaited<ReturnType<NetworkLab['ready']>>;

const eventually = <T>(ask: () => T, timeout = 20_000) => expect.poll(ask, { timeout, interval: 300 });
const fromClient = (url: string): Promise<string> => net.sh(1, `${client} ${CURL} ${url}`);
const fromOutside = (url: string): Promise<string> => net.sh(OUTSIDE, `${CURL} ${url}`);
const remove = (task: string): Promise<void> => net.fleet.client(1).removeTask(task);
const problems = async (): Promise<string> => (await net.status()).machines.flatMap((one) => one.problems).join('\n');
const outputOf = ({ logFile }: { logFile: string }): string => readFileSync(logFile, 'utf8');
const nodeIn = (host: number, prefix: string, name: string, script: string) =>
  lab.spawn(host, name, [...prefix.split(' '), process.execPath, '-e', script]);

async function taskOrg(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cli(['--host', `unix:${net.fleet.socketPath(1)}`, ...args]);
  expect(code, stdout + stderr).toBe(0);
  return stdout;
}

async function diagnose(): Promise<void> {
  for (const path of ['/v1/network', '/v1/networks']) console.log(JSON.stringify(await net.api.get(path)));
  for (const host of [1, 2, 3].filter((one) => lab.isUp(one))) {
    const log = outputOf({ logFile: join(lab.paths(host).log, 'task-org-peer') }).split('\n');
    console.log(
      await net.sh(host, 'ip route; iptables -S DOCKER-USER'),
      log.filter((line) => /warn|error/i.test(line)).slice(-6),
    );
  }
}

const PROGRAMS = [
  'program:nft',
  'program:conntrack',
  'program:wireguard-go',
  'program:arping',
  'program:curl',
] as const;

describe.skipIf(lacks('lab', ...PROGRAMS))('service network', { timeout: 180_000 }, () => {
  beforeAll(async () => {
    lab = createHostLab({
      hosts: 4,
      dir: join(tmpdir(), 'tonet'),
      prefix: 'tonet',
      subnet: `${LAN}.0/24`,
      docker: true,
    });
    vi.stubEnv('TASKORG_ALLOW', 'host-network');
    net = new NetworkLab(lab);
    await lab.up();
    console.log(await net.sh(1, 'dockerd --version'));
    await Promise.all([1, 2, 3].map((host) => lab.loadImage(host, busyboxImage())));
    await net.form();
    await net.run(webServer('client', onHost(1)), webServer('far', onHost(2)), webServer('web', { replicas: 3 }));
    client = await net.enter(1, 'client');
    far = await net.ready('far');
  }, 180_000);
  afterEach(async ({ task }) => {
    if (task.result?.state === 'fail') await diagnose();
  });
  afterAll(async () => {
    vi.unstubAllEnvs();
    net.fleet.close();
    await lab.down();
  }, 180_000);

  describe('traffic', () => {
    it.each(['routes', 'vxlan', 'wireguard'])(
      'crosses machines over %s, and stays closed to the LAN',
      async (transport) => {
        await net.useTransport(transport);
        await eventually(() => fromClient(`${far.vip}/large | wc -c`)).toBe('1000000');
        expect.soft(await fromClient(`${far.vip}/cgi-bin/client`)).toBe((await net.ready('client')).address);
        expect.soft(await net.sh(1, `${CURL} ${far.vip}`)).toBe('far.0');
        await net.sh(OUTSIDE, `ip route replace ${(await net.status()).range} via ${LAN}.2`);
        expect.soft(await fromOutside(`-m 0.5 ${far.address}`)).toMatch(DROPPED);
        expect.soft((await taskOrg('cluster', 'status')).includes('neither encrypted')).toBe(transport !== 'wireguard');
        await eventually(problems).toBe('');
      },
    );

    it('is balanced over replicas, and a task reaches itself', async () => {
      const { vip } = await net.ready('web', 3);
      expect.soft(await fromClient(`${vip} ${vip} ${vip} | sort`)).toBe('web.0\nweb.1\nweb.2');
      expect.soft(await fromClient((await net.ready('client')).vip)).toBe('client.0');
    });

    it('is refused while a task has no replica', async () => {
      await net.run(webServer('empty', { replicas: 0 }));
      const { vip } = await net.ready('empty', 0);
      expect.soft(await fromClient(vip)).toMatch(REFUSED);
      expect.soft(await net.sh(1, `${CURL} ${vip}`)).toMatch(REFUSED);
    });

    it('stays within its networks', async () => {
      const backend = { networks: ['back-end.1'] };
      await net.run(
        webServer('near', { ...onHost(1), ...backend }),
        webServer('remote', { ...onHost(2), ...backend }),
        webServer('both', { ...onHost(1), networks: ['default', ...backend.networks] }),
        webServer('none', { ...onHost(3), networks: ['none'] }),
        webServer('host', { ...onHost(3), networks: ['host'], healthCheck: { tcp: 80, interval: '1s' } }),
      );
      const both = await net.enter(1, 'both');
      for (const name of ['near', 'remote']) {
        const { vip, address } = await net.ready(name);
        await eventually(() => net.sh(1, `${both} ${CURL} ${vip}`)).toBe(`${name}.0`);
        for (const target of [vip, address]) expect.soft(await fromClient(`-m 0.5 ${target}`)).toMatch(DROPPED);
      }
      expect.soft(await net.sh(3, `${await net.enter(3, 'none')} ip route`)).toBe('');
      expect.soft(await fromClient(`${LAN}.3/cgi-bin/client`)).toBe(`${LAN}.1`);
      for (const name of ['near', 'remote', 'both', 'none', 'host']) await remove(name);
    });

    it('enters by ingress ports on every machine, and by other ports on one', async () => {
      const squatter = await lab.spawn(3, 'squatter', ['busybox', 'httpd', '-f', '-p', '8080']);
      const ingress = { host: 8080, container: 80, mode: 'ingress' };
      await net.run(webServer('front', { ...onHost(2), ports: [ingress, { ...ingress, protocol: 'udp' }, '8081:80'] }));
      await eventually(problems).toContain('8080/tcp of task front is taken');
      squatter.kill('SIGKILL');
      for (const host of [1, 2, 3]) await eventually(() => fromOutside(`${LAN}.${host}:8080`)).toBe('front.0');
      expect.soft(await net.sh(1, `${CURL} localhost:8080 ${LAN}.1:8080`)).toBe('front.0\nfront.0');
      expect.soft(await fromClient(`${LAN}.1:8080 ${LAN}.2:8081`)).toBe('front.0\nfront.0');
      expect.soft(await fromOutside(`${LAN}.2:8081/cgi-bin/client`)).toBe(`${LAN}.4`);
      expect.soft(await fromOutside(`${LAN}.1:8081`)).toMatch(REFUSED);
      // One UDP flow, across a restart of its server.
      const sender = await nodeIn(
        OUTSIDE,
        'env',
        'udp',
        `const s = dgram.createSocket('udp4', (m) => console.log('' + m)); setInterval(() => s.send('?', 8080, '${LAN}.1'), 100)`,
      );
      for (const answer of ['first', 'second']) {
        const server = await nodeIn(
          2,
          await net.enter(2, 'front'),
          answer,
          `const s = dgram.createSocket('udp4', (_, c) => s.send('${answer}', c.port, c.address)).bind(80)`,
        );
        await eventually(() => outputOf(sender)).toContain(answer);
        server.kill('SIGKILL');
        const { address } = await net.ready('front');
        await taskOrg('restart', 'front');
        await eventually(async () => (await net.ready('front')).address).not.toBe(address);
      }
      sender.kill('SIGKILL');
      await remove('front');
    });

    it('reaches a published port 53 from the LAN and from loopback, beside the lookups of containers', async () => {
      const ports = ['tcp', 'udp'].map((protocol) => ({ host: 53, container: 53, protocol, mode: 'ingress' }));
      await net.run(webServer('resolver', { ...onHost(2), ports }));
      const script = `const s = dgram.createSocket('udp4', (_, c) => s.send('published', c.port, c.address)).bind(53)`;
      const server = await nodeIn(2, await net.enter(2, 'resolver'), 'resolver', script);
      const ask = (from: number, to: string): Promise<string> =>
        net.sh(
          from,
          `timeout 2 ${process.execPath} -e "dgram.createSocket('udp4', (m) => process.exit(console.log('' + m))).send('?', 53, '${to}')"`,
        );
      await eventually(() => ask(OUTSIDE, `${LAN}.1`)).toBe('published');
      for (const host of [1, 2]) await eventually(() => ask(host, '127.0.0.1')).toBe('published');
      expect(await net.sh(1, `${client} busybox nslookup -type=a far 127.0.0.11`)).toContain(far.vip);
      server.kill('SIGKILL');
      await remove('resolver');
    });

    it('is not captured by the host name of a container in another network', async () => {
      const lookUp = (prefix: string) => net.sh(1, `${prefix} busybox nslookup -type=a far 127.0.0.11`);
      await net.run(webServer('namesake', { ...onHost(1), hostname: 'far', networks: ['elsewhere'] }));
      await net.run(webServer('later', onHost(1)));
      for (const prefix of [client, await net.enter(1, 'later')]) expect.soft(await lookUp(prefix)).toContain(far.vip);
      expect.soft(await lookUp(await net.enter(1, 'namesake'))).toContain((await net.ready('namesake')).address);
      for (const name of ['namesake', 'later']) await remove(name);
    });

    it('is kept apart between two clusters on one host', async () => {
      const command = peerCommand({ dataDir: join(lab.homeInside, 'second'), name: 'second1', witness: false });
      const env = { TASKORG_NETWORK_DOMAIN: 'second.internal', TASKORG_NETWORK_RANGE: `${LAN}.0/20` };
      const peer = await lab.spawn(1, 'second', [...command, '--listen', '/ip4/0.0.0.0/tcp/7430'], { env });
      const api = new ApiClient({ host: `unix:${join(lab.paths(1).home, 'second/api.sock')}` });
      const status = () => api.get<NetworkStatus>('/v1/network');
      await eventually(async () => (await status()).machines[0]?.problems.join()).toContain('overlaps the route');
      expect(await net.sh(1, 'nft list tables ip | grep -c taskorg')).toBe('1');
      await api.json('POST', '/v1/network', { range: '10.180.0.0/16' });
      await api.json('POST', '/v1/tasks', webServer('guest'));
      const guest = await net.ready('guest', 1, api);
      const inGuest = `${await net.enter(1, 'guest')} ${CURL}`;
      await eventually(() => net.sh(1, `${inGuest} ${guest.vip}`)).toBe('guest.0');
      expect.soft((await status()).domain).toBe('second.internal');
      expect.soft(await net.sh(1, `${inGuest} -m 0.5 ${far.address}`)).toMatch(/^curl: /);
      expect.soft(await fromClient(`-m 0.5 ${guest.address}`)).toMatch(/^curl: /);
      expect.soft(await fromClient(far.vip)).toBe('far.0');
      peer.kill('SIGTERM');
    });
  });

  describeContainerDns(() => net);

  describe('failover', () => {
    it.skipIf(lacks('postgres'))('keeps db:5432 and a floating address through a move and a power cut', async () => {
      await loadPostgresImage(lab, [1, 2, 3]);
      const db = {
        name: 'db',
        image: POSTGRES_IMAGE,
        ports: [5432],
        address: `${LAN}.50`,
        backup: '10s',
        ...NOT_ON_FIRST,
      };
      const app = {
        name: 'app',
        image: POSTGRES_IMAGE,
        command: '/bin/busybox sleep 9999',
        stopSignal: 'SIGKILL',
        ...onHost(1),
      };
      await net.run(db, app);
      const psql = (host: string, query: string) =>
        `${postgresProgram('psql')} -XAtc '${query}' 'host=${host} user=postgres connect_timeout=2'`;
      const inApp = (query: string) => net.sh(1, `docker exec $(docker ps -qf name=taskorg-app-) ${psql('db', query)}`);
      const expectServed = async (): Promise<void> => {
        await eventually(() => inApp('select * from kept'), 60_000).toBe('42');
        await eventually(() => net.sh(OUTSIDE, psql(db.address, 'select inet_client_addr()'))).toBe(`${LAN}.4`);
      };
      await eventually(() => inApp('create table kept as select 42'), 40_000).toBe('SELECT 1');
      await expectServed();
      await taskOrg('migrate', 'db');
      await expectServed();
      const { host, vip } = await net.ready('db');
      const idle = await nodeIn(
        1,
        client,
        'idle',
        `net.connect(5432, '${vip}', () => console.log('open')).on('error', (e) => console.log(e.code))`,
      );
      await eventually(() => outputOf(idle)).toContain('open');
      await lab.kill(host);
      await expectServed();
      expect.soft(outputOf(idle)).toContain('ECONNABORTED');
      await net.powerOn(host);
      for (const name of ['db', 'app']) await remove(name);
    });

    it('never doubles a floating address, and each side of a partition uses its own replicas', async () => {
      const address = `${LAN}.51`;
      await net.run(webServer('float', { address, ports: [80], ...NOT_ON_FIRST }));
      const holds = (host: number): boolean =>
        readFileSync(`/proc/${lab.initPid(host)}/net/fib_trie`, 'utf8').includes(address);
      for (const fault of ['cut', 'freeze'] as const) {
        await eventually(() => fromOutside(address)).toBe('float.0');
        const [old, next] = holds(2) ? [2, 3] : [3, 2];
        await lab.cut(old);
        // Only the kernel of a frozen machine can give the address up.
        if (fault === 'freeze') await lab.freeze(old);
        await until('the takeover', 40_000, () => holds(next), 10);
        expect.soft(holds(old)).toBe(false);
        await eventually(() => fromOutside(address)).toBe('float.0');
        if (fault === 'freeze') await lab.thaw(old);
        const { vip } = await net.ready('web');
        for (const side of [1, old])
          await eventually(() => net.sh(side, `${CURL} ${vip} ${vip} ${vip} | grep -c web`)).toBe('3');
        await lab.heal();
        await net.fleet.untilAlive(3);
        expect.soft(holds(old)).toBe(false);
      }
      await remove('float');
    });

    it('leaves an address to the host that has it', async () => {
      await net.run(webServer('clash', { address: `${LAN}.4`, ports: [80], ...onHost(1) }));
      await eventually(problems).toContain('is taken by the host 02:44:00:00:00:04');
      expect(await net.sh(1, 'ip address')).not.toContain(`${LAN}.4/`);
      await remove('clash');
    });
  });

  describe('repair', () => {
    it('restores rules after a firewall reload, and routes after an engine restart', async () => {
      await eventually(() => fromClient(far.vip)).toBe('far.0');
      await lab.run(1, [
        'sh',
        '-c',
        'iptables -F DOCKER-USER; nft list tables | grep taskorg | sed "s/^/delete /" | nft -f -',
      ]);
      await eventually(() => fromClient(far.vip)).toBe('far.0');
      await lab.dockerd(2, 'stop');
      await lab.dockerd(2, 'start');
      await eventually(() => fromClient(far.vip), 40_000).toBe('far.0');
    });

    it('follows a reduced MTU on every transport', async () => {
      await lab.run(2, ['ip', 'link', 'set', 'eth0', 'mtu', '1300']);
      // Keeps the peers' own open connections working: the lab's switch drops larger frames silently.
      for (const host of [1, 3]) await net.sh(host, `ip route add ${LAN}.2 dev eth0 mtu 1300`);
      await eventually(() => net.sh(1, 'ip route show proto 174')).toContain('mtu 1240');
      for (const transport of ['routes', 'wireguard', 'vxlan']) {
        await net.useTransport(transport);
        await eventually(() => fromClient(`${far.vip}/large | wc -c`)).toBe('1000000');
        const reverse = `${await net.enter(2, 'far')} ${CURL} ${(await net.ready('client')).vip}/large | wc -c`;
        expect.soft(await net.sh(2, reverse)).toBe('1000000');
      }
      await lab.run(2, ['ip', 'link', 'set', 'eth0', 'mtu', '1500']);
    });

    it('follows a changed host address', async () => {
      await net.sh(
        2,
        `ip address del ${LAN}.2/24 dev eth0; ip address add ${LAN}.22/24 dev eth0; ip route replace default dev eth0`,
      );
      await eventually(async () => (await net.status()).machines[1]?.address, 40_000).toBe(`${LAN}.22`);
      await eventually(() => fromClient(far.vip)).toBe('far.0');
    });

    it('leaves nothing on a machine that is removed', async () => {
      await net.useTransport('wireguard');
      await taskOrg('node', 'rm', '--yes', '--force', 'node3');
      const traces =
        '(ip link; ip route; nft list tables; iptables -S; docker network ls; ps ax) | grep -E "t[o]rg|t[a]skorg_|proto 17[4]"';
      await eventually(() => net.sh(3, traces)).toBe('');
      await eventually(() => net.sh(1, 'ip route show proto 174 | grep -c /24')).toBe('1');
    });
  });
});
