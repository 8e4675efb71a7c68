import { execFile, spawn } from 'node:child_process';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { chmodSync, mkdirSync, readdirSync, symlinkSync, truncateSync, writeFileSync } from 'node:fs';
import { dirname, join } from 'node:path';
import { afterAll, beforeAll, expect, test } from 'vitest';
import { peerProgram } from '#chaos/scenario/peer-command.ts';
import { type Ended, TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';

const cluster = new TestCluster();
const local = join(cluster.dir, 'local');
const program = [join(dirname(peerProgram()), 'task-org.js'), '--data-dir', cluster.dataDir(1)];
beforeAll(async () => {
  mkdirSync(join(local, 'bin'), { recursive: true });
  writeFileSync(join(local, 'bin/task-org'), `#!/bin/sh\nexec ${process.execPath} ${program.join(' ')} "$@"\n`, {
    mode: 0o755,
  });
  await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
});
afterAll(() => cluster.dispose());

/** Runs a script in the directory of the local files. Its standard input stays open and idle. */
const shell = (script: string): Promise<Ended> =>
  new Promise((resolve) => {
    const env = { ...process.env, PATH: `${local}/bin:${process.env.PATH}` };
    const child = execFile('sh', ['-ec', script], { cwd: local, env }, (_, stdout, stderr) =>
      resolve({ code: child.exitCode, stdout, stderr }),
    );
  });

async function output(script: string): Promise<string> {
  const { code, stdout, stderr } = await shell(script);
  expect(code, stderr).toBe(0);
  return stdout;
}

function write(path: string, content: string | Uint8Array): void {
  mkdirSync(dirname(join(local, path)), { recursive: true });
  writeFileSync(join(local, path), content);
}

async function logsOf(job: string): Promise<string> {
  const { stdout, stderr } = await cluster.cli(1, ['job', 'logs', job]);
  return stdout + stderr;
}

test.concurrent("a job gets none of the agent's open files", async () => {
  await output('task-org job submit --name descriptors --wait -- ls /proc/self/fd </dev/null');
  // The last is the directory that `ls` reads.
  expect(await logsOf('descriptors')).toBe('0\n1\n2\n3\n');
});

test.concurrent('a script gets its arguments, its standard input and exact copies of its inputs', async () => {
  write('tree/a b/-ü\n.txt', 'odd');
  write('tree/secret', 'mine');
  write('tree/large', randomBytes(3_000_000));
  writeFileSync(Buffer.concat([Buffer.from(`${local}/tree/`), Buffer.from([0xff, 0xfe])]), 'not UTF-8');
  chmodSync(join(local, 'tree/secret'), 0o400);
  mkdirSync(join(local, 'tree/empty'), 0o750);
  symlinkSync('../../outside', join(local, 'tree/link'));
  const describe =
    "find tree -printf '%p %y %m %l\\n' | sort | cksum; cksum tree/large; cat tree/secret tree/a*/*; echo";
  write('src/show.sh', `${describe}; echo "$@"; cat; ls -A`);
  await output('echo piped | task-org job submit --name show src/show.sh one --input tree/ --wait -- --two');
  expect(await logsOf('show')).toBe(`${await output(describe)}one --two\npiped\nshow.sh\ntree\n`);
});

test.concurrent('every attempt starts from pristine inputs, also where the work directory is backed up', async () => {
  write('retry/count', '0\n');
  write('retry/again.sh', '#!/bin/sh\necho 1 >>count; cat count; [ "$TASKORG_ATTEMPT" = 2 ]');
  const job = 'script: again.sh, inputs: [count], retries: 1, retryDelay: 0s';
  write('retry/jobs.yaml', `- {name: plain, ${job}}\n- {name: stateful, volumes: ["out:/out"], ${job}}`);
  await output('task-org job submit retry/jobs.yaml --wait');
  expect(await logsOf('plain')).toBe('0\n1\n');
  expect(await logsOf('stateful')).toMatch(/(^|\D\n)0\n1\n$/);
});

test.concurrent('a script with an absolute path runs in its place, as long as it is unchanged there', async () => {
  write('app/run', '#!/bin/sh\necho "$0"');
  chmodSync(join(local, 'app/run'), 0o755);
  await output(`task-org job submit --name installed --wait ${local}/app/run`);
  expect(await logsOf('installed')).toBe(`${local}/app/run\n`);
  write('app/run', '#!/bin/sh\necho changed');
  await output('task-org job rerun --wait installed');
  expect(await logsOf('installed')).toMatch(/^(\.|.*\/work\/.*)\/run\n$/);
});

test.concurrent('standard error says what the first word was taken for', async () => {
  write('said.sh', 'true');
  write('said.yaml', '{command: [date]}');
  for (const [words, notice] of [
    ['said.sh', `the job runs a copy of the local file ${local}/said.sh\n`],
    ['said.yaml', `submitting the job file ${local}/said.yaml\n`],
    ['/bin/date', 'the job uses /bin/date of its machine, not a local file\n'],
    ['-- date', ''],
  ]) {
    const { stdout, stderr } = await shell(`task-org job submit --no-stdin --format json ${words}`);
    // An upload that takes a while also reports its progress.
    expect(stderr.replace(/^upload(ed|ing:) .*\n/gm, '')).toBe(notice);
    expect(JSON.parse(stdout)).toHaveProperty('name');
  }
});

test.concurrent('input that belongs to a loop, or that stays idle, is not read', async () => {
  const loop = 'while read name; do task-org job submit --name $name -- cat; done';
  expect(await output(`printf 'first\\nsecond\\n' | ${loop}`)).toBe('first\nsecond\n');
  const idle = spawn(process.execPath, [...program, 'job', 'submit', '--', 'true']);
  expect(await once(idle, 'exit')).toEqual([0, null]);
  await cluster.cli(1, ['job', 'submit', '--name', 'fed', '--wait', '--', 'cat'], 'from a program');
  expect(await logsOf('fed')).toBe('from a program');
});

test.concurrent('missing and oversized files are refused by name before any job of the file is submitted', async () => {
  write('bad/huge', '');
  truncateSync(join(local, 'bad/huge'), 11 * 1024 ** 3);
  write('bad/jobs.yaml', '- {name: fine, command: [date]}\n- {command: [date], inputs: [absent, huge]}');
  const { code, stdout, stderr } = await shell('task-org job submit bad/jobs.yaml');
  expect({ code, stdout }).toEqual({ code: 2, stdout: '' });
  expect(stderr).toMatch(/absent does not exist[\s\S]*huge \(.*over the limit/);
  await expect(cluster.call(1, 'POST', '/v1/jobs', { command: ['date'], inputs: ['x'] })).rejects.toThrow(
    /upload: is needed/,
  );
  await expect(cluster.call(1, 'POST', '/v1/jobs', { command: ['date'], upload: 'x' })).rejects.toThrow(
    /not in the cluster/,
  );
});

test('the work directories of attempts that are over are deleted', async () => {
  const left = (): string[] => readdirSync(join(cluster.dataDir(1), 'job-files'));
  await expect.poll(left, { timeout: WAIT_MS }).toEqual([]);
  expect(readdirSync(join(cluster.dataDir(1), 'work'), { recursive: true }).join()).not.toContain('show.sh');
});
