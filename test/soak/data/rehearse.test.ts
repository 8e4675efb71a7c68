import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

test('a restore beside the original cluster leaves out its schedules and processes until it takes over', async () => {
  const [original, spare] = await Promise.all([TestCluster.start(1), TestCluster.start(1)]);
  for (const cluster of [original, spare]) onTestFinished(() => cluster.dispose());
  async function ok(cluster: TestCluster, ...args: string[]): Promise<string> {
    const { code, stdout, stderr } = await cluster.cli(1, args);
    expect(code, stderr).toBe(0);
    return stdout + stderr;
  }
  await original.call(1, 'POST', '/v1/tasks', { name: 'app', command: ['sleep', '1000'] });
  await ok(original, 'job', 'submit', '--name', 'invoices', '--schedule', '0 0 1 1 *', '--', 'true');
  const files = [join(spare.dir, 'export'), '--key-file', join(spare.dir, 'key')];
  await ok(original, 'backup', 'export', '--all', '--to', ...files);
  const restore = (...flags: string[]) => ok(spare, 'cluster', 'restore', '--from', ...files, ...flags);
  const hasSchedule = async () => JSON.stringify(await spare.call(1, 'GET', '/v1/export')).includes('job-schedule/');

  const output = await restore();
  expect(output).toContain(`machine node1 answers at 127.0.0.1:${await original.port(1)}`);
  expect(output).toContain('left out: schedule invoices');
  expect(output).toContain('left out: the start of app');
  await ok(spare, 'start', 'app');
  await expect.poll(() => ok(spare, 'why', 'app'), { timeout: WAIT_MS }).toContain('a process cannot be isolated');

  await original.kill(1);
  await spare.stop(1);
  await spare.restart(1);
  expect(await spare.cli(1, ['cluster', 'restore', '--from', ...files])).toMatchObject({
    code: 1,
    stderr: expect.stringMatching(/left out: schedule invoices.*app does not run yet/s),
  });
  expect(await hasSchedule()).toBe(false);
  expect(await restore('--take-over')).not.toContain('warning');
  expect(await hasSchedule()).toBe(true);
  await spare.untilRunning(1, 'app');
});
