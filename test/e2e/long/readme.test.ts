import { execFile } from 'node:child_process';
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { expect, it, onTestFinished } from 'vitest';
import { PACKAGE_DIR } from '#adapters/host/own-release.ts';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { readmeCommands } from '#test/fixtures/readme.ts';
import { makeRelease } from '#test/fixtures/release-artifacts.ts';

const HEADING = 'Try it on one machine';
const PRINT_NODE = `task-org ps --format json | node -p 'JSON.parse(fs.readFileSync(0)).node'`;

function temporaryDir(): string {
  const dir = mkdtempSync(join(tmpdir(), 'to-readme-'));
  onTestFinished(() => rmSync(dir, { recursive: true, force: true }));
  return dir;
}

/** Runs the lines in a shell that has one local peer, and stops at the first that fails. */
async function withOnePeer(lines: readonly string[]): Promise<string> {
  const [definePeers = ''] = readmeCommands(HEADING, 1);
  const script = [definePeers, 'power_on node1', ...lines.map((line) => `{ ${line}\n} || exit`)].join('\n');
  const env = { ...process.env, TMPDIR: temporaryDir() };
  return (await promisify(execFile)('bash', ['-c', script], { env, timeout: 120_000 })).stdout;
}

it.skipIf(lacks('linux', 'program:curl'))(
  "the README's first task answers at the same address, with its data, after a power cut",
  { timeout: 180_000 },
  async () => {
    const dir = temporaryDir();
    const script = [
      ...readmeCommands(HEADING, 1),
      `victim=$(${PRINT_NODE})`,
      ...readmeCommands(HEADING, 2).map((line) => line.replace('NODE', '$victim')),
      `echo "moved from $victim to $(${PRINT_NODE})"`,
    ]
      .join('\n')
      .replaceAll('8080', String(await freePort()));

    const { stdout } = await promisify(execFile)('bash', ['-c', script], {
      env: { ...process.env, TMPDIR: dir },
      timeout: 120_000,
    });

    const [, from, to] = /^moved from (node\d) to (node\d)$/m.exec(stdout) ?? [];
    expect(to, stdout).not.toBe(from);
    expect(stdout).toContain(`${from} is off\nhello\n`);
    expect(readdirSync(dir)).toEqual([]);
  },
);

// The demos take minutes, so test/soak/demos.test.ts runs them. The scenario is simulated here for the same reason.
it.skipIf(lacks('linux', 'sandbox'))(
  'the README publishes a task, and runs jobs, a program and a scenario',
  { timeout: 180_000 },
  async () => {
    const lines = readmeCommands('How it works', 0)
      .filter((line) => !line.startsWith('npm run demo'))
      .map((line) => line.replace('scenario run', 'scenario run --simulated'));

    const stdout = await withOnePeer([...lines, 'task-org logs hello']);

    expect(stdout).toContain('hello from the gossip topic\n');
    expect(stdout).toContain('3 submitted, 0 busy, 3 succeeded\n');
    expect(stdout).toContain('sum: 42\n');
    expect(stdout).toContain('all expectations held');
  },
);

it.skipIf(lacks('linux'))(
  "a script in another folder imports the client from a clone and from a release, by the manual's steps",
  { timeout: 180_000 },
  async () => {
    const [section = ''] = /^## Client library$.*?^## /ms.exec(readFileSync('docs/api.md', 'utf8')) ?? [];
    const [link = '', program = ''] = [...section.matchAll(/```\w+\n(.*?)```/gs)].map(([, text]) => text);
    const [, chooseHost = ''] = /`(export TASKORG_HOST=.*?)`/.exec(section) ?? [];
    expect(section).toContain(`\`${PACKAGE_DIR}\``);
    // The .deb and the tarball both hold this directory. The copy has no access to the clone's node_modules.
    const release = temporaryDir();
    await makeRelease(temporaryDir(), { formats: [], patch: (dir) => cpSync(dir, release, { recursive: true }) });
    const steps = (installation: string, node: string): string[] => {
      const folder = temporaryDir();
      writeFileSync(join(folder, 'nodes.mjs'), program);
      return [`cd ${folder}`, link.replace('DIR', installation), `${node} nodes.mjs`];
    };

    const stdout = await withOnePeer([
      chooseHost,
      ...steps(resolve('.'), 'node'),
      ...steps(release, 'node_modules/task-org/node'),
    ]);

    expect(stdout).toContain('node1 is on\nnode1 alive\nnode1 alive\n');
  },
);
