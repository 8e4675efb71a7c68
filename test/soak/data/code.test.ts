import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, it } from 'vitest';
import type { RunPage, RunView } from '#features/compute/code-runs/schemas.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import {
  codeClient,
  expectCases,
  expectCpuLimit,
  expectLimits,
  expectOutputFiles,
  expectRealLimits,
  expectStatuses,
  GARBAGE,
  PROGRAMS,
  script,
} from '#test/fixtures/code-runs.ts';
import { chunkFilesOf } from '#test/fixtures/data-machines.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { rot } from '#test/fixtures/rot.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { until } from '#chaos/scenario/until.ts';
import { commandLine } from '#chaos/scenario/hosts/processes.ts';
import { processesOfPeer } from '#chaos/scenario/processes-of-peer.ts';

describe.skipIf(lacks('sandbox', 'program:g++', 'program:python3'))('compile-and-run under bubblewrap', () => {
  let cluster: TestCluster;
  const at = (node: number) => codeClient(cluster.dataDir(node));
  beforeAll(async () => {
    cluster = await TestCluster.start(3, 0, PATIENT);
  });
  afterAll(() => cluster?.dispose());

  it.for(Object.entries(PROGRAMS))('reports how %s programs end', ([, program]) => expectStatuses(at(2), program));

  it('enforces limits', () => expectLimits(at(1)));

  it('limits CPU time', () => expectCpuLimit(at(1)));

  it('keeps output files, and nothing that links lead to', () => expectOutputFiles(at(1)));

  it('judges each case in a sandbox of its own', () => expectCases(at(1)));

  it("gives a program none of the agent's open files", async () => {
    const { id } = await at(1).run(script('ls /proc/self/fd'));
    // The last is the directory that `ls` reads.
    expect(await at(1).text(id)).toBe('0\n1\n2\n3\n');
  });

  it('shows a program one core and its memory limit', async () => {
    const text =
      'nproc; getconf _NPROCESSORS_ONLN; cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/*/memory.limit_in_bytes';
    const { id, execute } = await at(1).run(script(text, { memory: '64m' }));
    expect(await at(1).text(id)).toBe(`1\n1\n${execute?.peakMemoryBytes === null ? '' : `${64 << 20}\n`}`);
  });

  it.skipIf(lacks('jdk'))('tells the JVM its limits', () => expectRealLimits(at(1), GARBAGE.java));

  it.skipIf(lacks('file:/usr/bin/node'))('tells Node its limits', () => expectRealLimits(at(1), GARBAGE.node));

  it.skipIf(lacks('jdk'))('names the memory limit when the heap is full', async () => {
    const text = 'class Hog { public static void main(String[] a) { var all = new long[1 << 28]; } }';
    const run = await at(1).run({
      source: { name: 'Hog.java', text },
      execute: { command: 'java Hog.java', timeout: '1m' },
    });
    expect(run.execute?.limit).toBe('memory');
  });

  it('runs a directory of cases from the command line, without showing them to the program', async () => {
    const dir = join(cluster.dir, 'judged');
    mkdirSync(join(dir, 'tests'), { recursive: true });
    const files = {
      'main.sh': 'cat; cat tests/*.out 2>/dev/null; echo kept >log',
      'tests/2.in': 'a',
      'tests/2.out': 'a',
      'tests/10.in': 'a',
      'tests/10.out': 'b',
    };
    for (const [name, text] of Object.entries(files)) writeFileSync(join(dir, name), text);
    const args = [
      '--language',
      'shell',
      '--cases',
      join(dir, 'tests'),
      '--output',
      'log',
      '--wait',
      '--format',
      'json',
    ];
    const { code, stdout } = await cluster.cli(3, ['code', 'run', dir, ...args]);
    const run = JSON.parse(stdout) as RunView;
    expect([code, run.cases]).toMatchObject([
      1,
      [
        { name: '2', verdict: 'passed' },
        { name: '10', verdict: 'wrong-answer' },
      ],
    ]);
    expect(run.files.find(({ name }) => name === 'outputs')?.nodes).toHaveLength(2);
    await cluster.cli(1, ['code', 'download', run.id, 'outputs', '--dir', join(dir, 'results')]);
    expect(readFileSync(join(dir, 'results/10/log'), 'utf8')).toBe('kept\n');
  });

  it('refuses bad submissions, and explains one that can never start', async () => {
    const { submit } = at(1);
    await expect(submit({ ...script(''), source: { base64: 'AAAA' } })).rejects.toThrow('source: not a valid zip');
    await expect(submit(script('', { timeout: 'soon' }))).rejects.toThrow('execute.timeout');
    await expect(submit(script('#'.repeat(9_000_000)))).rejects.toMatchObject({ code: 'too_large' });
    await expect(submit({ ...script(''), image: 'gcc' })).rejects.toThrow('no machine can run containers');
    expect(await submit(script('', { memory: '1t' }))).toMatchObject({
      status: 'pending',
      message: expect.stringContaining('no machine offers'),
    });
  });

  it('runs a directory from the command line, with its output and exit code', async () => {
    const dir = join(cluster.dir, 'project');
    mkdirSync(join(dir, 'lib'), { recursive: true });
    writeFileSync(join(dir, 'lib/main.sh'), 'cat; exit 7');
    const args = ['--compile', 'cp lib/main.sh app', '--execute', './app', '--stdin', '-', '--user', 'ci', '--wait'];
    expect(await cluster.cli(3, ['code', 'run', dir, ...args], 'hello')).toMatchObject({ code: 7, stdout: 'hello' });
    expect(await at(3).api.get<RunPage>('/v1/code?user=ci&status=run-failed&since=1h')).toMatchObject({ total: 1 });
  });

  it('serves an output whose chunk is damaged on the peer that is asked', async () => {
    const chunksOn = (node: number) => chunkFilesOf({ dir: cluster.dataDir(node) }).map(({ path }) => path);
    const before = new Set([1, 2, 3].flatMap(chunksOn));
    const { id, node } = await at(1).run(script('echo intact'));
    const executor = Number(node?.at(-1));
    for (const path of chunksOn(executor)) if (!before.has(path)) rot(path, 50);
    expect(await at(executor).text(id)).toBe('intact\n');
  });

  it('retries the run of a dead executor, and keeps earlier outputs', async () => {
    const request = { ...script('read seconds; sleep $seconds; echo done | tee file'), outputs: ['file'] };
    const earlier = await at(1).run({ ...request, stdin: { text: '0\n' } });
    const { id } = await at(1).submit({ ...request, stdin: { text: '600\n' } });
    const { node } = await at(1).when(id, (run) => run.status === 'running');
    const victim = Number(node?.at(-1));
    await cluster.kill(victim);
    const survivors = [1, 2, 3].filter((one) => one !== victim);
    const sleep = await until('the second attempt sleeps', WAIT_MS, () =>
      survivors
        .flatMap((one) => processesOfPeer(cluster.peer(one).child.pid, cluster.dataDir(one)))
        .find((pid) => commandLine(pid).join(' ').trim() === 'sleep 600'),
    );
    process.kill(sleep, 'SIGKILL');
    for (const survivor of survivors.map(at)) {
      const run = await survivor.result(id);
      expect(run).toMatchObject({ status: 'success', attempt: 2 });
      expect(run.files.map((file) => file.nodes.length)).toEqual([2, 2, 2, 2, 2]);
      expect(await survivor.text(earlier.id, 'outputs', 'file')).toBe('done\n');
      expect([await survivor.text(id), await survivor.text(earlier.id)]).toEqual(['done\n', 'done\n']);
    }
  });
});
