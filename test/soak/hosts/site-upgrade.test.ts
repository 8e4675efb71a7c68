import { hash, randomBytes, X509Certificate } from 'node:crypto';
import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it, vi } from 'vitest';
import { nodeName } from '#chaos/scenario/fleet.ts';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { HostProcess } from '#chaos/scenario/hosts/types.ts';
import { apiSocket, peerCommand, peerProgram } from '#chaos/scenario/peer-command.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { composeFile, IDLE, service } from '#test/differential/story.ts';
import { caddyImage } from '#test/fixtures/caddy-image.ts';
import { loadImages } from '#test/fixtures/example-images.ts';
import { Fleet } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { DOMAIN_NEEDS, Pebble } from '#test/fixtures/pebble.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { RELEASES, releaseDist } from '#test/fixtures/releases.ts';
import { rebootAllHosts } from '#test/fixtures/skip-releases.ts';

// Release 0.4.0 deploys a site with two domains and a replicated volume, through a token that is limited to its stack. All machines are
// then upgraded and rebooted. A fourth host has the ACME CA and the client, which judges by what it stored and saw before.
// Each test continues from the one before.

const HOSTS = [1, 2, 3];
const OUTSIDE = 4;
const [PUBLIC, PRIVATE] = ['shop.example.org', 'shop.home.arpa'];
const API_PORT = 7443;
const FILE_BYTES = 1024 ** 2;
const [RELEASED, CURRENT] = [releaseDist('0.4.0'), dirname(peerProgram())];
const WEB = service(`httpd -h /data; ${IDLE}`, {
  restart: 'unless-stopped',
  volumes: ['files:/data'],
  'x-task-org': { domains: [PUBLIC, PRIVATE], replication: 'sync' },
});
/** The status that the limited token gets. `blog` is a stack that it does not name. */
const REQUESTS = {
  'GET /v1/tasks/shop-web': 200,
  'GET /v1/domains': 200,
  'DELETE /v1/stacks/blog': 403,
  'GET /v1/secrets': 403,
  'GET /v1/audit': 403,
};
const eventually = <T>(check: () => Promise<T>): Promise<T> => vi.waitFor(check, { timeout: 90_000, interval: 300 });

describe.skipIf(lacks('release', 'lab', 'volumes', 'program:nft', 'program:conntrack', ...DOMAIN_NEEDS))(
  'a site of 0.4.0',
  { timeout: 240_000 },
  () => {
    const dir = join(tmpdir(), 'tosup');
    const lab = createHostLab({ hosts: OUTSIDE, dir, prefix: 'tosup', subnet: '10.179.0.0/24', docker: true });
    const dataDir = join(lab.homeInside, 'task-org');
    /** Has the same path on every host. */
    const project = join(lab.paths(OUTSIDE).log, 'shop');
    const [apiRoot, privateRoot] = [join(project, 'api.pem'), join(project, 'private.pem')];
    const peers = new Map<number, HostProcess>();
    let peerDist = RELEASED;
    const fleet = new Fleet({
      socketPath: (node) => apiSocket(peerDataDir(lab, node)),
      launch: async (node, options) => {
        mkdirSync(peerDataDir(lab, node), { recursive: true, mode: 0o700 });
        const command = peerCommand({ dataDir, name: nodeName(node), ...options });
        const env = { TASKORG_API_LISTEN: `${lab.address(node)}:${API_PORT}` };
        peers.set(node, await lab.spawn(node, 'peer', command.with(1, join(peerDist, 'task-org-peer.js')), { env }));
      },
    });
    /** The digest of each file that the client stored in the volume. */
    const files = new Map<string, string>();
    let ca: Pebble;
    let token: string;
    let certificates: X509Certificate[];

    const apiOf = (host: number): string => `https://${lab.address(host)}:${API_PORT}`;
    const admin = (...args: string[]): Promise<string> =>
      lab.run(1, [process.execPath, join(RELEASED, 'task-org.js'), '--data-dir', dataDir, ...args]);
    const curl = (...args: string[]): Promise<string> =>
      lab.run(OUTSIDE, ['curl', '-sS', '--noproxy', '*', '-m', '10', ...args]);
    const version = async (): Promise<number> => (await fleet.client(1).cluster()).version.current;

    /** Runs `task-org compose` of that build with the limited token. */
    const compose = (dist: string, args: readonly string[], input = '') =>
      lab.exec(OUTSIDE, [process.execPath, join(dist, 'task-org.js'), '--host', apiOf(1), 'compose', ...args], {
        cwd: project,
        env: { TASKORG_TOKEN: token, TASKORG_CA_FILE: apiRoot },
        input,
        timeoutMs: 150_000,
      });

    function up(dist: string, web: object) {
      writeFileSync(join(project, 'compose.yaml'), composeFile({ web }, { volumes: { files: {} } }));
      return compose(dist, ['up', '--wait']);
    }

    async function store(dist: string, name: string): Promise<void> {
      const content = randomBytes(FILE_BYTES / 2).toString('hex');
      const dd = ['dd', `of=/data/${name}`, 'bs=64k', 'conv=fsync'];
      const { code, stderr } = await compose(dist, ['exec', '-T', 'web', ...dd], content);
      expect(code, stderr).toBe(0);
      files.set(name, hash('sha256', content));
    }

    /** Trusts only the root that the client saved before the upgrade. */
    function download(host: number, domain: string, name: string, ...flags: string[]): Promise<string> {
      const root = domain === PUBLIC ? ca.rootFile : privateRoot;
      const route = `${domain}:443:${lab.address(host)}`;
      return curl('-f', '--cacert', root, '--resolve', route, ...flags, `https://${domain}/${name}`);
    }

    async function certificateAt(host: number, domain: string): Promise<X509Certificate> {
      const chain = await eventually(() => download(host, domain, 'released', '-o', '/dev/null', '-w', '%{certs}'));
      return new X509Certificate(chain.slice(chain.indexOf('-----BEGIN')));
    }

    /** Each host serves every file with the first certificates, and the CA has issued no other. */
    async function expectSite(hosts: readonly number[]): Promise<void> {
      for (const host of hosts) {
        const served = await Promise.all([PUBLIC, PRIVATE].map((domain) => certificateAt(host, domain)));
        expect(served.map(String)).toEqual(certificates.map(String));
        for (const [name, digest] of files) expect(hash('sha256', await download(host, PUBLIC, name))).toBe(digest);
      }
      expect(ca.issued().map((serial) => BigInt(`0x${serial}`))).toEqual([
        BigInt(`0x${certificates[0]?.serialNumber}`),
      ]);
    }

    async function expectLimits(host: number): Promise<void> {
      const flags = ['--cacert', apiRoot, '--oauth2-bearer', token, '-o', '/dev/null', '-w', '%{http_code}'];
      for (const [request, status] of Object.entries(REQUESTS)) {
        const [method = '', path] = request.split(' ');
        expect(Number(await curl(...flags, '-X', method, `${apiOf(host)}${path}`)), request).toBe(status);
      }
    }

    /** Waits for two copies in sync, and returns the host of the primary. */
    const inSync = (): Promise<number> =>
      eventually(async () => {
        const { replication } = (await fleet.request<TaskView>('GET', '/v1/tasks/shop-web')).slots[0] ?? {};
        expect(replication).toMatchObject({ state: 'in-sync' });
        return HOSTS.findIndex((host) => nodeName(host) === replication?.primary) + 1;
      });

    beforeAll(async () => {
      await lab.up();
      mkdirSync(project);
      ca = await Pebble.start(lab, OUTSIDE, HOSTS);
      await ca.setAddresses(
        PUBLIC,
        HOSTS.map((host) => lab.address(host)),
      );
      await Promise.all([
        // Only the default of 0.4.0: the hosts have no registry, and the upgrade must need none.
        loadImages(lab, HOSTS, caddyImage('caddy:2.11')),
        ...HOSTS.map((host) => lab.loadImage(host, busyboxImage())),
      ]);
      await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
    }, 240_000);
    afterAll(async () => {
      fleet.close();
      await lab.down();
    });

    it('is deployed and served by the release', async () => {
      await eventually(async () => expect(await version()).toBe(RELEASES['0.4.0']));
      await admin('domain', 'configure', ...ca.configureFlags);
      writeFileSync(apiRoot, await admin('ca'));
      token = (await admin('api-token', 'create', 'ci', '--role', 'operator', '--stack', 'shop')).trim();
      const { code, stderr } = await up(RELEASED, WEB);
      expect(code, stderr).toBe(0);
      await store(RELEASED, 'released');
      writeFileSync(privateRoot, await eventually(() => admin('domain', 'ca')));
      certificates = await Promise.all([PUBLIC, PRIVATE].map((domain) => certificateAt(1, domain)));
      await expectSite(HOSTS);
      await expectLimits(1);
    });

    it('keeps its files, certificates and limits through the upgrade', async () => {
      await inSync();
      peerDist = CURRENT;
      await rebootAllHosts(lab, fleet, peers);
      await eventually(async () => expect(await version()).toBe(RECORDS_VERSION));
      await expectSite(HOSTS);
      for (const host of HOSTS) await expectLimits(host);
    });

    it("takes the token's deployments, but none with host access", async () => {
      const refused = await up(CURRENT, { ...WEB, privileged: true });
      expect(refused.code).not.toBe(0);
      expect(refused.stderr).toContain('privileged of shop-web');
      const { code, stdout, stderr } = await up(CURRENT, WEB);
      expect([code, stdout], stderr).toEqual([0, expect.stringContaining('shop-web unchanged')]);
      await store(CURRENT, 'upgraded');
    });

    it('has two equal copies of what both releases wrote', async () => {
      await inSync();
      const verify = [join(CURRENT, 'task-org.js'), '--data-dir', dataDir, 'volume', 'verify', 'shop-web'];
      expect(await lab.run(1, [process.execPath, ...verify])).toMatch(/ ok +.* 0 pieces repaired, 0 still differ/);
    });

    it('serves the files of both releases from the other copy after a power cut', async () => {
      const primary = await inSync();
      const survivors = HOSTS.filter((host) => host !== primary);
      fleet.setReachable([primary], false);
      await lab.kill(primary);
      await expectSite(survivors);
      for (const host of survivors) await expectLimits(host);
    });
  },
);
