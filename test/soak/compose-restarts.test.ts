import { mkdirSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { composeFile, IDLE, serve, service } from '#test/differential/story.ts';
import { type Fleet, fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab, type HostLab } from '#test/fixtures/host-lab.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A stack without restart policies loses its machine. The tests build on each other.

const CLI = new URL('../../dist/task-org.js', import.meta.url).pathname;
const POLL = { timeout: 90_000, interval: 500 };
const HOSTS = [1, 2, 3];
const image = BUSYBOX_IMAGE;
const FILE = composeFile({
  db: service(`sleep 4; ${serve('rows')}`, {
    image,
    healthcheck: { test: 'wget -qO- http://127.0.0.1', interval: '1s', retries: 30 },
  }),
  app: service(`wget -qO- http://db || exit 1; ${IDLE}`, {
    image,
    ports: ['8080:80'],
    depends_on: { db: { condition: 'service_healthy' } },
  }),
  migration: service(IDLE, { image }),
  report: service(IDLE, { image, depends_on: { migration: { condition: 'service_completed_successfully' } } }),
});

describe.skipIf(lacks('lab'))('services without a restart policy', { timeout: 240_000 }, () => {
  let lab: HostLab;
  let fleet: Fleet;
  let client = 1;
  const taskOrg = (...args: string[]): Promise<string> =>
    lab.run(client, [process.execPath, CLI, ...args], {
      cwd: join(lab.homeInside, 'shop'),
      env: { TASKORG_DATA_DIR: join(lab.homeInside, 'task-org') },
      timeoutMs: 120_000,
    });
  const task = async (name: string): Promise<TaskView> => JSON.parse(await taskOrg('inspect', name))[0];
  const stateOf = async (name: string): Promise<string> => {
    const { state, node } = await task(`shop-${name}`);
    return `${state} on ${node}`;
  };

  beforeAll(async () => {
    const dir = join(tmpdir(), 'tonorst');
    lab = createHostLab({ hosts: HOSTS.length, dir, prefix: 'tonorst', subnet: '10.161.0.0/24', docker: true });
    fleet = fleetOnHosts(lab);
    await lab.up();
    await Promise.all(HOSTS.map((host) => lab.loadImage(host, busyboxImage())));
    for (const host of HOSTS) {
      mkdirSync(join(lab.paths(host).home, 'shop'), { recursive: true });
      writeFileSync(join(lab.paths(host).home, 'shop', 'compose.yaml'), FILE);
    }
    await fleet.form({ peers: HOSTS.length, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
  }, 180_000);

  afterAll(async () => {
    fleet?.close();
    await lab?.down();
  });

  it('fail over in their start order, except for a one-shot service that had started', async () => {
    await taskOrg('up', '--no-start');
    await taskOrg('start', 'shop-migration');
    await taskOrg('up', '--wait', 'app').catch(async (error: unknown) =>
      expect.fail(`${error}${await taskOrg('compose', 'logs')}`),
    );
    await expect.poll(() => stateOf('migration'), POLL).toMatch(/^running/);
    const { node } = await task('shop-migration');
    for (const name of ['db', 'app'])
      if ((await task(`shop-${name}`)).node !== node) await taskOrg('migrate', `shop-${name}`, '--to', `${node}`);
    for (const name of ['db', 'app']) await expect.poll(() => stateOf(name), POLL).toBe(`running on ${node}`);

    const victim = HOSTS.find((host) => `node${host}` === node) ?? expect.unreachable(`it runs on ${node}`);
    client = (victim % HOSTS.length) + 1;
    await lab.kill(victim);
    await expect.poll(() => stateOf('app'), POLL).toMatch(new RegExp(`^running on (?!${node})`));
    await expect.poll(() => taskOrg('logs', '--tail', '1', 'shop-app'), POLL).toContain('rows');
    await expect.poll(() => stateOf('migration'), POLL).toMatch(/^failed/);
    expect((await task('shop-migration')).error).toContain('was interrupted');
    expect((await task('shop-app')).slots).toMatchObject([{ state: 'running', restarts: 0 }]);
  });

  it('run again when they are started', async () => {
    await taskOrg('compose', '-p', 'shop', 'start', 'migration');
    await expect.poll(() => stateOf('migration'), POLL).toMatch(/^running/);
  });
});
