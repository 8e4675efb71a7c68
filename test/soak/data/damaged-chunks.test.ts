import { spawnSync } from 'node:child_process';
import * as fs from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, expect, it } from 'vitest';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { chunkFilesOf } from '#test/fixtures/data-machines.ts';
import { bytesOf } from '#test/fixtures/random-trees.ts';
import { rot } from '#test/fixtures/rot.ts';

// Commands that read a backup whose chunks rotted, on real peers. Each step continues from the one before.

const CLI = new URL('../../../dist/task-org.js', import.meta.url).pathname;
const PHOTO = bytesOf(6_000_000, 1);
let cluster: TestCluster;
let agent: number;
const local = (name: string): string => join(cluster.dir, name);
const ok = async (...args: string[]): Promise<void> =>
  expect(await cluster.cli(1, args), args.join(' ')).toMatchObject({ code: 0 });

/** The largest chunk of the photo. */
function rotChunkOn(...nodes: number[]): void {
  for (const node of nodes) {
    const paths = chunkFilesOf({ dir: cluster.dataDir(node) }).map(({ path }) => path);
    rot(paths.sort((a, b) => fs.statSync(b).size - fs.statSync(a).size)[0] as string, 100);
  }
}

beforeAll(async () => {
  cluster = await TestCluster.start(2);
  fs.writeFileSync(local('photo'), PHOTO);
  const options = ['--runtime', 'process', '--name', 'album', '-v', 'data:/data', '--backup', '1h', '--wait'];
  await ok('run', ...options, '--', 'sleep', '100000');
  await ok('exec', 'album', 'cp', local('photo'), 'data/photo');
  await ok('backup', 'now', 'album');
  agent = cluster.agentPid(1);
}, 180_000);
afterAll(() => cluster?.dispose());

it('copies a file whose chunk is damaged on the peer that is asked', async () => {
  rotChunkOn(1);
  await ok('volume', 'cp', 'album:/data/photo', local('copy'));
  expect(fs.readFileSync(local('copy')).equals(PHOTO)).toBe(true);
});

it('outlives a client that leaves in the middle of a file', async () => {
  const script = '"$0" "$1" --data-dir "$2" volume export album | head -c 100000 | wc -c';
  const { stdout } = spawnSync('sh', ['-c', script, process.execPath, CLI, cluster.dataDir(1)], { encoding: 'utf8' });
  expect(stdout.trim()).toBe('100000');
  await ok('backup', 'ls', 'album');
  expect(cluster.agentPid(1)).toBe(agent);
});

it('leaves no part of an archive in a file when a chunk is damaged everywhere', async () => {
  const chunks = chunkFilesOf({ dir: cluster.dataDir(1) }).map(({ path }) => ({ path, bytes: fs.readFileSync(path) }));
  rotChunkOn(1, 2);
  const script = '"$0" "$1" --data-dir "$2" volume export album > "$3"';
  const args = ['-c', script, process.execPath, CLI, cluster.dataDir(1), local('album.tar')];
  const { status, stderr } = spawnSync('sh', args, { encoding: 'utf8' });
  for (const { path, bytes } of chunks) fs.writeFileSync(path, bytes);
  expect(status).toBeGreaterThan(0);
  expect(stderr).toMatch(/^Error: 1 chunks could be had from none/);
  expect(fs.statSync(local('album.tar')).size).toBe(0);
  // Returns the chunk to the second peer.
  expect(await cluster.cli(2, ['volume', 'cp', 'album:/data/photo', local('copy')])).toMatchObject({ code: 0 });
});

it('fails with the reason and keeps the earlier file when the chunk is damaged everywhere', async () => {
  rotChunkOn(1, 2);
  fs.mkdirSync(local('out'));
  fs.writeFileSync(local('out/photo'), 'earlier');
  const { code, stderr } = await cluster.cli(1, ['volume', 'cp', 'album:/data/photo', local('out')]);
  expect(code).toBeGreaterThan(0);
  expect(stderr).toContain('1 chunks could be had from none');
  expect(fs.readdirSync(local('out'))).toEqual(['photo']);
  expect(fs.readFileSync(local('out/photo'), 'utf8')).toBe('earlier');
  expect(cluster.agentPid(1)).toBe(agent);
});
