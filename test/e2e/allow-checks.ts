import { expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { TaskOrgClient } from '#entry/index.ts';
import { stackFromText } from '#features/applications/compose/document.ts';
import { allowNeeds, allowStack, readAllowLists } from '#features/applications/host-access/client.ts';
import { ApiClient } from '#client/api-client.ts';
import { cli, type TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

// Part of network-api.test.ts, where node3 has opted out.

interface Setup {
  readonly cluster: TestCluster;
  readonly tokens: Readonly<Record<string, string>>;
  readonly remote: (token?: string, node?: number) => TaskOrgClient;
}

export function allowTests({ cluster, tokens, remote }: Setup): void {
  const socket = (node: number) => new ApiClient({ host: `unix:${cluster.dataDir(node)}/api.sock` });
  const services = { web: { image: 'app', pid: 'host', volumes: ['/no such:/a:ro'] } };
  const tasksOf = (name: string) => stackFromText({ name, compose: JSON.stringify({ services }) }).tasks;
  const tasks = tasksOf('grants');
  const entries = ['host-pid', '/no such:ro'];
  const plan = (name = 'grants') =>
    socket(1).json<{ blocked?: string }>('PUT', `/v1/stacks/${name}`, {
      tasks: tasksOf(name).map(({ document }) => document),
      dryRun: true,
    });

  it('names the command in a refusal, and grants on all machines that have not opted out', async () => {
    for (const node of [1, 3])
      await until('node3 has opted out', WAIT_MS, async () => {
        const lists = await readAllowLists(socket(node));
        return lists.every(({ hasReported }) => hasReported) && lists[2]?.optedOut === true;
      });
    expect((await plan()).blocked).toMatch(/ task-org allow --all --stack grants host-pid '\/no such:ro'$/);
    expect(await allowStack(socket(1), 'grants', entries, 'everywhere')).toContainEqual(
      expect.stringContaining('node3 has opted out'),
    );
    expect((await plan()).blocked).toBeUndefined();
    expect((await plan('other')).blocked).toContain('no machine allows');
    const machines = [{ name: 'node3', optedOut: true, missing: entries }];
    expect(await allowNeeds(socket(1), tasks)).toEqual({ entries, missing: [], machines });
  });

  it('changes a machine that has opted out only through its own socket', async () => {
    const body = { entries, node: 'node3' };
    for (const client of [socket(1), remote(tokens.admin, 3)])
      await expect(client.json('POST', '/v1/allow', body)).rejects.toThrow('has opted out');
    expect((await cli(['--data-dir', cluster.dataDir(3), 'allow', ...entries])).code).toBe(0);
    await until(
      'no machine lacks them',
      WAIT_MS,
      async () => (await allowNeeds(socket(3), tasks)).machines.length === 0,
    );
    await expect(remote(tokens.admin, 3).json('POST', '/v1/allow/remove', body)).rejects.toThrow('has opted out');
    await socket(3).json('POST', '/v1/allow/remove', { entries });
    await expect(socket(1).json('POST', '/v1/allow/remove', { entries })).rejects.toThrow('was not granted for node1');
    await socket(1).json('POST', '/v1/allow/remove', { entries, all: true, stack: 'grants' });
    expect((await plan()).blocked).toContain('no machine allows');
  });
}
