import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

// An exit code of 0 means that what was asked for is true. The tests share one cluster, which grows and then loses a machine.

const WAIT = { timeout: WAIT_MS, interval: 250 };
const NOTES = {
  command: ['sh', '-c', 'echo kept >data/note; exec sleep 100000'],
  volumes: ['data:/data'],
  backup: '1s',
  replication: 'none',
};

let cluster: TestCluster;
const run = (line: string) => cluster.cli(1, line.split(' '));
const codeOf = async (line: string): Promise<number | null> => (await run(line)).code;

beforeAll(async () => {
  cluster = await TestCluster.start(1, 1);
});
afterAll(() => cluster.dispose());

describe('on one machine', () => {
  it('status does not fail for advice', async () => {
    expect(await codeOf('status')).toBe(0);
    await cluster.call(1, 'POST', '/v1/tasks', sleeper('notes', NOTES));
    await cluster.untilRunning(1, 'notes');
    await expect
      .poll(() => run('status'), WAIT)
      .toMatchObject({
        code: 0,
        stdout: expect.stringContaining('next: join another machine'),
      });
  });

  it('status fails for a task that has failed, also as JSON', async () => {
    await cluster.call(1, 'POST', '/v1/tasks', sleeper('broken', { command: ['false'], restart: 'no' }));
    await cluster.untilTask(1, 'broken', ({ state }) => state === 'failed', 'failed');
    expect(await codeOf('status')).toBe(1);
    const { code, stdout } = await run('status --format json');
    expect(code).toBe(1);
    expect(JSON.parse(stdout).problems).toMatchObject([{ name: 'broken' }, { name: 'notes', isAdvice: true }]);
    expect(await codeOf('rm broken')).toBe(0);
    await expect.poll(() => codeOf('status'), WAIT).toBe(0);
  });
});

describe('on one machine, with data', () => {
  it('a backup is as safe as it can be, and is proven only by a comparison', async () => {
    expect(await run('backup now notes')).toMatchObject({
      code: 0,
      stderr: expect.stringContaining('no other machine'),
    });
    expect(await codeOf('backup verify notes')).toBe(0);
    expect(await codeOf('stop notes')).toBe(0);
    expect(await run('backup verify notes')).toMatchObject({
      code: 3,
      stdout: expect.stringContaining('restore only'),
    });
  });

  it('a drain fails while a task has nowhere to go', async () => {
    await cluster.call(1, 'POST', '/v1/tasks', sleeper('idle'));
    await cluster.untilRunning(1, 'idle');
    expect(await run('node drain node1')).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('no other machine takes idle on node1'),
    });
    expect(await codeOf('node undrain node1')).toBe(0);
  });
});

describe('on two machines', () => {
  beforeAll(() => cluster.fleet.join(2));

  it('a missing tie-breaker is advice to status, but the answer to its own', async () => {
    await expect
      .poll(() => run('status'), WAIT)
      .toMatchObject({ code: 0, stdout: expect.stringContaining('no tie-breaker') });
    expect(await codeOf('cluster status')).toBe(0);
    expect(await codeOf('cluster tie-breaker status --format json')).toBe(1);
  });

  it('a drain returns once the tasks have left', async () => {
    expect(await codeOf('node drain node1')).toBe(0);
    const { slots = [] } = (await cluster.task(1, 'idle')) ?? {};
    expect(slots.filter(({ state, node }) => state === 'running' && node === 'node1')).toEqual([]);
    expect(await codeOf('node undrain node1')).toBe(0);
  });

  it('a backup that only one machine has is a failure', async () => {
    await cluster.kill(2);
    await expect.poll(async () => (await cluster.node(1, 2))?.status, WAIT).toBe('dead');
    expect(await codeOf('status')).toBe(1);
    await cluster.call(1, 'POST', '/v1/tasks', sleeper('diary', NOTES));
    await cluster.untilRunning(1, 'diary');
    expect(await run('backup now diary')).toMatchObject({
      code: 1,
      stderr: expect.stringContaining('so far only node1 has this backup'),
    });
  });

  it('cluster status fails without a master', async () => {
    await cluster.restart(2);
    await cluster.kill(1);
    await expect.poll(async () => (await cluster.cli(2, ['cluster', 'status'])).code, WAIT).toBe(1);
  });
});

it('service status fails while no peer runs', async () => {
  expect(await run('service status')).toMatchObject({ code: 1, stdout: expect.stringContaining('stopped') });
});
