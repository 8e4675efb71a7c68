import { afterAll, describe, expect, it } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { BackupView } from '#services/api/schemas-data.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { Counter } from '#test/fixtures/replicated-counter.ts';
import { StoredStack } from '#test/fixtures/stored-files.ts';

describe.skipIf(lacks('volumes'))('history on one machine', { timeout: 300_000 }, () => {
  const cluster = new TestCluster();
  afterAll(() => cluster.dispose());

  it('is at risk while that machine is off, and its removal says so first', async () => {
    await cluster.fleet.form({ peers: 3, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    const lib = new Counter(cluster, 'lib');
    await lib.run({ backup: { every: '1h' } });
    await lib.inSync();
    await lib.cli('backup', 'now', 'lib');
    const changed = await cluster.cli(1, ['backup', 'policy', 'lib', '--history', 'one-machine', '--yes']);
    expect(changed).toMatchObject({ code: 0, stderr: expect.stringContaining('all machines but one delete') });
    const name = await until('one machine has the backups', 3 * WAIT_MS, async () => {
      const { items } = await cluster.call<{ items: BackupView[] }>(1, 'GET', '/v1/backups');
      const all = [...new Set(items.flatMap(({ holders }) => holders))];
      return all.length === 1 && all[0];
    });
    const holder = Number(name.slice('node'.length));
    const via = (holder % 3) + 1;
    const only = new RegExp(`only ${name} has \\d+ backups? .* of lib.0`);
    expect((await cluster.cli(holder, ['node', 'leave', '--force'])).stderr).toMatch(only);

    await cluster.kill(holder);
    const status = await until('it is dead', WAIT_MS, async () => {
      const { stdout } = await cluster.cli(via, ['status']);
      return stdout.includes('1 dead') && stdout.includes('is master') && stdout;
    });
    expect(status).toMatch(/at risk in 1 of 1[\s\S]*removing it would lose[\s\S]*history is out of reach/);
    expect(status).not.toContain('node rm');
    const declined = await new StoredStack(cluster, 'none', via).run('.', `node rm ${name}`, {}, 'n');
    expect(declined).toMatchObject({ code: 1, stdout: expect.stringMatching(only) });
    expect(await cluster.cli(via, ['node', 'rm', name])).toMatchObject({ code: 1 });
    expect(await cluster.cli(via, ['node', 'rm', '--yes', name])).toMatchObject({
      code: 0,
      stderr: expect.stringMatching(only),
    });
  });
});
