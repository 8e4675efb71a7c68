import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { CADDY_IMAGE } from '#test/fixtures/caddy-image.ts';
import { type ImageRecipes, install, loadImages } from '#test/fixtures/example-images.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { startRecorder } from '#test/fixtures/test-stacks.ts';

// Three clusters of one machine each on one LAN. The tests build on each other.

const [PRODUCTION, REHEARSAL, BESIDE] = [1, 2, 3];
const ADDRESS = '10.239.0.50';
const WAIT = { timeout: 60_000, interval: 500 };
const RECORDER_PORT = 9000;
const DOMAIN = 'blog.internal';
const FOLDER = '/var/lib/folder';

const IMAGES: ImageRecipes = {
  ...CADDY_IMAGE,
  'web:1': (root) => {
    install(root, []);
    return ['CMD ["sh", "-c", "echo private >/data/index.html; exec busybox httpd -f -p 8000 -h /data"]'];
  },
};
const BLOG = {
  services: {
    web: {
      image: 'web:1',
      stop_signal: 'SIGKILL',
      ports: ['8080:8000', { target: 8000, published: 8081, mode: 'host' }],
      volumes: [`${FOLDER}:/folder`],
      'x-task-org': { domains: [`${DOMAIN}:8000`] },
    },
    db: { image: 'web:1', stop_signal: 'SIGKILL' },
    mailer: { image: 'web:1', network_mode: 'host', stop_signal: 'SIGKILL', command: ['sleep', '100000'] },
  },
};

describe.skipIf(lacks('soak', 'lab', 'caddy', 'program:arping', 'program:curl'))(
  'restores on the LAN of production',
  { timeout: 240_000 },
  () => {
    const prefix = 'torehearse';
    const lab = createHostLab({
      hosts: 3,
      dir: join(tmpdir(), prefix),
      prefix,
      subnet: '10.239.0.0/24',
      docker: true,
    });
    const dataDir = ['--data-dir', `${lab.homeInside}/task-org`];
    const dir = lab.paths(PRODUCTION).log;
    const files = `${join(dir, 'export')} --key-file ${join(dir, 'key')}`;

    const recorders: (() => string)[] = [];

    async function run(host: number, line: string, input = ''): Promise<{ code: number | null; output: string }> {
      const command = [process.execPath, join(dirname(peerProgram()), 'task-org.js'), ...dataDir, ...line.split(' ')];
      const { code, stdout, stderr } = await lab.exec(host, command, { cwd: '/', input, timeoutMs: 100_000 });
      return { code, output: stdout + stderr };
    }
    async function ok(host: number, line: string, input = ''): Promise<string> {
      const { code, output } = await run(host, line, input);
      expect(code, output).toBe(0);
      return output;
    }
    async function startPeer(host: number): Promise<void> {
      await lab.spawn(host, 'peer', [
        process.execPath,
        peerProgram(),
        ...dataDir,
        '--no-mdns',
        '--set',
        `allow=host-network,${FOLDER}`,
      ]);
      await until('the peer is master', WAIT.timeout, async () => (await run(host, 'token')).code === 0, WAIT.interval);
    }
    async function holders(): Promise<number[]> {
      const hosts = [PRODUCTION, REHEARSAL, BESIDE];
      const outputs = await Promise.all(hosts.map((host) => lab.exec(host, ['ip', 'address'])));
      return hosts.filter((_, i) => outputs[i]?.stdout.includes(`${ADDRESS}/`));
    }
    async function expectShown(host: number, text: string): Promise<void> {
      for (const line of ['ps', 'status', 'why shop'])
        await expect.poll(async () => (await run(host, line)).output, WAIT).toContain(text);
    }

    const record = async (host: number) => recorders.push(await startRecorder(lab, host, `http:${RECORDER_PORT}`));
    /** The ways in at which a client on `from` reads the blog of the rehearsal's machine. */
    async function reachedFrom(from: number): Promise<string[]> {
      const at = from === REHEARSAL ? '127.0.0.1' : lab.address(REHEARSAL);
      const ways = { ingress: `http://${at}:8080`, host: `http://${at}:8081`, domain: `https://${DOMAIN}` };
      const curl = ['curl', '-sk', '--noproxy', '*', '-m', '3', '--resolve', `${DOMAIN}:443:${at}`];
      const answers = await Promise.all(Object.values(ways).map((url) => lab.exec(from, [...curl, url])));
      return Object.keys(ways).filter((_, i) => answers[i]?.stdout === 'private\n');
    }
    /** Both services of the rehearsal's blog call a server on the LAN and one of their machine. Returns how many calls arrived. */
    async function callsOut(tag: string): Promise<number> {
      for (const service of ['web', 'mailer']) {
        const gateway = `$(busybox ip route | busybox awk '/default/ { print $3 }')`;
        const servers = { lan: lab.address(PRODUCTION), machine: service === 'web' ? gateway : '127.0.0.1' };
        const calls = Object.entries(servers).map(
          ([name, address]) =>
            `timeout 3 busybox wget -Yoff -qO- http://${address}:${RECORDER_PORT}/${tag}-${service}-${name}`,
        );
        await ok(REHEARSAL, `exec -i blog-${service} sh`, [...calls, `echo >/folder/${tag}`, 'true'].join('\n'));
      }
      return new Set(
        recorders
          .map((read) => read())
          .join()
          .match(new RegExp(`${tag}-\\w+-\\w+`, 'g')),
      ).size;
    }

    beforeAll(async () => {
      await lab.up();
      await loadImages(lab, [PRODUCTION, REHEARSAL], IMAGES);
      for (const host of [PRODUCTION, REHEARSAL]) await lab.run(host, ['mkdir', FOLDER]);
      await Promise.all([PRODUCTION, REHEARSAL, BESIDE].map(startPeer));
      await ok(PRODUCTION, 'compose -p blog -f - up --wait', JSON.stringify(BLOG));
      const shop = JSON.stringify({
        name: 'shop',
        image: 'web:1',
        stopSignal: 'SIGKILL',
        ports: ['8000'],
        address: ADDRESS,
      });
      await ok(PRODUCTION, 'apply -f -', shop);
      await until(
        'the address is held',
        WAIT.timeout,
        async () => (await holders()).includes(PRODUCTION),
        WAIT.interval,
      );
      await ok(PRODUCTION, `backup export --all --to ${files}`);
    }, 240_000);
    afterAll(() => lab.down(), 60_000);

    it('say who answered, and run the task without its address', async () => {
      await ok(REHEARSAL, `cluster restore --from ${files} --rehearse`);
      const output = await ok(BESIDE, `cluster restore --from ${files} --only shop`);
      expect(output).toContain(`answers at ${lab.address(PRODUCTION)}`);
      expect(output).toContain(`has the address ${ADDRESS}`);
      for (const host of [REHEARSAL, BESIDE]) await expectShown(host, `address ${ADDRESS} is left to cluster`);
    });

    it('give the tasks no way out, and answer only on loopback', async () => {
      for (const host of [PRODUCTION, REHEARSAL]) await record(host);
      await expect.poll(() => reachedFrom(REHEARSAL), WAIT).toEqual(['ingress', 'host', 'domain']);
      expect(await reachedFrom(BESIDE)).toEqual([]);
      await expect
        .poll(() => run(REHEARSAL, 'exec blog-web busybox wget -Yoff -qO- db:8000'), WAIT)
        .toMatchObject({ output: 'private\n' });
      expect(await callsOut('rehearsed')).toBe(0);
      expect(await lab.run(REHEARSAL, ['ls', FOLDER])).toBe('');
      expect((await run(REHEARSAL, 'status')).output).toContain('it is isolated from cluster');
    });

    it('leave the address free while production is stopped, also after a power cut and a repeated restore', async () => {
      await ok(PRODUCTION, 'stop shop');
      await expect.poll(holders, WAIT).toEqual([]);
      await lab.kill(REHEARSAL);
      await lab.start(REHEARSAL);
      await startPeer(REHEARSAL);
      await ok(REHEARSAL, `cluster restore --from ${files}`);
      await expect.poll(async () => (await run(REHEARSAL, 'exec shop sleep 0')).code, WAIT).toBe(0);
      for (let i = 0; i < 20; i++, await delay(500)) expect(await holders()).toEqual([]);
      await ok(PRODUCTION, 'start shop');
      await expect.poll(holders, WAIT).toEqual([PRODUCTION]);
    });

    it('name the holder after --take-over, and get the address once it is free', async () => {
      await ok(REHEARSAL, `cluster restore --from ${files} --take-over`);
      await expectShown(REHEARSAL, `address ${ADDRESS}: it is taken by the host`);
      await ok(PRODUCTION, 'stop shop');
      await expect.poll(holders, WAIT).toEqual([REHEARSAL]);
      await expect.poll(() => ok(REHEARSAL, 'ps'), WAIT).not.toContain('degraded');
    });

    it('run the tasks as real ones after --take-over', async () => {
      await record(REHEARSAL);
      await expect.poll(() => reachedFrom(BESIDE), WAIT).toEqual(['ingress', 'host', 'domain']);
      expect(await callsOut('real')).toBe(4);
      expect(await lab.run(REHEARSAL, ['ls', FOLDER])).toBe('real\n');
    });
  },
);
