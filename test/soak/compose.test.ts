import { describe, expect, it } from 'vitest';
import { EXAMPLE_NEEDS } from '#test/fixtures/example-app.ts';
import { HOSTS, report, useExampleCluster } from '#test/fixtures/example-cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// The shipped example, unchanged, on three hosts with default settings. Only host 1 starts with any image.

describe.skipIf(lacks(...EXAMPLE_NEEDS))('examples/uploads', { timeout: 300_000 }, () => {
  const { lab, cluster, app } = useExampleCluster('tocmp', '10.128.0.0/24');
  const uploads: string[] = [];
  const compose = (...args: string[]): Promise<string> => app.taskOrg(1, 'compose', ...args);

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
    await app.untilProtected(entry);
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
    expect(await app.taskOrg(1, 'volume', 'ls', '-aq')).toBe('');
  });
});
