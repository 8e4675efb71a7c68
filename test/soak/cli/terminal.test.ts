import { execFile } from 'node:child_process';
import { statSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { promisify } from 'node:util';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { quoteWord } from '#model/shell-words.ts';
import { VERSION } from '#model/version.ts';
import { cli, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start(1);
  const script = 'echo early; until [ -e "$0" ]; do sleep 0.1; done; echo late é; exec sleep 600';
  const flags = ['--name', 'database', '-v', 'data:/data', '--backup', 'off', '-p', '8080', '--stop-timeout', '90s'];
  await ok(
    'run',
    '--runtime',
    'process',
    ...flags,
    '--wait',
    '--wait-timeout',
    '1m',
    '--',
    'sh',
    '-c',
    script,
    join(cluster.dir, 'go'),
  );
});
afterAll(() => cluster.dispose());

async function ok(...args: string[]): Promise<string> {
  const result = await cluster.cli(1, args);
  expect(result, result.stderr).toMatchObject({ code: 0 });
  return result.stdout;
}

/** The lines on a terminal of 80 columns. */
async function screen(...args: string[]): Promise<string[]> {
  const words = [
    process.execPath,
    join(dirname(peerProgram()), 'task-org.js'),
    '--data-dir',
    cluster.dataDir(1),
    ...args,
  ];
  const line = `stty cols 80; ${words.map(quoteWord).join(' ')} </dev/null`;
  // `status` finds the unprotected database.
  const exitCode = args[0] === 'status' ? 1 : 0;
  return (await promisify(execFile)('script', ['-qec', `${line}; test $? = ${exitCode}`, '/dev/null'])).stdout
    .trimEnd()
    .split('\r\n');
}

it.skipIf(lacks('program:script'))('listings fit a terminal, and a pipe or --wide gets every column', async () => {
  for (const command of ['ps', 'node ls', 'volume ls', 'config show', 'what-if node1', 'status'])
    expect(
      (await screen(...command.split(' '))).filter((line) => line.length > 80),
      command,
    ).toEqual([]);
  const [header, row, hint] = await screen('ps');
  expect(header).toMatch(/NAME .*NODE +STATE .*DATA +PORTS/);
  expect(row).toMatch(/database .*node1 +running .*UNPROTECTED +\d+->8080\/tcp/);
  expect(hint).toContain('--wide');
  const all = /^ID +NAME +IMAGE OR COMMAND +NODE +STATE +STARTED +GENERATION +UNPROTECTED +PORTS +ERROR$/m;
  expect((await screen('ps', '--wide'))[0]).toMatch(all);
  expect(await ok('ps')).toMatch(all);
  expect((await screen('why', 'database'))[0]).toBe('database is running on node1.');
});

it('status names the data at risk, and version works without a peer', async () => {
  expect(await cluster.cli(1, ['status'])).toMatchObject({
    code: 1,
    stdout: expect.stringContaining('data of database: no backup of /data\n  next: task-org backup policy database'),
  });
  expect(JSON.parse(await ok('version', '--format', 'json'))).toMatchObject({ peer: { version: VERSION } });
  const alone = await cli(['--data-dir', join(cluster.dir, 'none'), 'version', '--format', 'json']);
  expect([alone.code, JSON.parse(alone.stdout)]).toEqual([0, { client: { version: VERSION }, peer: null }]);
});

it('logs takes --since and --until, also with --tail and --follow', async () => {
  await until('the first line', WAIT_MS, async () => (await ok('logs', 'database')) === 'early\n');
  const between = new Date().toISOString();
  // A line's time is its file's, and the clock of file times is up to a kernel tick behind.
  await until('file times have passed it', WAIT_MS, async () => {
    writeFileSync(join(cluster.dir, 'clock'), 'now');
    return statSync(join(cluster.dir, 'clock')).mtimeMs > Date.parse(between) + 1;
  });
  writeFileSync(join(cluster.dir, 'go'), '');
  await until(
    'the second line',
    WAIT_MS,
    async () => (await ok('logs', '--since', between, 'database')) === 'late é\n',
  );
  expect(await ok('logs', '-f', '--until', between, 'database')).toBe('early\n');
  expect(await ok('logs', '--since', '1h', '--tail', '1', '-t', 'database')).toMatch(/^\S+Z late é\n$/);
  expect(await ok('logs', '-f', '--until', '-1s', 'database')).toBe('early\nlate é\n');
});

it('up and down are those of compose, with -f and -p', async () => {
  const file = join(cluster.dir, 'shop.yaml');
  writeFileSync(file, 'services:\n  web:\n    image: nginx\n');
  const plan = await ok('up', '-f', file, '-p', 'demo', '--dry-run');
  expect(plan).toContain('demo-web');
  expect(plan).toBe(await ok('compose', '-f', file, '-p', 'demo', 'up', '--dry-run'));
  expect(await cluster.cli(1, ['down', '-p', 'demo'])).toEqual(await cluster.cli(1, ['compose', '-p', 'demo', 'down']));
});

it('backup policy quotes its hooks, and a restore says how it read --at', async () => {
  expect(await ok('backup', 'policy', 'database', '--before', "sh -c 'echo a b'")).toContain(
    "before: sh -c 'echo a b'",
  );
  for (const restore of [
    ['restore', 'database'],
    ['cluster', 'restore', '--from', cluster.dir],
  ])
    expect((await cluster.cli(1, [...restore, '--at', '2020-05-31T10:00+02:00'])).stderr).toContain(
      'means 2020-05-31 08:00:00.000 UTC',
    );
});
