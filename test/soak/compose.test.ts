import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, afterEach, beforeAll, describe, expect, it } from 'vitest';
import { createHostLab } from '../../src/chaos/scenario/hosts/host-lab.ts';
import type { HostLab } from '../../src/chaos/scenario/hosts/types.ts';
import { OurCluster } from '../bench/ours.ts';
import { EXAMPLE_NEEDS, ExampleApp } from '../fixtures/example-app.ts';
import { loadExampleImages } from '../fixtures/example-images.ts';
import { lacks } from '../fixtures/prerequisites.ts';

// The shipped example, unchanged, on three hosts with default settings. Only host 1 starts with any image.

const TEST_MS = 300_000;
const HOSTS = [1, 2, 3];

let lab: HostLab;
let cluster: OurCluster;
let app: ExampleApp;
const uploads: string[] = [];
const compose = (...args: string[]): Promise<string> => app.taskOrg(1, 'compose', ...args);
const report = (text: string): boolean => process.stdout.write(`${text}\n`);

async function printDiagnostics(): Promise<void> {
  const alive = HOSTS.filter((host) => lab.isUp(host));
  for (const args of [
    ['ps', '-a', '--no-trunc'],
    ['compose', 'logs', '-n', '8'],
    ['image', 'ls'],
  ])
    report(await app.taskOrg(alive[0] ?? 1, ...args).catch(String));
  for (const host of alive)
    report((await lab.exec(host, ['sh', '-c', 'for c in $(docker ps -aq); do docker logs -n 4 $c 2>&1; done'])).stdout);
}

describe.skipIf(lacks(...EXAMPLE_NEEDS))('examples/uploads', { timeout: TEST_MS }, () => {
  beforeAll(async () => {
    lab = createHostLab({
      hosts: 3,
      dir: join(tmpdir(), 'tocmp'),
      prefix: 'tocmp',
      subnet: '10.128.0.0/24',
      docker: true,
    });
    cluster = new OurCluster(lab, HOSTS);
    app = new ExampleApp(lab);
    await lab.up();
    await loadExampleImages(lab, 1);
  }, TEST_MS);
  afterEach(({ task }) => (task.result?.state === 'fail' ? printDiagnostics() : undefined), TEST_MS);
  afterAll(async () => {
    cluster.close();
    await lab.down();
  }, TEST_MS);

  it.skipIf(lacks('program:docker-compose'))('runs under docker-compose', async () => {
    await app.dockerCompose(1, 'up', '--wait');
    await app.upload(1, 'from-docker');
    uploads.push('from-docker');
    expect(await app.dockerCompose(1, 'logs', 'db')).toContain('ready to accept connections');
    await app.dockerCompose(1, 'down');
    await lab.run(1, ['docker', 'rmi', '--no-prune', 'uploads-app', 'uploads-worker']);
  });

  it('runs under task-org with the same data, and answers on every machine', async () => {
    await cluster.form();
    await compose('up', '--wait', '--wait-timeout', '120', '--import-volumes');
    report(await compose('ps'));
    await app.upload(2, 'first');
    uploads.push('first');
    for (const host of HOSTS) for (const name of uploads) await app.hasUpload(host, name);
    expect.soft(await compose('up', '-d')).toMatch(/^(\S+ unchanged\n){6}$/);
    expect.soft(await compose('ls')).toContain('running(5)');
    expect.soft(await compose('logs', 'worker')).toContain('worker-1 | processed first');
    expect.soft(await compose('exec', 'worker', 'cat', '/uploads/first')).toBe('content of first');
  });

  it.each(HOSTS)('answers with its rows and uploads after host %i loses power', async (victim) => {
    const entry = (victim % 3) + 1;
    await app.upload(entry, `before-${victim}`);
    uploads.push(`before-${victim}`);
    await app.protect(entry);
    const lost = (await app.tasks(entry)).filter(({ node }) => node === `node${victim}`).map(({ name }) => name);
    cluster.fleet.setReachable([victim], false);
    const cutAt = await lab.kill(victim);
    await app.answers(entry);
    report(`host ${victim} (${lost.join(', ')}): answered after ${Date.now() - cutAt} ms`);
    for (const name of uploads) await app.hasUpload(entry, name);
    expect((await app.tasks(entry)).map(({ node }) => node)).not.toContain(`node${victim}`);
    await cluster.restore(victim);
    await app.answers(victim);
  });

  it('keeps its data through restart and down, and deletes it with down -v', async () => {
    await compose('restart', 'app');
    await app.upload(1, 'last');
    await compose('down');
    await compose('up', '--wait', '--wait-timeout', '120');
    await app.hasUpload(1, 'last');
    await compose('down');
    await compose('down', '-v');
    expect(await app.taskOrg(1, 'volume', 'ls', '-q')).toBe('');
  });
});
