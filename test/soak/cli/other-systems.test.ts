import { execFile } from 'node:child_process';
import { globSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { promisify } from 'node:util';
import { describe, expect, it } from 'vitest';
import { freePort } from '#test/fixtures/free-port.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { clusterForTests } from '#test/e2e/cli/cluster.ts';

// The pages docs/from-*.md. A block after "Save it as `NAME`:" is a file, the other `sh` block has one command a line, and the `text`
// block is the output of the last command.

const { cluster, cli } = clusterForTests();
const BLOCK = /(?:Save it as `(?<file>[^`]+)`:\n\n)?```(?<language>\w+)\n(?<text>.*?)```/gs;
const TASK_ORG = `task-org() { "${process.execPath}" "${resolve('dist/task-org.js')}" "$@"; }`;

async function runExample(system: string): Promise<void> {
  const cwd = join(cluster().dir, system);
  mkdirSync(cwd);
  const env = { ...process.env, TASKORG_HOST: `unix:${cluster().dir}/n1/api.sock` };
  const run = async (command: string): Promise<string> =>
    (await promisify(execFile)('bash', ['-c', `${TASK_ORG}; ${command}`], { cwd, env })).stdout;
  const page = readFileSync(`docs/from-${system}.md`, 'utf8').replaceAll('8500', String(await freePort()));
  const [example = ''] = /^## Example$.*?^## /ms.exec(page) ?? [];
  let printed = '';
  let shown: string | undefined;
  for (const { groups: { file, language, text = '' } = {} } of example.matchAll(BLOCK)) {
    if (file !== undefined) writeFileSync(join(cwd, file), text);
    else if (language === 'text') shown = text;
    else for (const command of text.trim().split('\n')) printed = await run(command);
  }
  // The commands that clean up are in the prose.
  for (const [, command = ''] of example.matchAll(/`(task-org [^`]+)`/g)) await run(command);
  expect(printed).toBe(shown);
}

describe.concurrent('the example prints what its page shows', () => {
  it('Task-Org', () => runExample('task-org'));
  it('RESTfulSwarm', () => runExample('restfulswarm'));
  it.skipIf(lacks('sandbox'))('Judicator', () => runExample('judicator'));
  it.skipIf(lacks('program:python3'))('Orchestrator', () => runExample('orchestrator'));
  it.skipIf(lacks('program:python3', 'program:curl'))('fog05', () => runExample('fog05'));
});

it('the routes that the pages name exist', async () => {
  const { paths } = JSON.parse((await cluster().http(1, 'GET', '/v1/openapi.json')).body);
  const routes = globSync('docs/from-*.md').flatMap((page) => [
    ...readFileSync(page, 'utf8').matchAll(/`(\w+) (\/v1\/\S+)`/g),
  ]);
  expect(routes.length).toBeGreaterThan(0);
  for (const [route, method = '', path = ''] of routes) expect(paths[path], route).toHaveProperty(method.toLowerCase());
});

const FDU = JSON.stringify({ name: 'Door Sensor', hypervisor: 'LXD', computation_requirements: {} });

it.concurrent.each([
  'apply -f',
  'job submit',
  'chain apply -f',
  'chain plan -f',
  'architecture add',
  'strategy define',
  'up -f',
])('%s points a fog05 descriptor to its page', async (command) => {
  const file = `${command.replaceAll(' ', '')}.json`;
  writeFileSync(join(cluster().dir, file), FDU);
  const { code, err } = await cli(1, ...command.split(' '), file);
  expect(code).not.toBe(0);
  expect(err).toContain('docs/from-fog05.md');
  expect(err).not.toContain('unknown');
});

it.each(['tasks', 'jobs', 'chains', 'chain-plans', 'architectures', 'strategies', 'stacks'])(
  'POST /v1/%s points a fog05 descriptor to its page',
  async (path) => {
    const body = path === 'stacks' ? JSON.stringify({ compose: FDU }) : FDU;
    const answer = await cluster().http(1, 'POST', `/v1/${path}`, body);
    expect(answer.status).toBe(400);
    expect(JSON.parse(answer.body).error.details).toMatchObject([
      { message: expect.stringContaining('from-fog05.md') },
    ]);
  },
);
