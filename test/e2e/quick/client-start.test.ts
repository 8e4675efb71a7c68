import { execFile } from 'node:child_process';
import { once } from 'node:events';
import {
  chmodSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  rmSync,
  statSync,
  utimesSync,
  writeFileSync,
} from 'node:fs';
import { createServer } from 'node:http';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { promisify } from 'node:util';
import { expect, it, onTestFinished } from 'vitest';
import { VERSION } from '#model/version.ts';
import { VERSION_HEADER } from '#model/wire.ts';

const DIST = join(import.meta.dirname, '../../../dist');

/** A home with a project, and a peer that has the project's service without replicas. */
async function scene() {
  const home = mkdtempSync(join(tmpdir(), 'client-start-'));
  writeFileSync(join(home, 'compose.yaml'), 'name: shop\nservices: { web: { image: nginx } }\n');
  const requests: string[] = [];
  const peer = createServer(({ url = '' }, response) => {
    requests.push(new URL(url, 'http://peer').pathname);
    response.setHeader(VERSION_HEADER, VERSION);
    response.end(JSON.stringify({ tasks: [{ id: 'one', name: 'shop-web', service: 'web', slots: [] }] }));
  }).listen(join(home, 'api.sock'));
  await once(peer, 'listening');
  onTestFinished(() => {
    peer.close();
    rmSync(home, { recursive: true });
  });
  const run = async (line: string, HOME = home): Promise<string> => {
    const args = [join(DIST, 'task-org.js'), '--data-dir', home, ...line.split(' ')];
    const result = promisify(execFile)(process.execPath, args, { cwd: home, env: { HOME } });
    const { stdout, stderr } = await result.catch((failure: { stdout: string; stderr: string }) => failure);
    return stdout + stderr;
  };
  const base = join(home, '.cache/task-org');
  const build = (): string => join(base, readdirSync(base).find((name) => name.startsWith('client-')) ?? '');
  /** The cache has a file for each chunk that was loaded. */
  const chunks = (): string[] => readdirSync(build()).filter((name) => name.endsWith('.js'));
  return { home, requests, run, base, build, chunks };
}

it.each([
  ['compose ps', /^NAME /],
  ['compose -f compose.yaml logs web', /^$/],
  ['compose exec web true', /service web is not running/],
])('%s loads little code, and asks for the stack once', async (line, output) => {
  const { run, chunks, requests } = await scene();
  expect(await run(line)).toMatch(output);
  expect(requests).toEqual(['/v1/stacks/shop']);
  // One import of a schema adds over 300 kB, and the other commands of compose more.
  expect(chunks().reduce((sum, name) => sum + statSync(join(DIST, name)).size, 0)).toBeLessThan(550_000);
  expect(chunks().length).toBeLessThan(80);
});

it('uses the code that it has cached, and replaces what is damaged', async () => {
  const { run, build, chunks } = await scene();
  const output = await run('compose ps');
  const files = chunks().map((name) => join(build(), name));
  const damaged = files.slice(0, 2);
  for (const [i, file] of damaged.entries()) writeFileSync(file, Buffer.alloc(i * statSync(file).size));
  for (const file of files) utimesSync(file, 0, 0);
  expect(await run('compose ps')).toBe(output);
  expect(files.filter((file) => statSync(file).mtimeMs > 0)).toEqual(damaged);
});

it('keeps the caches of three builds', async () => {
  const { run, base } = await scene();
  for (const age of [1, 2, 3]) {
    mkdirSync(join(base, `${age}`), { recursive: true, mode: 0o700 });
    utimesSync(join(base, `${age}`), 0, 1000 - age);
  }
  await run('compose ps');
  expect(readdirSync(base).sort()).toEqual(['1', '2', expect.stringMatching(/^client-/)]);
});

it('works without a cache if others could write it, or if there is no home', async () => {
  const { home, run, build, chunks } = await scene();
  const output = await run('compose ps');
  for (const name of chunks()) rmSync(join(build(), name));
  chmodSync(build(), 0o777);
  expect(await run('compose ps')).toBe(output);
  expect(chunks()).toEqual([]);
  expect(await run('compose ps', join(home, 'missing'))).toBe(output);
  expect(existsSync(join(home, 'missing'))).toBe(false);
});
