import { describe, expect, it } from 'vitest';
import { pairCaseFiles } from '#features/compute/code-runs/document.ts';
import { CODE_LIMITS, MIB, type PhaseResult } from '#features/compute/code-runs/model.ts';
import { type RunRequest, toSpec } from '#features/compute/code-runs/schemas.ts';
import { readTar, tarOf } from '#features/compute/code-runs/worker/archives.ts';
import { execute } from '#features/compute/code-runs/worker/execution.ts';
import { firstDifference } from '#features/compute/code-runs/worker/judge.ts';
import { OutputFiles } from '#features/compute/code-runs/worker/output-files.ts';

const EMPTY = Buffer.alloc(0);
const specOf = (name: string | undefined, rest: Partial<RunRequest> = {}) =>
  toSpec({ source: name === undefined ? {} : { name }, ...rest });
const tarWith = (paths: string[], content = EMPTY) => tarOf(paths.map((path) => ({ path, content })));

describe('requests', () => {
  it.for<[string | undefined, Partial<RunRequest>, string | undefined, string]>([
    ['a.cc', {}, 'g++ -O2 a.cc', './a.out'],
    ['Hello.java', {}, 'javac Hello.java', 'java Hello'],
    ["-it's $x.py", { compile: { memory: '1g' } }, undefined, `python3 './-it'\\''s $x.py'`],
    [undefined, { language: 'java' }, 'javac *.java', 'java Main'],
    ['a.c', { compile: { command: 'clang a.c' } }, 'clang a.c', './a.out'],
    ['a.c', { language: 'c', execute: { command: './a.out 5' } }, 'gcc -O2 a.c -lm', './a.out 5'],
    ['a.c', { execute: { command: 'cat a.c' } }, undefined, 'cat a.c'],
  ])('%s with %j gets its commands', ([name, rest, compile, run]) => {
    const spec = specOf(name, rest);
    expect([spec.compile?.command, spec.execute.command]).toEqual([compile, run]);
  });

  it.for<[Partial<RunRequest>, string]>([
    [{ source: { name: 'a.txt' } }, 'language: cannot be told from a.txt'],
    [{ compile: {}, execute: { command: 'true' } }, 'compile.command'],
    [{ execute: { cpuTime: '0s' } }, 'execute.cpuTime'],
    [{ outputs: ['a/../../b'] }, 'inside the working directory'],
    [{ outputs: ['/etc/passwd'] }, 'inside the working directory'],
    [{ outputs: ['**/a'] }, 'name a directory'],
    [{ cases: [{ name: '../a' }] }, 'expected a name'],
    [{ cases: [{}, { name: '1' }] }, '1 occurs twice'],
    [{ cases: [{}], stdin: { text: '' } }, 'either stdin or cases'],
    [{ cases: [{}, {}], execute: { timeout: '31m' } }, 'lower the timeout'],
    [{ compare: 'exact' }, 'needs cases'],
  ])('refuses %j', ([rest, message]) => expect(() => specOf('a.sh', rest)).toThrow(message));

  it('leaves time to use the CPU limit, unless the time limit is given', () => {
    const timeouts = [{ cpuTime: '1s' }, { cpuTime: '20s' }, { cpuTime: '20s', timeout: '1s' }].map(
      (limits) => specOf('a.sh', { execute: limits }).execute.timeoutMs,
    );
    expect(timeouts).toEqual([10_000, 60_000, 1000]);
  });

  it('pairs case files', () => {
    expect(pairCaseFiles(['10.in', 'README', '9.out', '9.in'])).toEqual([
      { name: '9', hasExpected: true },
      { name: '10', hasExpected: false },
    ]);
    expect(() => pairCaseFiles(['a.in', 'b.out'])).toThrow('b.out has no b.in');
    expect(() => pairCaseFiles(['README'])).toThrow('NAME.in');
  });
});

it.for<[string, string, number | undefined, number | undefined]>([
  ['a\nb\n', 'a\nb\n', undefined, undefined],
  ['a \t\r\nb\n\n', 'a\nb', undefined, 1],
  ['\n', '', undefined, 1],
  [' a', 'a', 1, 1],
  ['a  b', 'a b', 1, 1],
  ['a\n\nb', 'a\nb', 2, 2],
  ['a\n', 'a\nb\n', 2, 2],
  ['\xfe', '\xff', 1, 1],
])('compares %j with %j', ([output, expected, ...lines]) => {
  const [a, b] = [Buffer.from(output, 'latin1'), Buffer.from(expected, 'latin1')];
  expect([firstDifference('lines', a, b), firstDifference('exact', a, b)]).toEqual(lines);
});

it('compares all of an output of which it keeps only a share', async () => {
  const stdout = Buffer.alloc(MIB, 'x');
  const inputs = Array.from({ length: 10 }, (_, i) => ({ path: `${i}.in`, content: EMPTY }));
  const tar = await tarOf([...inputs, { path: '0.out', content: stdout }]);
  const result: PhaseResult = { exitCode: 0, wallMs: 1, cpuMs: 1, peakMemoryBytes: 1, limit: null, cached: false };
  const spec = specOf('a.sh', { cases: inputs.map(() => ({})), compare: 'exact' });
  const { outcome, contents } = await execute(
    spec,
    () => tar,
    async () => ({ result, stdout, stderr: stdout, files: EMPTY }),
  );
  expect(outcome.cases?.[0]).toMatchObject({ verdict: 'passed', truncated: true });
  const kept = [...(await readTar(contents['case-outputs'] ?? EMPTY)).files.values()];
  expect(kept.map(({ length }) => length)).toEqual(Array(20).fill(Math.floor(CODE_LIMITS.keptBytes / 20)));
});

describe('output files', () => {
  it('keeps no name that could leave a directory or drive a terminal', async () => {
    const kept = new OutputFiles();
    await kept.add(await tarWith(['./a', '../b', '/c', 'd/../e', 'f\\g', 'h\x1b[2J', 'i'.repeat(256)]), '');
    expect(kept.entries.map(({ path }) => path)).toEqual(['a']);
    expect(kept.note).toContain('"../b"');
  });

  it('keeps no part of a file whose tar was cut off', async () => {
    const tar = await tarWith(['a', 'b'], Buffer.alloc(5000));
    expect([...(await readTar(tar.subarray(0, 8000))).files.keys()]).toEqual(['a']);
  });

  it('counts files over all cases', async () => {
    const kept = new OutputFiles();
    const tar = await tarWith(Array.from({ length: 60 }, (_, i) => String(i)));
    expect([await kept.add(tar, 'a/'), await kept.add(tar, 'b/'), kept.entries.length]).toEqual([true, false, 100]);
  });
});
