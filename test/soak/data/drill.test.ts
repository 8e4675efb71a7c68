import { existsSync, readdirSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { peerDataDir } from '#chaos/scenario/host-peer.ts';
import { fleetOnHosts } from '#test/fixtures/fleet.ts';
import { createHostLab } from '#test/fixtures/host-lab.ts';
import { BUSYBOX_IMAGE, busyboxImage } from '#chaos/scenario/hosts/image.ts';
import { until } from '#chaos/scenario/until.ts';
import type { DrillView, LossView, VolumeDetail, WhatIfView } from '#services/api/schemas-data.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { cli, type Ended, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// What is said of the death of a machine, what a drill proves, and what then happens: all three agree.

interface Bed {
  /** `task-org ...` on that machine. */
  cli(node: number, args: readonly string[]): Promise<Ended>;
  kill(node: number): Promise<unknown>;
}

function wordsAt(node: number, { cli }: Pick<Bed, 'cli'>) {
  const ok = async (...args: string[]): Promise<string> => {
    const ran = await cli(node, args);
    expect(ran, args.join(' ')).toMatchObject({ code: 0 });
    return ran.stdout;
  };
  const json = async <T>(...args: string[]): Promise<T> => JSON.parse(await ok(...args, '--format', 'json')) as T;
  const task = async (name: string): Promise<TaskView> => {
    const [found] = JSON.parse(await ok('inspect', name)) as TaskView[];
    return found as TaskView;
  };
  return { ok, json, task };
}

const numberOf = (node: string): number => Number(node.slice('node'.length));
const write = (text: string): string[] => ['exec', 'notes', 'sh', '-c', `echo ${text} > data/list`];
const read = ['exec', 'notes', 'cat', 'data/list'];

/** `what`: the words after the options of `run`. One other machine holds the data: there it has to go on. */
async function agree(bed: Bed, what: readonly string[]): Promise<void> {
  const health = ['--health-cmd', 'grep -q . data/list', '--health-interval', '200ms', '--health-retries', '1000'];
  await wordsAt(1, bed).ok(
    'run',
    '--name',
    'notes',
    '-v',
    'data:/data',
    '--backup',
    '1h',
    ...health,
    '--wait',
    ...what,
  );
  const { node } = await wordsAt(1, bed).task('notes');
  const { ok, json, task } = wordsAt(node === 'node1' ? 2 : 1, bed);
  await ok('backup', 'policy', 'notes', '--yes', '--copies', '1');
  await ok(...write('saved'));
  const from = Date.now();
  await ok('backup', 'now', 'notes');
  const to = Date.now();
  await ok(...write('late'));

  const { handle, generation } = (await task('notes')).slots[0] ?? {};
  const drill = await json<DrillView>('try', 'notes', '--check');
  expect(drill).toMatchObject({ set: 'notes.0', ok: true, error: '' });
  // Nothing of it came near the task.
  expect((await task('notes')).slots).toMatchObject([{ node, handle, generation, state: 'running', restarts: 0 }]);
  expect(await ok(...read)).toBe('late\n');
  const [volume] = JSON.parse(await ok('volume', 'inspect', 'notes')) as [VolumeDetail];
  expect({ ...volume.drill, outcome: 'passed', reason: '' }).toEqual(drill);

  const foretold = (await json<WhatIfView>('what-if', node)).items.find((l) => l.task === 'notes') as LossView;
  expect(foretold).toMatchObject({ runsOn: drill.node, data: 'held' });
  expect(foretold.recoveryPointAt).toBeGreaterThanOrEqual(from);
  expect(foretold.recoveryPointAt).toBeLessThanOrEqual(to);

  await bed.kill(numberOf(node));
  const back = await until('notes is back and healthy', 2 * WAIT_MS, async () => {
    const now = await task('notes');
    return now.node !== node && now.slots[0]?.health === 'healthy' && now;
  });
  expect(back.node).toBe(drill.node);
  expect(await ok(...read)).toBe('saved\n');
  expect(foretold.expectedMs).toBeGreaterThan(0);
}

describe('a drill', { timeout: 240_000 }, () => {
  let cluster: TestCluster;
  beforeAll(async () => {
    cluster = await TestCluster.start(4);
  }, 120_000);
  afterAll(() => cluster?.dispose());
  const bed: Bed = { cli: (node, args) => cluster.cli(node, args), kill: (node) => cluster.kill(node) };

  it('that fails says so with the last words of the replica, and so does its exit code', async () => {
    const { ok, task } = wordsAt(1, bed);
    const script = 'case $TASKORG_WORKDIR in */sandbox/*) echo no licence here; exit 3;; esac; exec sleep 100000';
    await ok('run', '--runtime', 'process', '--name', 'fussy', '-v', 'd:/d', '--wait', '--', 'sh', '-c', script);
    await ok('backup', 'now', 'fussy');
    const { node } = await task('fussy');
    const failed = await bed.cli(1, ['try', 'fussy', '--check']);
    expect(failed.code).toBe(1);
    expect(failed.stdout).toMatch(
      /fussy\.0 failed .* on node\d: it ended with exit code 3; its last output: no licence/,
    );
    expect(await bed.cli(1, ['try', 'fussy', '--check', '--on', node])).toMatchObject({ code: 3, stdout: '' });
    await ok('rm', '-f', '--volumes', 'fussy');
  });

  it('that fails for a task of a stack points to the check of the whole stack', async () => {
    const script = 'case $TASKORG_WORKDIR in */sandbox/*) exit 3;; esac; exec sleep 100000';
    const app = { name: 'shop-app', stack: 'shop', runtime: 'process', command: ['sh', '-c', script] };
    await cluster.call(1, 'PUT', '/v1/stacks/shop', { tasks: [{ ...app, volumes: [{ name: 'd', path: '/d' }] }] });
    const { ok, task } = wordsAt(1, bed);
    await until('it runs', WAIT_MS, async () => (await task('shop-app')).state === 'running');
    await ok('backup', 'now', 'shop-app');
    const failed = await bed.cli(1, ['try', 'shop-app.0', '--check']);
    expect(failed).toMatchObject({ code: 1, stderr: expect.stringContaining('task-org try shop --check') });
    const whole = await bed.cli(1, ['try', 'shop', '--check']);
    expect(whole).toMatchObject({ code: 3, stdout: expect.stringContaining('task-org try TASK --check') });
    await ok('rm', '-f', '--volumes', 'shop-app');
  });

  it('whose agent dies leaves nothing', async () => {
    const { ok } = wordsAt(1, bed);
    const never = ['--health-cmd', 'false', '--health-retries', '1000', '--health-interval', '1h'];
    const sleeps = ['--', 'sleep', '100000'];
    await ok(...['run', '--runtime', 'process', '--name', 'never', '-v', 'd:/d', ...never, '--wait', ...sleeps]);
    await ok('backup', 'now', 'never');
    const trying = bed.cli(1, ['try', 'never', '--check']);
    const replicas = (node: number): string => join(cluster.dataDir(node), 'sandbox', 'process', 'copies');
    const on = await until('the replica is there', WAIT_MS, () =>
      [1, 2, 3, 4].find((n) => existsSync(replicas(n)) && readdirSync(replicas(n)).length > 0),
    );
    cluster.killAgent(on);
    if (on !== 1) expect(await trying).toMatchObject({ code: 3 });
    await until(
      'the next agent has removed it',
      WAIT_MS,
      () => !existsSync(join(cluster.dataDir(on), 'sandbox', 'process')),
    );
    await trying;
    await wordsAt(on === 1 ? 2 : 1, bed).ok('rm', '-f', '--volumes', 'never');
  });

  it('and what-if agree with what happens when the machine is killed', async () => {
    await agree(bed, ['--runtime', 'process', '--', 'sleep', '100000']);
  });
});

describe.skipIf(lacks('soak', 'lab'))('a drill on hosts with engines', () => {
  it('and what-if agree with what happens when a host loses power', { timeout: 300_000 }, async () => {
    const prefix = 'todrill';
    const lab = createHostLab({ hosts: 4, dir: join(tmpdir(), prefix), prefix, subnet: '10.77.0.0/24', docker: true });
    const fleet = fleetOnHosts(lab);
    try {
      await lab.up();
      // The others get it from these, the drill's machine too.
      for (const host of [1, 2]) await lab.loadImage(host, busyboxImage());
      await fleet.form({ peers: 4, joining: 0, witnesses: 0, runtime: 'docker', seed: '' });
      const typed: Bed['cli'] = (node, args) => cli(['--data-dir', peerDataDir(lab, node), ...args]);
      await agree({ cli: typed, kill: (node) => lab.kill(node) }, [BUSYBOX_IMAGE, 'sleep', '100000']);
    } finally {
      fleet.close();
      await lab.down();
    }
  });
});
