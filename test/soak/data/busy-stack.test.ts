import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import type { StackHistory } from '#features/data/backup/schemas.ts';
import { Album } from '#test/fixtures/album.ts';
import { TestCluster } from '#test/fixtures/cluster.ts';

const EVERY_MS = 700;
const album = new Album();
const hooks = join(album.dir, 'hooks');
let cluster: TestCluster;

const history = () => cluster.call<StackHistory>(1, 'GET', '/v1/stacks/album/backups');

async function cli(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cluster.cli(1, args);
  expect(code, stdout + stderr).toBe(0);
  return stdout + stderr;
}

async function restore(...args: string[]) {
  const since = Date.now();
  const plan = await cli('restore', 'album', ...args, '--yes');
  return { plan, ...(await album.foundSince(since)) };
}

function planOfUndo(output: string): Promise<string> {
  const flags = /To undo.*task-org restore --stack album (.*)/.exec(output)?.[1] ?? '';
  return cli('restore', 'album', ...flags.split(' '), '--dry-run');
}

beforeAll(async () => {
  cluster = await TestCluster.start(2);
  const before = [process.execPath, '-e', `fs.appendFileSync('${hooks}', Date.now() + '\\n')`];
  const stack = album.stack((role) => ({
    constraints: [`node.name==node${role === 'app' ? 1 : 2}`],
    backup: { every: `${EVERY_MS}ms`, keep: 50, ...(role === 'db' && { before }) },
  }));
  await cluster.call(1, 'PUT', '/v1/stacks/album', stack);
  album.startClient(2);
});
afterAll(async () => {
  await cluster?.dispose();
  await album.end();
});

test('a busy stack on two machines goes back to a routine instant, in which every row has its file', async () => {
  const { instants = [], items } = await until('a backup follows an instant with rows', 50_000, async () => {
    const found = await history();
    const last = found.instants?.findLast(({ at }) => at > (album.acknowledged[0] ?? Infinity) + 500);
    return last && found.items.every(({ kept }) => kept.some(({ at }) => at > last.at)) && found;
  });
  const instant = instants.at(-1)?.at ?? 0;
  const at = new Date(Math.max(...items.map(({ kept }) => kept[0]?.at ?? 0)) + 1).toISOString();

  const runs = readFileSync(hooks, 'utf8').trim().split('\n').map(Number);
  expect(runs.length - 2).toBeLessThanOrEqual(((runs.at(-1) ?? 0) - (runs[0] ?? 0)) / EVERY_MS);

  const mixed = await cli('restore', 'album', '--at', at, '--mix-times', '--dry-run');
  expect(mixed).toContain('from different moments');
  const nearest = /nearest point of one instant is \w+, from (.*)/.exec(mixed)?.[1] ?? '';
  expect(await cli('restore', 'album', '--at', nearest, '--dry-run')).toContain(`at one instant, ${nearest}`);

  const { plan, rows, withoutFile } = await restore('--at', at);
  expect(plan).toContain('at one instant');
  expect(withoutFile).toEqual([]);
  expect(album.acknowledged.filter((one) => one < instant - 5_000 && !rows.includes(one))).toEqual([]);
  expect(rows.length).toBeGreaterThan(0);

  const now = await cli('restore', 'album', '--at', 'now', '--dry-run');
  const chosenAt = Date.parse(/at one instant, (.*) \(/.exec(now)?.[1] ?? '');
  expect(now).not.toContain('from branch');
  expect(chosenAt).toBeGreaterThan(Date.parse(at));

  expect(await planOfUndo(plan)).toContain('at one instant');
});

test('an export of the busy stack shows one instant', async () => {
  const source = ['--key-file', join(album.dir, 'key')];
  await cli('backup', 'export', '--all', '--to', join(album.dir, 'export'), ...source);
  const { plan, rows, withoutFile } = await restore('--from', join(album.dir, 'export'), ...source, '--at', 'now');
  expect(plan).not.toContain('different moments');
  expect(await planOfUndo(plan)).toContain('at one instant');
  expect(withoutFile).toEqual([]);
  expect(rows.length).toBeGreaterThan(0);
});
