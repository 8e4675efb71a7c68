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

// A test stack of an earlier moment has that moment's images, variables, secrets, project files and services, as well as its data.
// The tests build on each other.

const HOSTS = [1, 2];
const OUTSIDE = 3;
const SUBNET = '10.171.131.0/24';
const WAIT = { timeout: 60_000, interval: 200 };

describe.skipIf(lacks('lab', 'postgres', 'program:nft', REGISTRY_NEEDS))(
  'a test stack of an earlier moment',
  { timeout: 300_000 },
  () => {
    const engineArgs = ['--insecure-registry', SUBNET];
    const dir = join(tmpdir(), 'tothen');
    const lab = createHostLab({ hosts: OUTSIDE, dir, prefix: 'tothen', subnet: SUBNET, docker: true, engineArgs });
    const cluster = new OurCluster(lab, HOSTS, () => ['--set', 'images.registry=fallback']);
    let registry: Registry;
    let images: ReturnType<typeof shopVersions>;
    let address: string;
    const moments: string[] = [];

    const command = (args: string[]) => [
      ...[process.execPath, join(dirname(peerProgram()), 'task-org.js')],
      ...['--data-dir', `${lab.homeInside}/task-org`, ...args],
    ];
    const taskOrg = (...args: string[]) => lab.run(1, command(args), { timeoutMs: 240_000 });
    const attempt = (...args: string[]) => lab.exec(1, command(args), { timeoutMs: 240_000 });
    const compose = (...args: string[]) => taskOrg('compose', '-f', `${lab.homeInside}/shop/compose.yaml`, ...args);
    const get = (url: string, ...args: string[]) =>
      lab.run(OUTSIDE, ['busybox', 'wget', '-Yoff', '-qO-', ...args, url]);
    const inside = (stack: string, service: string, script: string) =>
      taskOrg('compose', '-p', stack, 'exec', '-T', service, '/bin/sh', '-c', script);

    async function deploy(word: string, services: object): Promise<void> {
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
      const secrets = { key: { file: './key.txt' } };
      const file = { ...project, secrets, services: { ...project.services, app, ...services } };
      writeFileSync(join(folder, 'compose.yaml'), JSON.stringify(file));
      await compose('up', '--wait', '--remove-orphans');
    }

    async function mark(row: string): Promise<void> {
      await vi.waitFor(() => get(`${lab.address(1)}:8080/cgi-bin/add/${row}`, '--post-data', 'x'), WAIT);
      await taskOrg('backup', 'now', '--stack', 'shop');
      moments.push(new Date().toISOString());
    }

    async function lookAt(...args: string[]) {
      const testStack = JSON.parse(await taskOrg('try', 'shop', '--format', 'json', ...args)) as TestStackView;
      const port = testStack.ports.find(({ service }) => service === 'app');
      const services = await taskOrg('compose', '-p', testStack.name, 'ps', '--services');
      const seen = {
        version: await lab.run(1, ['busybox', 'wget', '-Yoff', '-qO-', `${port?.address}:${port?.host}/version`]),
        files: await inside(
          testStack.name,
          'app',
          'echo "$WORD, $(busybox cat /run/secrets/key), $(busybox cat /motd)"',
        ),
        rows: await inside(
          testStack.name,
          'db',
          '/usr/lib/postgresql/*/bin/psql -XAt -h db -U postgres -c "select name from orders"',
        ),
        services: services.trim().split('\n').sort(),
        notes: testStack.notes,
      };
      await taskOrg('try', '--rm', testStack.name);
      return { ...seen, files: seen.files.trim(), rows: seen.rows.trim().split('\n') };
    }

    const FIRST = {
      ...{ version: 'v1', files: 'old, old key, old motd', rows: ['first'] },
      ...{ services: ['app', 'db', 'retired'], notes: [] },
    };
    const THIRD = {
      ...{ version: 'v2', files: 'new, new key, new motd', rows: ['first', 'second', 'third'] },
      ...{ services: ['added', 'app', 'db'], notes: [] },
    };

    beforeAll(async () => {
      [registry] = await Promise.all([Registry.start(), lab.up()]);
      images = shopVersions(registry);
      [{ address }] = await Promise.all([registry.serve(lab, OUTSIDE), cluster.form(), images.pushDatabase()]);
      await images.pushApp('good', 'v1');
      const idle = {
        image: `${address}/db:latest`,
        init: true,
        command: ['busybox', 'sleep', '9999'],
        healthcheck: { test: 'true', interval: '1s' },
      };
      await deploy('old', { retired: idle });
      await mark('first');
      await deploy('new', { added: idle });
      await mark('second');
      await images.pushApp('good', 'v2');
      await compose('update', '--monitor', '1s', 'app');
      await mark('third');
    }, 400_000);
    afterEach(async ({ task }) => {
      if (task.result?.state !== 'fail') return;
      for (const args of ['ps -a --no-trunc', 'try', 'events']) report(await taskOrg(...args.split(' ')).catch(String));
    });
    afterAll(async () => {
      cluster.close();
      await lab.down();
      await registry?.stop();
    });

    it('has the present definition without a time', async () => expect(await lookAt()).toEqual(THIRD));

    it('has the image from before an update', async () =>
      expect(await lookAt('--at', moments[1] ?? '')).toEqual({ ...THIRD, version: 'v1', rows: ['first', 'second'] }));

    it('has the files and the services from before an edit', async () =>
      expect(await lookAt('--at', moments[0] ?? '')).toEqual(FIRST));

    it('cannot be changed, joined or tried', async () => {
      const { name } = JSON.parse(await taskOrg('try', 'shop', '-d', '--format', 'json')) as TestStackView;
      for (const args of [
        ['compose', '-p', name, 'update'],
        ['backup', 'now', `${name}-db`],
        ['scale', `${name}-app=2`],
        ['run', '-d', '--name', 'intruder', '--network', `${name}_default`, `${address}/db:latest`],
        ['compose', '-f', `${lab.homeInside}/shop/compose.yaml`, '-p', name, 'up', '-d', '-y'],
      ])
        expect(await attempt(...args), args.join(' ')).toMatchObject({
          code: 1,
          stderr: expect.stringContaining('isolated test stack'),
        });
      expect((await attempt('try', 'shop-db')).stderr).toContain('task-org try shop');
      expect((await attempt('try', name)).stderr).toContain('is itself a test stack');
      await taskOrg('compose', '-p', name, 'down');
      expect(await taskOrg('try', '--format', 'json')).toBe('');
    });

    it('names the oldest point if the time is earlier', async () =>
      expect(await attempt('try', 'shop', '--at', '3d')).toMatchObject({
        code: 1,
        stderr: expect.stringMatching(/has no point from .* or earlier; the oldest is from/),
      }));

    it('works for a stack that is down, and leaves no secret behind', async () => {
      await compose('down');
      // Two test stacks need the same removed secret, and the one that stored it first ends first.
      const { name } = JSON.parse(await taskOrg('try', 'shop', '-d', '--format', 'json')) as TestStackView;
      await taskOrg('try', 'shop', '-d');
      await taskOrg('try', '--rm', name);
      await taskOrg('try', '--rm', 'shop');
      expect(await lookAt('--at', moments[0] ?? '')).toEqual(FIRST);
      expect(await lookAt()).toEqual(THIRD);
      expect(await taskOrg('try', 'shop', '--check')).toMatch(/^stack shop started from its backups of /);
      expect(await taskOrg('secret', 'ls', '-q')).toBe('');
    });
  },
);
