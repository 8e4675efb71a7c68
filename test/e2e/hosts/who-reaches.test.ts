import { execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtempSync, readFileSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import Table from 'cli-table3';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { mustRun } from '#chaos/scenario/hosts/command.ts';
import { requireTool } from '#chaos/scenario/hosts/requirements.ts';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { isLocalClient } from '#model/ip-address.ts';
import { caddyImage } from '#test/fixtures/caddy-image.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { install, loadImages } from '#test/fixtures/example-images.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { writeFiles } from '#test/fixtures/git-server.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Who reaches which port of a project, and as which address: under Docker Compose on host 1, and then in a cluster with default settings.
// Hosts 1 and 2 share a LAN with the clients of host 4. Host 3 is a member in another home. The tests build on each other.

const [FIRST, SECOND, AWAY, CLIENTS] = [1, 2, 3, 4];
const MEMBERS = [FIRST, SECOND, AWAY];
const CLUSTER_ADDRESS = '10.227.0.60';
/** A router forwards their connections, so they arrive with these. */
const OUTSIDER = { v4: '198.51.100.7', v6: '2001:db8::7' };
const AWAY_ROUTER = '192.168.1.254';
const NOBODY = '65534';
const WAIT = { timeout: 90_000, interval: 500 };
const NEEDS = [
  'lab',
  'volumes',
  'program:nft',
  'program:docker-compose',
  'program:caddy',
  'program:nginx',
  'program:cc',
] as const;

const NGINX = `daemon off; user root; pid /tmp/pid; error_log stderr; events {}
http { access_log off; server { listen 80; listen 81; add_header Seen $remote_addr always;
  location = /admin { allow 10.0.0.0/8; allow 172.16.0.0/12; allow 192.168.0.0/16; deny all; alias /etc/passwd; } } }`;
const CADDY = `{
  admin off
}
:80 {
  header Seen {remote_host}
  @local remote_ip private_ranges
  respond @local 200
  respond 403
}`;

const IMAGES = {
  'site:1': (root: string) => {
    install(root, [requireTool('nginx', 'nginx-light')]);
    const source = join(import.meta.dirname, '../../fixtures/udp-whoami.c');
    execFileSync(requireTool('cc', 'gcc'), ['-static', '-o', join(root, 'bin/udp-server'), source]);
    writeFiles(root, { 'etc/nginx.conf': NGINX });
    return ['CMD ["sh", "-c", "udp-server & exec nginx -c /etc/nginx.conf"]'];
  },
  'front:1': (root: string) => {
    const instructions = caddyImage('caddy').caddy?.(root) ?? [];
    writeFiles(root, { 'etc/caddy/Caddyfile': CADDY });
    return instructions;
  },
};

const PROJECTS = {
  'site/compose.yaml': {
    services: {
      web: {
        image: 'site:1',
        restart: 'always',
        ports: ['8080:80', '5300:53/udp', '127.0.0.1:8082:80'],
        volumes: ['data:/data'],
      },
      front: { image: 'front:1', restart: 'always', ports: ['8081:80'] },
    },
    volumes: { data: {} },
  },
  'other/compose.yaml': { services: { app: { image: 'site:1', restart: 'always' } } },
};

const PORTS = {
  nginx: { port: 8080 },
  Caddy: { port: 8081 },
  UDP: { port: 5300, isUdp: true },
  loopback: { port: 8082 },
};
const PUBLISHED = ['nginx', 'Caddy', 'UDP'];
/** They stand for any client of that kind, wherever it connects, so they must get Docker's answers at every address of the site. */
const VISITORS = ['an outsider', 'the LAN'];

interface Client {
  /** A host, or the network namespace of a router. */
  readonly host: number | string;
  /** The addresses at which it tries the ports. */
  readonly addresses: readonly string[];
  readonly from?: string;
  readonly uid?: string;
  /** Precedes its command. */
  readonly enter?: readonly string[];
}
/** By client and port: the different outcomes at its addresses. */
type Survey = Record<string, Record<string, string[]>>;

/** `200 as itself`, `403 as a public address` or `closed`. */
function outcomeOf(answer: string | null): string {
  if (answer === null) return 'closed';
  const [status, seen, own] = answer.split(' ');
  return `${status} as ${seen === own ? 'itself' : isLocalClient(seen) ? 'a private address' : 'a public address'}`;
}
const isOpen = (outcomes: readonly string[] = []): boolean => outcomes.some((one) => one !== 'closed');

describe.each([
  { way: 'adopt', needs: NEEDS },
  { way: 'up', needs: [...NEEDS, 'soak'] as const },
])('a project that arrives by $way', ({ way, needs }) => {
  describe.skipIf(lacks(...needs))('is reached', { timeout: 300_000 }, () => {
    const prefix = `toreach${way[0]}`;
    const lab = createHostLab({
      hosts: CLIENTS,
      dir: join(tmpdir(), prefix),
      prefix,
      subnet: '10.227.0.0/24',
      docker: true,
      ipv6: 'dual-stack',
      sites: { [AWAY]: { nat: 'masquerade' } },
    });
    const fleet = fleetOnHosts(lab);
    const table = new Table({
      head: ['', 'Client', ...Object.keys(PORTS), 'unpublished', 'testStack'],
      style: { head: [], border: [], compact: true },
    });
    let work = '';
    let docker: Survey = {};

    const live = (hosts: readonly number[]): number[] => hosts.filter((host) => lab.isUp(host));
    const inFolder = (folder: string) => ({ cwd: join(work, folder), timeoutMs: 200_000 });
    const compose = (folder: string, ...args: string[]) =>
      lab.run(FIRST, [requireTool('docker-compose', 'docker-compose'), ...args], inFolder(folder));
    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    const taskOrg = (folder: string, ...args: string[]) =>
      lab.run(
        live(MEMBERS)[0] ?? 0,
        [...program, '--data-dir', `${lab.homeInside}/task-org`, ...args],
        inFolder(folder),
      );

    /** Asks the engines. */
    async function container(part: string) {
      const [{ host, name } = expect.unreachable()] = await lab.findRunning(MEMBERS, part);
      const format = '{{.State.Pid}}{{range .NetworkSettings.Networks}} {{.IPAddress}}{{end}}';
      const [pid = '', address = ''] = (await lab.run(host, ['docker', 'inspect', '-f', format, name]))
        .trim()
        .split(' ');
      return { host, pid, address };
    }

    async function ask({ host, from, uid = '', enter = [] }: Client, targets: readonly object[]) {
      const script = join(import.meta.dirname, '../../fixtures/reach-client.mjs');
      const json = JSON.stringify(targets.map((target) => ({ ...target, from })));
      const command = [...enter, process.execPath, script, json, uid];
      const printed =
        typeof host === 'string' ? mustRun(['ip', 'netns', 'exec', host, ...command]) : lab.run(host, command);
      return (JSON.parse(await printed) as (string | null)[]).map(outcomeOf);
    }

    /** `site`: the hosts that are to answer. `testStack`: the ports of a test stack. */
    async function survey(stage: string, site: readonly number[], testStack: readonly number[] = []): Promise<Survey> {
      const [web, other] = await Promise.all([container('site-web'), container('other-app')]);
      const addresses = [...site.map((host) => lab.address(host)), ...(stage === 'Docker' ? [] : [CLUSTER_ADDRESS])];
      const atHome = { host: CLIENTS, addresses };
      const user = (host: number) => ({ host, uid: NOBODY, addresses: ['127.0.0.1', ...addresses] });
      const clients: Record<string, Client> = {
        'an outsider': { ...atHome, from: OUTSIDER.v4 },
        'an outsider, IPv6': { ...atHome, from: OUTSIDER.v6, addresses: site.map((host) => lab.ipv6Address(host)) },
        'the LAN': atHome,
        'a local user': user(web.host),
        'a user elsewhere': user(live([SECOND, FIRST, AWAY]).find((host) => host !== web.host) ?? 0),
        'another stack': { host: other.host, addresses, enter: ['nsenter', '-n', '-t', other.pid] },
        'the other site': { host: `${prefix}-r${AWAY}`, addresses: [lab.address(AWAY)] },
      };
      const rows = Object.entries(clients).map(async ([name, client]) => {
        const at = (ports: readonly object[]) =>
          client.addresses.flatMap((host) => ports.map((one) => ({ host, ...one })));
        const columns = {
          ...Object.fromEntries(Object.entries(PORTS).map(([column, port]) => [column, at([port])])),
          unpublished: client.from === OUTSIDER.v6 ? [] : [{ host: web.address, port: 81 }],
          testStack: at(testStack.map((port) => ({ port }))),
        };
        const outcomes = await ask(client, Object.values(columns).flat());
        const cells = Object.entries(columns).map(([column, { length }]) => [
          column,
          [...new Set(outcomes.splice(0, length))].sort(),
        ]);
        return [name, Object.fromEntries(cells)];
      });
      const result: Survey = Object.fromEntries(await Promise.all(rows));
      for (const [name, cells] of Object.entries(result))
        table.push([
          stage,
          name,
          ...Object.values(cells).map((all) => all.filter((one) => one !== 'closed').join('\n') || '-'),
        ]);
      return result;
    }

    /** Waits until the LAN gets an answer at each address of the site. */
    async function untilServed(addresses: readonly string[]): Promise<void> {
      const targets = addresses.flatMap((host) =>
        [PORTS.nginx, PORTS.Caddy, PORTS.UDP].map((port) => ({ host, ...port })),
      );
      await expect.poll(() => ask({ host: CLIENTS, addresses }, targets), WAIT).not.toContain('closed');
    }

    /** A published UDP port is open to containers too, but the engine's proxy answers them from an address that they ignore. */
    const wasOpen = (client: string, port: string): boolean =>
      isOpen(docker[client]?.[client === 'another stack' && port === 'UDP' ? 'nginx' : port]);

    async function expectSubsetOfDocker(stage: string, testStack?: readonly number[]): Promise<Survey> {
      const site = live([FIRST, SECOND]);
      await untilServed([...site.map((host) => lab.address(host)), CLUSTER_ADDRESS]);
      const ours = await survey(stage, site, testStack);
      const opened = Object.entries(ours).flatMap(([client, cells]) =>
        Object.keys(cells).flatMap((port) =>
          port !== 'testStack' && isOpen(cells[port]) && !wasOpen(client, port) ? `${client}: ${port}` : [],
        ),
      );
      expect.soft(opened).toEqual([]);
      for (const client of VISITORS)
        for (const port of PUBLISHED)
          expect.soft(ours[client]?.[port], `${client}: ${port}`).toEqual(docker[client]?.[port]);
      expect.soft(ours['an outsider, IPv6']).toMatchObject({
        nginx: ['403 as a public address'],
        Caddy: ['403 as a public address'],
        UDP: ['answer as a public address'],
      });
      expect.soft(isOpen(ours['a local user']?.loopback)).toBe(true);
      return ours;
    }

    async function moveTo(host: number): Promise<void> {
      for (const task of ['site-web', 'site-front'])
        if ((await container(task)).host !== host) await taskOrg('site', 'migrate', task, '--to', nodeName(host));
    }

    beforeAll(async () => {
      work = mkdtempSync(join(tmpdir(), 'toreach-'));
      writeFiles(work, PROJECTS);
      await lab.up();
      const sh = (host: number, script: string) => lab.run(host, ['sh', '-ec', script]);
      await sh(CLIENTS, `ip address add ${OUTSIDER.v4}/32 dev eth0; ip address add ${OUTSIDER.v6}/128 dev eth0 nodad`);
      for (const host of [FIRST, SECOND])
        await sh(host, `ip -6 route add ${OUTSIDER.v6} via ${lab.ipv6Address(CLIENTS)}`);
      for (const host of MEMBERS) await sh(host, 'sysctl -qw net.ipv4.conf.all.rp_filter=1');
      fleet.hasDefaults = true;
      await Promise.all([
        loadImages(lab, MEMBERS, IMAGES),
        fleet.form({ peers: MEMBERS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' }),
      ]);
    }, 300_000);

    afterAll(async () => {
      report(table.toString());
      fleet.close();
      await lab.down();
      rmSync(work, { recursive: true, force: true });
    }, 120_000);

    it('under Docker by an outsider as itself, which nginx and Caddy refuse', async () => {
      await Promise.all([compose('site', 'up', '-d'), compose('other', 'up', '-d')]);
      await untilServed([lab.address(FIRST)]);
      docker = await survey('Docker', [FIRST]);
      expect(docker).toMatchObject({
        'an outsider': { nginx: ['403 as itself'], Caddy: ['403 as itself'], UDP: ['answer as itself'] },
        'the LAN': { nginx: ['200 as itself'], Caddy: ['200 as itself'], loopback: ['closed'] },
        'a user elsewhere': { loopback: ['closed'], unpublished: ['closed'] },
        'another stack': { unpublished: ['closed'] },
        'the other site': { nginx: ['closed'], UDP: ['closed'] },
      });
    });

    it('by nobody else in the cluster', async () => {
      for (const folder of ['site', 'other']) {
        if (way === 'up') await compose(folder, 'down', '-v');
        await taskOrg(folder, ...(way === 'up' ? ['up', '-d', '--wait'] : ['adopt', '--yes']));
      }
      await taskOrg('site', 'address', 'set', CLUSTER_ADDRESS);
      await expectSubsetOfDocker(way);
    });

    it('by nobody else after a move to the other site', async () => {
      await moveTo(AWAY);
      await expectSubsetOfDocker('moved');
    });

    it('there by datagrams that fill a packet or need several', async () => {
      const sizes = [1400, 4000].map((bytes) => ({ ...PORTS.UDP, host: lab.address(FIRST), bytes }));
      expect(await ask({ host: CLIENTS, addresses: [] }, sizes)).toEqual(['answer as itself', 'answer as itself']);
    });

    it("and does not reach that site's LAN or machine itself", async () => {
      const server = "http.createServer((_, reply) => reply.end()).listen(7777, () => console.log('open'))";
      const { logFile } = await lab.spawn(AWAY, 'server', [process.execPath, '-e', server]);
      const router = spawn('ip', ['netns', 'exec', `${prefix}-r${AWAY}`, process.execPath, '-e', server]);
      onTestFinished(() => void router.kill());
      await once(router.stdout, 'data');
      await expect.poll(() => readFileSync(logFile, 'utf8'), WAIT).toContain('open');
      const targets = [lab.address(AWAY), AWAY_ROUTER].map((host) => ({ host, port: 7777 }));
      const enter = ['nsenter', '-n', '-t', (await container('site-web')).pid];
      expect(await ask({ host: AWAY, addresses: [] }, targets)).not.toContain('closed');
      expect(await ask({ host: AWAY, addresses: [], enter }, targets)).toEqual(['closed', 'closed']);
    });

    it('in a test stack only on the machine where that was started', async () => {
      await moveTo(FIRST);
      await taskOrg('site', 'backup', 'now', '--stack', 'site');
      const printed = await taskOrg('site', 'try', 'site', '--on', nodeName(SECOND));
      const ports = [...new Set(printed.match(/(?<=:)28\d{3}\b/g))].map(Number);
      const ours = await expectSubsetOfDocker('with a test stack', ports);
      expect(Object.keys(ours).filter((client) => isOpen(ours[client]?.testStack))).toEqual(['a local user']);
      await taskOrg('site', 'try', '--rm', 'site');
    });

    it('by nobody else after the machine where it was deployed has lost power', async () => {
      await expect.poll(() => taskOrg('site', 'ps'), WAIT).toMatch(/site-web.*in sync/);
      fleet.setReachable([FIRST], false);
      await lab.kill(FIRST);
      await expectSubsetOfDocker('failed over');
    });
  });
});
