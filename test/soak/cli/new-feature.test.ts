import { execFile } from 'node:child_process';
import { appendFileSync, cpSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect, onTestFinished, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

const root = join(import.meta.dirname, '../../..');
const run = promisify(execFile);

/** Builds a copy of the product with one more feature folder and an entry in each of the three lists. */
async function buildWithReminders(dir: string): Promise<string> {
  for (const name of ['src', 'config', 'package.json', 'package-lock.json', 'tsconfig.json'])
    cpSync(join(root, name), join(dir, name), { recursive: true });
  for (const name of ['node_modules', 'test']) symlinkSync(join(root, name), join(dir, name));
  cpSync(join(root, 'test/fixtures/reminders'), join(dir, 'src/features/monitoring/reminders'), { recursive: true });
  const register = (file: string, list: RegExp, entry: string, from?: string) => {
    const path = join(dir, 'src', file);
    writeFileSync(path, readFileSync(path, 'utf8').replace(list, `$&${entry},`));
    if (from) appendFileSync(path, `import { ${entry} } from '${from}';`);
  };
  register('features/cores.ts', /FeatureCore\[\] = \[/, 'reminderCore', './monitoring/reminders/core.ts');
  register('features/services.ts', /FeatureService\[\] = \[/, 'reminderService', './monitoring/reminders/service.ts');
  register(
    'cli/verbs.ts',
    /Tools: \[/,
    "['remind', '', async () => (await import('#features/monitoring/reminders/cli.ts')).remindCommand]",
  );
  await run(process.execPath, ['config/tooling/build.mjs'], { cwd: dir });
  return join(dir, 'dist');
}

test('one folder adds a record, a command, a controller, a route and a verb', { timeout: 120_000 }, async () => {
  const [cluster, restored] = [new TestCluster(), new TestCluster()];
  onTestFinished(async () => {
    await restored.dispose();
    await cluster.dispose();
  });
  const programs = await buildWithReminders(join(cluster.dir, 'build'));
  const form = (of: TestCluster, peers: number) => {
    for (const node of [1, 2]) of.extras.set(node, { programs });
    return of.fleet.form({ peers, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
  };
  const remind = (name: string) =>
    run(process.execPath, [join(programs, 'task-org.js'), '--data-dir', cluster.dataDir(2), 'remind', name, '200']);
  const list = (of: TestCluster, node: number) => of.call<{ due: boolean }[]>(node, 'GET', '/v1/reminders');

  await form(cluster, 2);
  await remind('tea');
  await expect(remind('x'.repeat(17))).rejects.toThrow('/name');
  await until('the controller marks it due', WAIT_MS, async () => (await list(cluster, 2))[0]?.due === true);

  await cluster.stop(2);
  await cluster.restart(2);
  expect(await list(cluster, 2)).toMatchObject([{ name: 'tea', due: true }]);

  const target = [join(cluster.dir, 'export'), '--key-file', join(cluster.dir, 'key')];
  await cluster.fleet.submit(sleeper('task'));
  expect(await cluster.cli(1, ['backup', 'export', '--all', '--to', ...target])).toMatchObject({ code: 0 });
  await form(restored, 1);
  expect(await restored.cli(1, ['cluster', 'restore', '--from', ...target])).toMatchObject({ code: 0 });
  expect(await list(restored, 1)).toMatchObject([{ name: 'tea', due: true }]);
});
