import * as fs from 'node:fs/promises';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { argumentsOf, listProcesses } from '#adapters/process/proc-fs.ts';
import { until } from '#chaos/scenario/until.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// A process task on node2, and a directory of its volume as a synchronized folder of node1. test/soak/hosts has containers and Compose.

let cluster: TestCluster;
let host: string;
let volume: string;

async function inTask(script: string): Promise<string> {
  const { code, stdout, stderr } = await cluster.cli(1, ['exec', 'site-app', 'sh', '-c', script]);
  expect({ code, stderr }).toEqual({ code: 0, stderr: '' });
  return stdout;
}
const flush = () => cluster.call(1, 'POST', '/v1/live-folders/flush', { stack: 'site', fill: true });
const untilFile = (path: string, text: string) =>
  until(`${path} has ${text}`, WAIT_MS, async () => (await fs.readFile(path, 'utf8').catch(() => '')) === text);

describe.skipIf(lacks('live-folders'))('a synchronized folder', () => {
  beforeAll(async () => {
    cluster = await TestCluster.start(2, 0, PATIENT);
    host = join(cluster.dir, 'site', 'www');
    const task = { stack: 'site', volumes: ['data:/data'], backup: '1h', constraints: ['node.name==node2'] };
    await cluster.fleet.submit(sleeper('site-app', task) as never);
    await cluster.untilRunning(1, 'site-app');
    volume = (await inTask('mkdir data/www; cd data/www; pwd -P')).trim();
    await fs.mkdir(host, { recursive: true });
    const bind = { stack: 'site', volume: 'data', subPath: 'www', mode: 'synced', copiedAt: Date.now() };
    await cluster.call(1, 'POST', '/v1/live-folders', {
      directory: host,
      task: 'site-app',
      path: '/data/www',
      ...bind,
    });
    await flush();
  });
  afterAll(() => cluster?.dispose());

  test('carries changes both ways, and exec waits for them', async () => {
    await fs.writeFile(join(host, 'mine'), 'a');
    await untilFile(join(volume, 'mine'), 'a');
    await fs.writeFile(join(volume, 'theirs'), 'b');
    await untilFile(join(host, 'theirs'), 'b');
    await fs.writeFile(join(host, 'mine'), 'c');
    expect(await inTask('cp data/www/mine data/www/dump; cat data/www/mine')).toBe('c');
    expect(await fs.readFile(join(host, 'dump'), 'utf8')).toBe('c');
  });

  test('delivers more files and bytes than fit into one message', async () => {
    const large = Buffer.alloc(10_000_000, 'large');
    await fs.writeFile(join(host, 'large'), large);
    await flush();
    for (let i = 0; i < 1100; i++) await fs.writeFile(join(host, `part${i}`), String(i));
    await flush();
    expect(await fs.readdir(volume)).toEqual(await fs.readdir(host));
    expect((await fs.readFile(join(volume, 'large'))).equals(large)).toBe(true);
  });

  test('goes on after the sync processes of both machines have died', async () => {
    const own = listProcesses().filter(({ pid }) =>
      argumentsOf(pid).some((word) => word.startsWith(cluster.dir) && word.endsWith('/synced-folders')),
    );
    expect(own).toHaveLength(2);
    for (const { pid } of own) process.kill(pid, 'SIGKILL');
    await fs.writeFile(join(host, 'mine'), 'd');
    await fs.writeFile(join(volume, 'theirs'), 'e');
    await untilFile(join(volume, 'mine'), 'd');
    await untilFile(join(host, 'theirs'), 'e');
  });

  test('names a conflict in the status', async () => {
    await using _open = await fs.open(join(host, 'mine'), 'a');
    await fs.writeFile(join(host, 'mine'), 'owner');
    await fs.writeFile(join(volume, 'mine'), 'application');
    await expect(flush()).rejects.toThrow('changed on both sides');
    await expect
      .poll(async () => (await cluster.cli(1, ['status'])).stdout, { timeout: WAIT_MS })
      .toContain('mine.task-org-conflict-');
  });
});
