import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { expect, onTestFinished, test } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { ApiClient } from '#client/api-client.ts';
import { deliverMounts, prepareMounts } from '#features/data/project-volumes/client.ts';
import type { Mount } from '#features/data/project-volumes/document.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

async function startCluster() {
  const cluster = await TestCluster.start(1);
  onTestFinished(() => cluster.dispose());
  const ok = async (...args: string[]) => expect(await cluster.cli(1, args)).toMatchObject({ code: 0 });
  const logs = async () => (await cluster.cli(1, ['logs', 'shop-app'])).stdout;
  const prints = (text: string) => expect.poll(logs, { timeout: WAIT_MS }).toContain(text);
  return { cluster, ok, prints };
}

test('read-only project files come back from an export after the project directory is gone', async () => {
  const dir = mkdtempSync(join(tmpdir(), 'task-org-export-'));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  const directory = join(dir, 'project');
  mkdirSync(join(directory, 'site'), { recursive: true });
  writeFileSync(join(directory, 'site/page'), 'opening hours\n');

  const old = await startCluster();
  const client = new ApiClient({ host: apiSocket(old.cluster.dataDir(1)) });
  const mounts: Mount[] = [{ type: 'bind', source: join(directory, 'site'), target: '/site', readOnly: true }];
  const plan = await prepareMounts({ name: 'shop', directory }, [
    { name: 'app', taskName: 'shop-app', replicas: 1, mounts },
  ]);
  await deliverMounts(client, plan);
  const command = ['sh', '-c', 'cat site/page; exec sleep 100000'];
  await client.json('POST', '/v1/tasks', { name: 'shop-app', command, ...plan.fields.get('app') });
  await old.prints('opening hours');
  const key = ['--key-file', join(dir, 'key')];
  await old.ok('backup', 'export', '--all', '--to', join(dir, 'export'), ...key);
  await old.cluster.dispose();
  rmSync(directory, { recursive: true });

  const fresh = await startCluster();
  await fresh.ok('cluster', 'restore', '--from', join(dir, 'export'), ...key);
  await fresh.prints('opening hours');
});
