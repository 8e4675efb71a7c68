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
  cluster = await TestCluster.start(1);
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
