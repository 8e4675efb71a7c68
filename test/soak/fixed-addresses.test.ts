import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { cli } from '#test/fixtures/cluster.ts';
import { HOSTS, report } from '#test/fixtures/example-cluster.ts';
import { install, loadImages } from '#test/fixtures/example-images.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { NetworkLab, webServer } from '#test/fixtures/network-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// dnsmasq has an address of the LAN and a fixed one in an internal network. Host 4 is a client on the LAN. The tests build on each other.

const LAN = '10.233.0';
const [FLOATING, RESOLVER, STORE] = [`${LAN}.53`, '172.29.7.254', '172.29.7.10'];
const OUTSIDE = 4;
const WAIT = { timeout: 90_000, interval: 200 };
const NAS = '192.0.2.77';

const on = (constraint: string) => ({ deploy: { placement: { constraints: [`node.name${constraint}`] } } });
const server = (fields: object) => ({
  image: BUSYBOX_IMAGE,
  command: webServer('').command.map((word) => word.replaceAll('$', '$$$$')),
  stop_signal: 'SIGKILL',
  ...fields,
});
const subnet = (cidr: string) => ({ ipam: { config: [{ subnet: cidr }] } });
const HOME = {
  services: {
    dns: {
      image: 'dnsmasq:1',
      command: `dnsmasq -k --no-resolv --log-queries --log-facility=- --address=/nas.example/${NAS}`,
      networks: { lan: { ipv4_address: FLOATING }, back: { ipv4_address: RESOLVER } },
      ...on('!=node1'),
    },
    store: server({ networks: { back: { ipv4_address: STORE } }, ...on('!=node1') }),
    worker: server({ networks: ['back'], dns: [RESOLVER], ...on('==node1') }),
    app: server({ networks: ['back', 'default'], dns: [RESOLVER], ...on('==node1') }),
  },
  networks: {
    back: { internal: true, ...subnet('172.29.7.0/24') },
    lan: { driver: 'macvlan', driver_opts: { parent: 'eth0' }, ...subnet(`${LAN}.0/24`) },
  },
};
const other = (address: string) => ({
  services: { web: server({ networks: { default: { ipv4_address: address } } }) },
});

const PROGRAMS = ['program:nft', 'program:conntrack', 'program:arping', 'program:dnsmasq', 'program:dig'] as const;

describe.skipIf(lacks('soak', 'lab', ...PROGRAMS))('fixed addresses', { timeout: 300_000 }, () => {
  const prefix = 'tofixed';
  const lab = createHostLab({ hosts: 4, dir: join(tmpdir(), prefix), prefix, subnet: `${LAN}.0/24`, docker: true });
  const net = new NetworkLab(lab);
  const get = (url: string): string => `timeout 3 wget -qO- http://${url} 2>/dev/null || echo none`;
  const containerOf = (task: string): string => `$(docker ps -qf name=taskorg-${task}- | head -1)`;
  const ask = (flags = '') => net.sh(OUTSIDE, `dig +short +time=1 +tries=1 ${flags} @${FLOATING} nas.example`);

  function up(project: string, file: object) {
    const path = join(lab.paths(1).home, project, 'compose.yaml');
    mkdirSync(join(path, '..'), { recursive: true });
    writeFileSync(path, JSON.stringify(file));
    return cli(['--host', `unix:${net.fleet.socketPath(1)}`, 'compose', '-f', path, 'up', '--wait']);
  }
  /** Asked of the engines. */
  async function hostOf(task: string): Promise<number> {
    for (const host of HOSTS) if (lab.isUp(host) && (await net.sh(host, `echo ${containerOf(task)}`))) return host;
    return 1;
  }
  const inside = async (task: string, script: string) =>
    net.sh(await hostOf(task), `docker exec ${containerOf(task)} sh -c '${script}'`);

  async function expectAnswers(): Promise<void> {
    for (const flags of ['+notcp', '+tcp']) await expect.poll(() => ask(flags), WAIT).toBe(NAS);
    await expect
      .poll(async () => net.sh(await hostOf('home-dns'), `docker logs ${containerOf('home-dns')}`), WAIT)
      .toContain(`query[A] nas.example from ${lab.address(OUTSIDE)}`);
    for (const task of ['home-app', 'home-worker']) {
      for (const url of [STORE, 'store']) await expect.poll(() => inside(task, get(url)), WAIT).toBe('home-store.0');
      await expect.poll(() => inside(task, 'nslookup -type=a nas.example.'), WAIT).toContain(NAS);
    }
  }
  async function expectWaysOut(): Promise<void> {
    const outside = `${lab.address(OUTSIDE)}/cgi-bin/client`;
    expect(await inside('home-app', get(outside))).toBe(lab.address(1));
    expect(await inside('home-dns', `busybox wget -qO- http://${outside}`)).toBe(FLOATING);
    for (const task of ['home-worker', 'home-store']) expect(await inside(task, get(outside))).toBe('none');
    expect(await inside('home-store', 'nslookup -type=a nas.example.')).not.toContain(NAS);
  }

  beforeAll(async () => {
    await lab.up();
    await Promise.all([...HOSTS, OUTSIDE].map((host) => lab.loadImage(host, busyboxImage())));
    await loadImages(lab, HOSTS, {
      'dnsmasq:1': (root) => {
        install(root, [requireTool('dnsmasq', 'dnsmasq-base')]);
        mkdirSync(join(root, 'var/run'));
        return [];
      },
    });
    await lab.run(OUTSIDE, ['docker', 'run', '-d', '--network', 'host', BUSYBOX_IMAGE, ...webServer('').command]);
    await net.form();
  }, 300_000);
  afterAll(async () => {
    net.fleet.close();
    await lab.down();
  }, 120_000);

  it('answer across machines and from the LAN, and an internal network has no way out', async () => {
    const { code, stdout, stderr } = await up('home', HOME);
    expect(code, stdout + stderr).toBe(0);
    expect(stderr).toContain('gets no broadcast');
    await expectAnswers();
    await expectWaysOut();
  });

  it('may repeat in another stack, but not lie in the LAN', async () => {
    expect(await up('other', other(`${LAN}.99`))).toMatchObject({
      code: 1,
      stderr: expect.stringContaining("a machine's LAN"),
    });
    expect(await up('other', other(STORE))).toMatchObject({ code: 0 });
    await expect.poll(() => inside('other-web', get(STORE)), WAIT).toBe('other-web.0');
    expect(await inside('home-app', get(STORE))).toBe('home-store.0');
  });

  it('keep an internal container in while its removed task stops', async () => {
    const command = ['sh', '-c', `while sleep 0.2; do ${get(`${lab.address(OUTSIDE)}/cgi-bin/client`)}; done`];
    const slow = { image: BUSYBOX_IMAGE, command, stop_grace_period: '4s', ...on('==node1') };
    const file = { services: { slow }, networks: { default: { internal: true } } };
    expect(await up('leaving', file)).toMatchObject({ code: 0 });
    const [log, removal] = await Promise.all([
      net.sh(1, `docker logs -f ${containerOf('leaving-slow')}`),
      cli(['--host', `unix:${net.fleet.socketPath(1)}`, 'rm', '-f', 'leaving-slow']),
    ]);
    expect(removal.code).toBe(0);
    expect(new Set(log.split('\n'))).toEqual(new Set(['none']));
  });

  it('follow their services through a power cut', async () => {
    const lost = await hostOf('home-dns');
    const survivor = `node${5 - lost}`;
    // Brings both services to the machine that is lost.
    for (const verb of ['drain', 'undrain']) {
      await cli(['--host', `unix:${net.fleet.socketPath(1)}`, 'node', verb, survivor]);
      await expect.poll(() => hostOf('home-store'), WAIT).toBe(lost);
    }
    const cutAt = Date.now();
    await lab.kill(lost);
    await expect.poll(() => ask(), WAIT).toBe(NAS);
    report(`dnsmasq answered again ${Date.now() - cutAt} ms after the power cut`);
    await expectAnswers();
    await expectWaysOut();
  });
});
