import { execFile } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { afterAll, beforeAll, describe, expect, it, onTestFinished } from 'vitest';
import { TestCluster } from '#test/fixtures/cluster.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';

// Installs the last commit as a user would. Dependencies come from npm's cache or registry.

const TIMEOUT_MS = 900_000;
let dir: string;

async function run(cwd: string, program: string, ...args: string[]): Promise<string> {
  // Neither this checkout's tools nor the settings of an enclosing `npm run` may help.
  const inherited = Object.entries(process.env).filter(
    ([name]) => !/^npm_(?!config_(registry|cache|userconfig)$)/.test(name),
  );
  const path = (process.env.PATH ?? '').split(':').filter((entry) => !entry.includes('node_modules/.bin'));
  const env = { ...Object.fromEntries(inherited), PATH: [dirname(process.execPath), ...path].join(':') };
  return (await promisify(execFile)(program, args, { cwd, env, timeout: TIMEOUT_MS, maxBuffer: 2 ** 26 })).stdout;
}

describe.skipIf(lacks('soak', 'program:git'))('installation', { timeout: TIMEOUT_MS }, () => {
  const sources = { git: '', tarball: '' };
  beforeAll(async () => {
    dir = mkdtempSync(join(tmpdir(), 'task-org-install-'));
    await run(dir, 'git', 'clone', '--quiet', '--bare', resolve('.'), 'task-org.git');
    sources.git = `git+file://${dir}/task-org.git`;
    const packed = await run(dir, 'npm', 'pack', '--silent', '--prefer-offline', sources.git);
    sources.tarball = join(dir, packed.trim().split('\n').at(-1) ?? '');
  }, TIMEOUT_MS);
  afterAll(() => rmSync(dir, { recursive: true, force: true }), TIMEOUT_MS);

  it.each([
    ['tarball', 'locally'],
    ['tarball', 'globally'],
    ['git', 'locally'],
    ['git', 'globally'],
  ] as const)('from %s, %s', async (source, where) => {
    const prefix = join(dir, `${source}-${where}`);
    const isGlobal = where === 'globally';
    mkdirSync(prefix);
    writeFileSync(join(prefix, 'package.json'), '{"type": "module"}');
    const flags = [
      '--prefer-offline',
      '--no-audit',
      '--no-fund',
      ...(isGlobal ? ['--global', '--prefix', prefix] : []),
    ];
    await run(prefix, 'npm', 'install', ...flags, sources[source]);

    const modules = join(prefix, isGlobal ? 'lib' : '', 'node_modules');
    const cluster = new TestCluster();
    onTestFinished(() => cluster.dispose());
    cluster.extras.set(1, { programs: join(modules, 'task-org/dist') });
    await cluster.fleet.form({ peers: 1, joining: 0, witnesses: 0, runtime: 'process', seed: 'test' });
    const taskOrg = (...args: string[]) =>
      run(
        prefix,
        join(isGlobal ? join(prefix, 'bin') : join(modules, '.bin'), 'task-org'),
        '--data-dir',
        cluster.dataDir(1),
        ...args,
      );
    await taskOrg('run', '--wait', '--name', 'db', '--runtime', 'process', '-v', 'data:/data', '--', 'sleep', '1000');
    const { origin } = new URL((await taskOrg('ui', '--print')).trim());
    for (const path of ['/', '/docs/swagger-ui.css']) expect((await fetch(origin + path)).status).toBe(200);
    if (isGlobal) return;

    const program = `import { TaskOrgClient } from 'task-org';
      const client = new TaskOrgClient({ dataDir: ${JSON.stringify(cluster.dataDir(1))} });
      console.log((await client.tasks.get('db')).state);
      // @ts-expect-error: the types are not any
      export const wrong = () => client.jobs.submit({ retries: 'many' });`;
    for (const file of ['main.js', 'main.ts']) writeFileSync(join(prefix, file), program);
    expect(await run(prefix, process.execPath, 'main.js')).toBe('running\n');
    const types = ['--types', 'node', '--typeRoots', resolve('node_modules/@types')];
    await run(
      prefix,
      resolve('node_modules/.bin/tsc'),
      '--noEmit',
      '--strict',
      '--skipLibCheck',
      '--module',
      'nodenext',
      ...types,
      'main.ts',
    );
  });
});
