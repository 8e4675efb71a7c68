import { expect, onTestFinished, test } from 'vitest';
import { sleeper, TestCluster } from '#test/fixtures/cluster.ts';
import { RestoreUser } from '#test/fixtures/live-restore.ts';

// test/soak/offsite-restore.test.ts has the other cases.

test('a running task gets its data from a snapshot, and its last writes are kept as a branch', async () => {
  const cluster = await TestCluster.start(1);
  onTestFinished(() => cluster.dispose());
  const user = new RestoreUser(cluster, cluster.dir);
  await cluster.fleet.submit(sleeper('db', { volumes: ['data:/data'], backup: '1h' }));
  await cluster.untilRunning(1, 'db');
  await user.sh('db', 'echo old >data/row');
  await user.export();
  await user.sh('db', 'echo new >data/row');
  const output = await user.restore('db');
  expect(await user.sh('db', 'cat data/row')).toBe('old');
  const [, branch = ''] = /task-org restore db\.0 --backup (\w+)\n/.exec(output) ?? [];
  expect(await user.backups()).toContainEqual(expect.stringMatching(`^db.0 branch .*${branch}$`));
  const { stdout } = await cluster.cli(1, ['volume', 'export', '--backup', branch, 'db']);
  expect(stdout).toContain('new\n');
});
