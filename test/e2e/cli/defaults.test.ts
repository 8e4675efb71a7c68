import { execFile } from 'node:child_process';
import { mkdirSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { sleeper, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

// What commands do without flags, where the code decides and test/cli/released.test.ts cannot see it. Scripts rely on this, so
// change an expectation only where users gain, and put the upgrade step in the changelog.

const TASK = {
  runtime: 'docker',
  replicas: 1,
  priority: 0,
  cpus: 0,
  gpus: 0,
  memoryBytes: 0,
  user: '',
  workdir: '',
  restart: { policy: 'always', backoffMs: 100, backoffCapMs: 30_000, maxAttempts: 0 },
  onNodeLoss: 'reschedule',
  onPartition: 'stop',
  stopSignal: 'SIGTERM',
  stopGraceMs: 10_000,
};

describe('a command without flags', () => {
  const programs = dirname(peerProgram());
  let cluster: TestCluster;
  let local: string;
  beforeAll(async () => {
    cluster = new TestCluster();
    local = join(cluster.dir, 'local');
    mkdirSync(join(local, 'target'), { recursive: true });
    cluster.extras.set(1, { args: ['--set', `allow=${local}`] });
    await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    await vi.waitFor(async () => expect((await cluster.cluster(1)).version.current).toBeGreaterThanOrEqual(9), WAIT_MS);
  });
  afterAll(() => cluster.dispose());

  /** Runs a command line that must succeed, in a shell in which `$T` is the client. Returns its output. */
  const sh = (line: string) =>
    new Promise<string>((resolve, reject) => {
      const T = `${process.execPath} ${join(programs, 'task-org.js')} --data-dir ${cluster.dataDir(1)}`;
      execFile('sh', ['-ec', line], { cwd: local, env: { ...process.env, T } }, (error, stdout) =>
        error ? reject(error) : resolve(stdout),
      ).stdin?.end();
    });
  const get = <T>(path: string) => cluster.call<T>(1, 'GET', `/v1/${path}`);

  test.each([
    ['run --name plain nginx:1', 'tasks/plain', { spec: TASK, data: null }],
    [
      'run --name data -v data:/data -p 8080:80 --health-cmd true nginx:1',
      'tasks/data',
      {
        spec: {
          ...TASK,
          onPartition: 'stop',
          ports: [{ host: 8080, container: 80, protocol: 'tcp' }],
          volumes: [{ name: 'data', path: '/data', readOnly: false }],
          backup: { everyMs: 10_000, copies: 2, keep: 5, tiers: { minutely: 10, hourly: 24, daily: 7, weekly: 4 } },
          healthCheck: { intervalMs: 10_000, timeoutMs: 3000, retries: 3, startPeriodMs: 0 },
        },
      },
    ],
    [
      'job submit --name once --image alpine -- true',
      'jobs/once',
      {
        spec: {
          tasks: [
            { spec: { ...TASK, onPartition: 'keep', cpus: 1, command: [], args: ['true'], restart: { policy: 'no' } } },
          ],
          priority: 0,
          retries: 0,
          retryDelayMs: 1000,
          lossRetries: 10,
          timeLimitMs: 0,
          network: false,
        },
      },
    ],
    [
      'offsite add vault "$PWD/target" --key-file key',
      'offsite/vault',
      {
        staleAfterMs: 9_000_000,
        settings: {
          schedule: { everyMs: 3_600_000 },
          keep: { last: 3, minutely: 0, hourly: 24, daily: 7, weekly: 4, monthly: 12 },
          appendOnly: false,
          images: true,
          sampleBytes: 256 * 1024 ** 2,
          verifyEveryMs: 86_400_000,
        },
      },
    ],
  ])('%s', async (line, path, expected) => {
    await sh(`$T ${line}`);
    const stored = await get(path);
    expect(stored).toMatchObject(expected);
    expect(stored).not.toHaveProperty('spec.replication');
  });

  test('job submit FILE runs a local script with the piped input, and reads a job file by its extension', async () => {
    writeFileSync(join(local, 'greet.sh'), 'echo "$1"; cat');
    expect(await sh('echo piped | $T job submit --name script --wait greet.sh hello')).toBe('script\n');
    expect(await sh('$T job logs script')).toBe('hello\npiped\n');
    writeFileSync(join(local, 'job.yaml'), '{name: listed, command: [date]}');
    expect(await sh('$T job submit job.yaml')).toBe('listed\n');
    expect(await get('jobs/listed')).toMatchObject({ spec: { tasks: [{ spec: { command: ['date'] } }] } });
  });

  test('job submit ships nothing that follows --', async () => {
    writeFileSync(join(local, 'remote.sh'), 'true');
    await sh('$T job submit --name remote --image alpine -- remote.sh');
    const job = await get('jobs/remote');
    expect(job).toMatchObject({ spec: { tasks: [{ spec: { args: ['remote.sh'] } }] } });
    expect(job).not.toHaveProperty('spec.files');
  });

  test('logs prints earlier runs too, without timestamps, and does not follow', async () => {
    const script = '[ -e "$0" ] || { touch "$0"; echo first; exit 1; }; echo second; exec sleep 600';
    await cluster.fleet.submit(sleeper('twice', { command: ['sh', '-c', script, join(local, 'ran')] }));
    await vi.waitFor(async () => expect(await sh('$T logs twice')).toBe('first\nsecond\n'), WAIT_MS);
  });

  test('compose exec uses the first replica that runs and passes its input on; exec does neither', async () => {
    const command = ['sh', '-c', '[ "$TASKORG_SLOT" = 0 ] || exec sleep 600'];
    const web = sleeper('shop-web', { stack: 'shop', service: 'web', replicas: 3, restart: 'no', command });
    await cluster.call(1, 'PUT', '/v1/stacks/shop', { tasks: [web] });
    await cluster.untilTask(
      1,
      'shop-web',
      ({ slots }) => slots[0]?.exitCode === 0 && slots.filter(({ state }) => state === 'running').length === 2,
      'running without its first replica',
    );
    const report = `sh -c 'echo $TASKORG_SLOT; cat'`;
    expect(await sh(`echo piped | $T compose -p shop exec web ${report}`)).toBe('1\npiped\n');
    expect(await sh(`echo piped | $T exec --slot 2 shop-web ${report}`)).toBe('2\n');
    await expect(sh('$T exec shop-web true')).rejects.toThrow('not running');
  });
});
