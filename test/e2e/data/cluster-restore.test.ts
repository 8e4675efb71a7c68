import { mkdirSync, mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { startChatMock } from '#test/features/monitoring/alerts/chat-mock.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

// Alerts and off-site runs after `cluster restore`. test/soak/cluster-restore.test.ts has the tasks and their data.

const home = mkdtempSync(join(tmpdir(), 'task-org-restore-'));
const target = join(home, 'target');
const spare = join(home, 'spare');
const key = `--key-file ${join(home, 'key')}`;
const restore = `cluster restore --from ${target} ${key}`;
const original = new TestCluster();
const restored = new TestCluster();
let mock: Awaited<ReturnType<typeof startChatMock>>;

async function ok(cluster: TestCluster, line: string): Promise<string> {
  const { code, stdout, stderr } = await cluster.cli(1, line.split(' '));
  expect(code, `${line}\n${stdout}${stderr}`).toBe(0);
  return stdout + stderr;
}
const objects = (): string[] => readdirSync(target, { recursive: true, encoding: 'utf8' }).sort();

beforeAll(async () => {
  mock = await startChatMock();
  for (const dir of [target, spare]) mkdirSync(dir);
  for (const cluster of [original, restored]) {
    cluster.extras.set(1, { args: ['--set', `allow=${target},${spare}`] });
    await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  }
  await ok(original, `webhook add --format ping alive ${mock.origin}/ping`);
  await ok(original, `webhook add --format slack --event machine.lost chat ${mock.origin}/slack`);
  await ok(original, `offsite add spare ${spare} --key-file ${join(home, 'spare-key')}`);
  await ok(original, `offsite add nas ${target} ${key}`);
  await ok(original, 'offsite now nas');
}, 2 * WAIT_MS);
afterAll(async () => {
  await Promise.all([original.dispose(), restored.dispose()]);
  mock.close();
  rmSync(home, { recursive: true });
});

test('beside the original, and in later restores, nothing is sent and no target is offered', async () => {
  expect(await ok(restored, restore)).toContain('left out: the webhook chat');
  await original.kill(1);
  expect(await ok(restored, restore)).toContain('left out: the off-site target nas');
  expect(await ok(restored, 'webhook ls -q')).toBe('');
  expect(await ok(restored, 'status')).not.toContain('--adopt');
});

test('in place of the original, the webhooks are back, and status fails until each target is adopted or removed', async () => {
  const before = objects();
  expect(await ok(restored, `${restore} --take-over`)).toContain(`offsite add nas ${target} --adopt`);
  expect(await ok(restored, 'webhook ls')).toMatch(/alive .* ping.*\nchat .* machine\.lost +slack/);
  mock.requests.length = 0;
  await ok(restored, 'webhook test alive');
  expect(mock.requests.map(({ url }) => url)).toContain('/ping');

  await ok(restored, 'offsite rm spare');
  const { code, stdout } = await restored.cli(1, ['status', '--format', 'json']);
  expect(code).toBe(1);
  expect(JSON.parse(stdout).problems).toMatchObject([{ kind: 'offsite', problem: expect.stringContaining('nas') }]);
  expect(objects()).toEqual(before);

  await ok(restored, `offsite add renamed ${target} --adopt ${key}`);
  expect(await ok(restored, 'status')).not.toContain('--adopt');
});
