import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it, vi } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import type { TestStackView } from '#features/applications/test-stacks/schemas.ts';
import { OurCluster } from '#test/bench/ours.ts';
import { report } from '#test/fixtures/example-cluster.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { REGISTRY_NEEDS, Registry } from '#test/fixtures/registry.ts';
import { shopProject, shopVersions } from '#test/fixtures/shop-versions.ts';

// What the other commands make of a test stack, and a test stack from an off-site snapshot of a stack that the cluster no longer has.
// The tests build on each other.

const HOSTS = [1, 2];
const OUTSIDE = 3;
const SUBNET = '10.171.137.0/24';
const WAIT = { timeout: 60_000, interval: 200 };

describe.skipIf(lacks('lab', 'postgres', 'program:nft', REGISTRY_NEEDS))(
  'a test stack among the rest',
  { timeout: 200_000 },
  () => {
    const engineArgs = ['--insecure-registry', SUBNET];
    const dir = join(tmpdir(), 'tooff');
    const lab = createHostLab({ hosts: OUTSIDE, dir, prefix: 'tooff', subnet: SUBNET, docker: true, engineArgs });
    const [home, disk] = [lab.homeInside, `${lab.homeInside}/disk`];
    const cluster = new OurCluster(lab, HOSTS, () => ['--set', 'images.registry=fallback']);
    let registry: Registry;
    let images: ReturnType<typeof shopVersions>;
    let address: string;

    const program = [process.execPath, join(dirname(peerProgram()), 'task-org.js')];
    /** Runs in the real project's folder. */
    const attempt = (...args: string[]) =>
      lab.exec(
        1,
        ['sh', '-c', `cd ${home}/shop && exec "$@"`, 'sh', ...program, '--data-dir', `${home}/task-org`, ...args],
        {
          timeoutMs: 180_000,
        },
      );
    async function taskOrg(...args: string[]): Promise<string> {
      const { code, stdout, stderr } = await attempt(...args);
      expect(code, `${args.join(' ')}: ${stderr}`).toBe(0);
      return stdout;
    }
    const begin = async (...args: string[]) =>
      JSON.parse(await taskOrg('try', 'shop', '--format', 'json', ...args)) as TestStackView;
    const get = (url: string, ...args: string[]) =>
      lab.run(OUTSIDE, ['busybox', 'wget', '-Yoff', '-qO-', ...args, url]);
    const inside = (stack: string, service: string, script: string) =>
      taskOrg('compose', '-p', stack, 'exec', '-T', service, '/bin/sh', '-c', script);

    async function deploy(word: string): Promise<void> {
      const project = shopProject(address);
      const folder = join(lab.paths(1).home, 'shop');
      const app = {
        ...project.services.app,
        environment: { WORD: word },
        secrets: ['key'],
        volumes: ['./motd:/motd:ro'],
      };
      mkdirSync(folder, { recursive: true });
      writeFileSync(join(folder, 'key.txt'), `${word} key`);
      writeFileSync(join(folder, 'motd'), `${word} motd`);
      const file = { ...project, secrets: { key: { file: './key.txt' } }, services: { ...project.services, app } };
      writeFileSync(join(folder, 'compose.yaml'), JSON.stringify(file));
      await taskOrg('compose', 'up', '--wait');
      await vi.waitFor(() => get(`${lab.address(1)}:8080/cgi-bin/add/${word}`, '--post-data', 'x'), WAIT);
      await taskOrg('backup', 'now', '--stack', 'shop');
    }

    /** The files in the peers' logs and telemetry that name the test stack. */
    async function traces(name: string): Promise<string> {
      const search = ['grep', '-rls', name, `${home}/task-org/logs`, `${home}/task-org/telemetry`];
      return (await Promise.all(HOSTS.map(async (host) => (await lab.exec(host, search)).stdout))).join('');
    }

    beforeAll(async () => {
      [registry] = await Promise.all([Registry.start(), lab.up()]);
      images = shopVersions(registry);
      [{ address }] = await Promise.all([registry.serve(lab, OUTSIDE), cluster.form(), images.pushDatabase()]);
      await images.pushApp('good', 'v1');
      await deploy('old');
    }, 300_000);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      for (const args of ['ps -a --no-trunc', 'try', 'events']) report((await attempt(...args.split(' '))).stdout);
    });
    afterAll(async () => {
      cluster.close();
      await lab.down();
      await registry?.stop();
    });

    it("takes Compose's commands in the real project's folder, and leaves no logs and nothing in the trash", async () => {
      const { name } = await begin();
      expect(await taskOrg('compose', 'ls')).toMatch(new RegExp(`TEST STACK OF[^]*${name} .* shop `));
      expect((await attempt('status')).stdout).toContain(`Trying    test stack ${name} of shop`);
      expect(await attempt('status', '--format', 'json').then(({ stdout }) => JSON.parse(stdout).tasks)).toEqual({
        running: 2,
      });
      expect(await taskOrg('compose', '-p', name, 'logs', 'db')).toContain('ready to accept connections');
      expect((await attempt('logs', `${name}-db`)).stderr).toContain('ready to accept connections');
      await taskOrg('compose', '-p', name, 'cp', 'app:/motd', `${home}/motd`);
      expect(await lab.run(1, ['cat', `${home}/motd`])).toBe('old motd');
      writeFileSync(join(lab.paths(1).home, 'shop', 'motd'), 'edited motd');
      expect((await attempt('compose', '-p', name, 'restart', 'app')).stderr).not.toContain('warning');
      expect(await inside(name, 'app', 'busybox cat /motd')).toBe('old motd');
      await lab.run(1, ['mkdir', `${home}/live`]);
      await taskOrg('allow', 'add', `${home}/live`);
      expect((await attempt('volume', 'mount', `${name}-app:/motd`, `${home}/live`)).stderr).toContain('test stack');
      await expect.poll(() => traces(name), WAIT).not.toBe('');
      expect(await attempt('compose', '-p', name, 'down', '-v')).toMatchObject({ code: 0, stderr: '' });
      expect(await taskOrg('try', '--format', 'json')).toBe('');
      expect(await taskOrg('df', '--format', 'json')).not.toContain(name);
      await expect.poll(() => traces(name), { ...WAIT, timeout: 30_000 }).toBe('');
    });

    it('is open to a token for its stack, and the audit log says who made it', async () => {
      const port = (await lab.run(1, ['cat', `${home}/task-org/api.port`])).trim();
      const withToken = async (stack: string) => {
        const token = await taskOrg('api-token', 'create', `for-${stack}`, '--role', 'operator', '--stack', stack);
        const env = [`TASKORG_HOST=http://127.0.0.1:${port}`, `TASKORG_TOKEN=${token.trim()}`];
        return (...args: string[]) => lab.exec(1, ['env', ...env, ...program, ...args], { timeoutMs: 120_000 });
      };
      const own = await withToken('shop');
      const begun = await own('try', 'shop', '--format', 'json');
      expect(begun.code, begun.stderr).toBe(0);
      const { name } = JSON.parse(begun.stdout) as TestStackView;
      const exec = ['compose', '-p', name, 'exec', '-T', 'app', 'busybox', 'cat', '/run/secrets/key'];
      expect(await own(...exec)).toMatchObject({ code: 0, stdout: 'old key' });
      const other = await withToken(name);
      expect((await other(...exec)).stderr).toContain("outside this token's stacks");
      expect(await other('try', '--format', 'json')).toMatchObject({ code: 0, stdout: '' });
      expect(await own('try', '--rm', name)).toMatchObject({ code: 0 });
      await expect.poll(() => taskOrg('audit'), WAIT).toMatch(/for-shop .*\/v1\/stacks\/shop\/copies/);
    });

    it("has the snapshot's image, variables, secrets, files and data, after the stack was changed and then deleted", async () => {
      await expect.poll(() => inside('shop', 'app', 'busybox cat /motd'), WAIT).toBe('edited motd');
      await lab.run(1, ['mkdir', disk]);
      const node = JSON.parse(await taskOrg('cluster', 'status', '--format', 'json')).self as string;
      await taskOrg('allow', 'add', disk);
      await taskOrg('offsite', 'add', 'usb', disk, '--node', node, '--key-file', `${home}/key`);
      await taskOrg('offsite', 'now');
      const moment = new Date().toISOString();
      await images.pushApp('good', 'v2');
      await taskOrg('compose', 'pull');
      await deploy('new');
      for (const isDeleted of [false, true]) {
        if (isDeleted) await taskOrg('compose', 'down', '-v', '-y');
        const { name, ports, notes } = await begin('--offsite', '--at', moment);
        const port = ports.find(({ service }) => service === 'app');
        expect({
          notes,
          version: await lab.run(1, ['busybox', 'wget', '-Yoff', '-qO-', `${port?.address}:${port?.host}/version`]),
          files: await inside(name, 'app', 'echo "$WORD, $(busybox cat /run/secrets/key), $(busybox cat /motd)"'),
          rows: await inside(
            name,
            'db',
            '/usr/lib/postgresql/*/bin/psql -XAt -h db -U postgres -c "select name from orders"',
          ),
        }).toEqual({ notes: [], version: 'v1', files: 'old, old key, edited motd\n', rows: 'old\n' });
        await taskOrg('try', '--rm', name);
      }
      expect(await taskOrg('try', 'shop', '--check', '--offsite')).toContain('started from its');
      expect((await attempt('status')).stdout).toContain('Checks    shop: started from its backups');
      expect(await taskOrg('secret', 'ls', '-q')).toBe('');
    });
  },
);
