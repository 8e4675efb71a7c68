import { existsSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { until } from '#chaos/scenario/until.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

const clusters: TestCluster[] = [];
let cluster: TestCluster;

async function start(peers: number): Promise<void> {
  cluster = await TestCluster.start(peers);
  clusters.push(cluster);
}
beforeAll(() => start(3), 120_000);
afterAll(() => Promise.all(clusters.map((one) => one.dispose())));

async function ok(...args: string[]): Promise<string> {
  const { code, stdout, stderr } = await cluster.cli(1, args);
  expect(code, `${args.join(' ')}: ${stderr}`).toBe(0);
  return stdout;
}

async function refusal(...args: string[]): Promise<string> {
  const { code, stderr } = await cluster.cli(1, args);
  expect(code).not.toBe(0);
  return stderr;
}

/** Each job notes its name in the volume, and copies what it then sees to a file of the test. */
const script = (): string =>
  `test ! -e left-over && touch left-over && echo $TASKORG_JOB >>s/n && xargs <s/n >${cluster.dir}/$TASKORG_JOB.seen`;
const seenBy = (job: string): string => readFileSync(join(cluster.dir, `${job}.seen`), 'utf8').trim();
const submit = (name: string, flags: string, command = script()): Promise<string> =>
  ok('job', 'submit', '--name', name, '-v', 'state:/s', ...flags.split(' '), '--', 'sh', '-c', command);

describe('jobs on real peers', { timeout: 300_000 }, () => {
  test('shared volumes follow their jobs, also when the last machine has died', async () => {
    await submit('a', '--shared-volumes log --node node2 --array 1,3 --wait');
    await cluster.kill(2);
    await submit('b', '--shared-volumes log --node node3 --wait');
    await cluster.restart(2);
    await ok('job', 'rerun', '--wait', 'a.3');
    expect(seenBy('a.3')).toBe('a.1 a.3 b a.3');
  });

  test('they outlive the jobs as one volume, which can be restored and removed between jobs', async () => {
    await ok('job', 'rm', 'a', 'b');
    expect(await ok('volume', 'ls', '-q')).toBe('shared-log.0\n');
    const [newest = ''] = (await ok('backup', 'ls', '-q', 'shared-log')).split('\n');
    const untilStopped = `trap 'sleep 1; echo holder >>s/n; exit' TERM; touch ${cluster.dir}/held; sleep 600 & wait`;
    await submit('holder', '--shared-volumes log --node node2', untilStopped);
    await until('the holder runs', WAIT_MS, async () => existsSync(join(cluster.dir, 'held')));
    await submit('failing', '--shared-volumes log --node node1', 'echo failing >>s/n; exit 1');
    await submit('next', '--shared-volumes log --node node3');
    expect(await ok('why', 'next')).toContain('waits for the shared volumes log, which job holder uses');
    expect(await refusal('volume', 'rm', '--yes', 'shared-log')).toContain('job holder uses');
    expect(await refusal('restore', '--yes', 'shared-log', '--backup', newest)).toContain('job holder uses');
    await ok('job', 'cancel', 'holder');
    await ok('job', 'wait', 'next');
    expect(seenBy('next')).toBe('a.1 a.3 b a.3 holder failing next');
    expect(JSON.parse(await ok('volume', 'inspect', 'shared-log'))).toMatchObject([{ branches: 0 }]);
    await ok('restore', '--yes', 'shared-log', '--backup', newest);
    await ok('job', 'rerun', '--wait', 'next');
    expect(seenBy('next')).toBe('a.1 a.3 b a.3 next');
    expect(await refusal('rm', 'shared-log')).toContain('volume rm');
    await ok('volume', 'rm', '--yes', 'shared-log');
    await ok('job', 'rerun', '--wait', 'next');
    expect(seenBy('next')).toBe('next');
  });

  test('the jobs of a file come in any order, and why explains their results', async () => {
    const file = join(cluster.dir, 'jobs.json');
    const merge = { name: 'merge', command: 'true', dependsOn: ['part'] };
    const test = `[ $TASKORG_ARRAY_INDEX$TASKORG_ATTEMPT != 21 ] || { echo no input; exit 3; }`;
    const part = { name: 'part', array: '0-4:2%1', node: 'node3', command: ['sh', '-c', test] };
    writeFileSync(file, JSON.stringify([merge, part, { ...merge, name: 'typo', dependsOn: ['prat'] }]));
    expect(await refusal('job', 'submit', file)).toContain('there is no job prat');
    writeFileSync(file, JSON.stringify([merge, part]));
    expect(await cluster.cli(1, ['job', 'submit', '--wait', file])).toMatchObject({ code: 3, stdout: 'part\nmerge\n' });
    expect(await ok('why', 'part')).toMatch(/2 succeeded, 1 failed\npart\.2: failed.*\n.*attempt 1 on node3: failed/);
    expect(await ok('why', 'part.2')).toContain('no input');
    expect(await ok('why', 'merge')).toContain('its dependency part did not succeed');
    await ok('job', 'rerun', '--failed', '--wait', 'part', 'merge');
    expect(await ok('job', 'why', 'part.2')).toMatch(/attempt 1 on node3: failed.*attempt 2 on node3: succeeded/s);
  });

  test('a restored schedule continues from its volume', async () => {
    const old = cluster;
    const counts = join(old.dir, 'counts');
    const seen = (): number[] =>
      existsSync(counts) ? readFileSync(counts, 'utf8').trim().split('\n').map(Number) : [];
    const file = join(old.dir, 'count.sh');
    writeFileSync(file, `echo x >>s/n; wc -l <s/n >>${counts}; sleep 1`);
    await ok('job', 'submit', '--name', 'count', '--schedule', '* * * * * *', '-v', 'state:/s', file);
    await until('three firings', 2 * WAIT_MS, async () => seen().length >= 3);
    expect(seen().slice(0, 3)).toEqual([1, 2, 3]);
    const key = ['--key-file', join(old.dir, 'key')];
    await ok('backup', 'export', '--all', '--to', join(old.dir, 'disk'), ...key);
    for (const node of [1, 2, 3]) await old.kill(node);
    const before = seen().length;
    await start(1);
    await ok('cluster', 'restore', '--from', join(old.dir, 'disk'), ...key);
    await until('two more firings', 2 * WAIT_MS, async () => seen().length >= before + 2);
    const [first = 0, second] = seen().slice(before);
    expect([first >= 3, second]).toEqual([true, first + 1]);
  });

  test('why lists the runs of a command that failed over within its attempt', async () => {
    await start(3);
    const go = join(cluster.dir, 'go');
    await submit('twice', '--constraint node.name!=node1', `echo started; until [ -e ${go} ]; do sleep 0.1; done`);
    await until('it runs', WAIT_MS, async () => (await cluster.cli(1, ['job', 'logs', 'twice'])).stdout !== '');
    const node = Number(JSON.parse(await ok('job', 'inspect', 'twice')).tasks[0].node.at(-1));
    const kept = (one: number) => existsSync(join(cluster.dataDir(one), 'logs'));
    await until('its log is copied', WAIT_MS, async () => [1, 2, 3].filter(kept).length > 1);
    await cluster.kill(node);
    writeFileSync(go, '');
    await ok('job', 'wait', 'twice');
    expect(await ok('why', 'twice')).toMatch(/more than once.*\n.* on node[23].*\n.* on node[23]: exited with code 0/);
  });
});
