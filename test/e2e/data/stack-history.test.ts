import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import type { StackPoint } from '#features/applications/stack-history/schemas.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { ProcessStack } from '#test/fixtures/process-stack.ts';

// The oracle is what each program finds in its volumes when it starts. Each adds its name to them when it stops.

let cluster: TestCluster;
const stackNamed = (name: string) => new ProcessStack(name, new ApiClient({ host: apiSocket(cluster.dataDir(2)) }));
const run = (line: string) => cluster.cli(1, line.split(' '));
async function ok(line: string): Promise<string> {
  const { code, stdout, stderr } = await run(line);
  expect(code, stderr).toBe(0);
  return stdout + stderr;
}
const commandIn = (output: string) => `${/(?:back to them|To undo it).*: task-org (.*)$/m.exec(output)?.[1]} --yes`;
const lines = (text: string) => text.split('\n').filter(Boolean);
const history = async (stack: string): Promise<StackPoint[]> =>
  lines((await run(`history ${stack} --format json`)).stdout).map((line) => JSON.parse(line));
const services = async (stack: string) => lines((await run(`compose -p ${stack} ps --services`)).stdout).sort();
/** The log of a task that has just started may still end with its run before. */
const finds = (stack: ProcessStack, service: string, expected: string[]) =>
  vi.waitFor(async () => expect(await stack.found(service)).toEqual(expected), { timeout: WAIT_MS, interval: 200 });

beforeAll(async () => {
  cluster = await TestCluster.start(2, 0, PATIENT);
  await until('records version 15', WAIT_MS, async () => (await cluster.cluster(2)).version.current >= 15);
});
afterAll(() => cluster.dispose());

describe.concurrent("a stack's history", () => {
  test('goes back to the volume and the services of a backup, and undoes that', async () => {
    const shop = stackNamed('shop');
    await shop.up({ db: 'a' });
    await ok('compose -p shop restart');
    await finds(shop, 'db', ['a=db']);
    const back = commandIn(await ok('backup now --stack shop'));
    await shop.up({ db: 'b', web: 'a' });

    const restored = await ok(back);
    expect(restored).toContain('web (removed)');
    await finds(shop, 'db', ['a=db']);
    expect(await services('shop')).toEqual(['db']);

    await ok(commandIn(restored));
    await finds(shop, 'db', ['b=db']);
    await finds(shop, 'web', ['a=db db web']);
  });

  test('refuses to restore only the data if a volume would be empty', async () => {
    const wiki = stackNamed('wiki');
    await wiki.up({ db: 'a' });
    const backup = await wiki.backUp('db');
    await wiki.up({ db: 'b' });
    for (const what of ['wiki --data-only', 'wiki-db'])
      expect(await run(`restore ${what} --backup ${backup} --yes`)).toMatchObject({
        code: 1,
        stderr: expect.stringContaining('wiki_b, which would be empty'),
      });
    await finds(wiki, 'db', ['b=']);
  });

  test('reaches back through down and down -v', async () => {
    const blog = stackNamed('blog');
    await blog.up({ db: 'a' });
    await ok('backup now --stack blog');
    await ok('compose -p blog down');
    const [down, manual] = await history('blog');
    expect([down?.kind, manual?.kind]).toEqual(['deletion', 'manual']);
    await ok(`restore blog --at ${down?.id} --yes`);
    await finds(blog, 'db', ['a=db']);

    await ok('compose -p blog down -v');
    await blog.up({ web: 'b' });
    const restored = await ok(`restore blog --at ${manual?.id} --yes`);
    await finds(blog, 'db', ['a=']);
    expect(await services('blog')).toEqual(['db']);
    await ok(commandIn(restored));
    await finds(blog, 'web', ['b=web']);
    expect(await services('blog')).toEqual(['web']);
  });
});
