import { execFileSync } from 'node:child_process';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { afterAll, beforeAll, describe, expect, test } from 'vitest';
import { apiSocket } from '#chaos/scenario/peer-command.ts';
import { until } from '#chaos/scenario/until.ts';
import { ApiClient } from '#client/api-client.ts';
import { TestCluster, WAIT_MS } from '#test/fixtures/cluster.ts';
import { PATIENT } from '#test/fixtures/environment.ts';
import { ProcessStack } from '#test/fixtures/process-stack.ts';

// The oracle is what each program has written to its volumes while it stopped, and what it finds there when it starts.

let cluster: TestCluster;
const stackNamed = (name: string) => new ProcessStack(name, new ApiClient({ host: apiSocket(cluster.dataDir(2)) }));
const run = (line: string) => cluster.cli(1, line.split(' '));
async function ok(line: string): Promise<string> {
  const { code, stdout, stderr } = await run(line);
  expect(code, stderr).toBe(0);
  return stdout + stderr;
}
const names = async (args: string): Promise<string[]> => (await ok(`volume ls -q ${args}`)).split('\n').filter(Boolean);
const scratch = (name: string): string => join(cluster.dataDir(1), name);
async function logOf(volume: string): Promise<string> {
  await ok(`volume cp ${volume}:/log ${scratch(volume)}`);
  return readFileSync(scratch(volume), 'utf8');
}
/** Runs the last `restore` that a command has printed with this flag. */
const follow = (output: string, flag: string) =>
  ok(`${new RegExp(`task-org (restore \\S+ ${flag} \\w+)$`, 'm').exec(output)?.[1]} --yes`);

beforeAll(async () => {
  cluster = await TestCluster.start(2, 0, PATIENT);
  await until('records version 15', WAIT_MS, async () => (await cluster.cluster(2)).version.current >= 15);
});
afterAll(() => cluster.dispose());

describe.concurrent('a volume by its name', () => {
  test('is read, written and removed after down, and the other one of its service stays', async () => {
    const shop = stackNamed('shop');
    await shop.up({ db: 'a b' });
    expect(await ok('volume ls shop')).toMatch(/^shop_a +shop\/db:\/a /m);
    expect(await run('volume rm shop_a -y')).toMatchObject({ code: 1, stderr: expect.stringContaining('in use') });
    await ok('compose -p shop stop');
    writeFileSync(scratch('note'), 'mine');
    await ok(`volume cp ${scratch('note')} shop_b:/`);
    await shop.down();

    expect(await names('shop --filter dangling=true')).toEqual(['shop_a', 'shop_b']);
    expect(JSON.parse(await ok('volume inspect shop_b'))).toMatchObject([{ name: 'shop_b', id: 'shop-db.0' }]);
    expect(await ok('volume files shop_b')).toMatch(/ \/log\n.* \/note\n$/);
    expect(await logOf('shop_a')).toBe('db\n');
    const { stdout: input } = await run('volume export shop_b');
    expect(execFileSync('tar', ['-xO', 'shop_b/note'], { input, encoding: 'utf8' })).toBe('mine');
    expect((await run(`volume cp shop_a:/../shop_b/note ${scratch('outside')}`)).code).not.toBe(0);

    const removed = await ok('volume rm shop_a -y');
    expect(await names('shop')).toEqual(['shop_b']);
    // Only earlier backups have it now.
    expect(await logOf('shop_a')).toBe('db\n');
    await shop.up({ db: 'a b' });
    expect(await shop.found('db')).toEqual(['a=', 'b=db']);
    await follow(removed, '--trash');
    await shop.up({ db: 'a b' });
    expect(await shop.found('db')).toEqual(['a=db', 'b=db']);
  });

  test.each([
    ['blog', { db: 'a' }, { db: 'b' }],
    ['wiki', { db: 'a', web: 'a' }, { db: 'b', web: 'b' }],
  ])('outlives the move of its services to another one, in %s', async (name, before, after) => {
    const stack = stackNamed(name);
    const volume = `${name}_a`;
    await stack.up(before);
    await stack.up(after, { removeOrphans: true });
    await ok(`compose -p ${name} restart`);
    expect(await names(`${name} --filter dangling=true`)).toEqual([volume]);
    const written = await logOf(volume);
    expect(written).toContain('db\n');

    const removed = await ok(`volume rm ${volume} -y`);
    await stack.up(after);
    expect(await names(name)).toEqual([`${name}_b`]);
    expect((await stack.found('db')).join()).toContain('db');
    await stack.up(before);
    expect(await stack.found('db')).toEqual(['a=']);

    await follow(removed, '--trash');
    await follow(removed, '--backup');
    await ok(`compose -p ${name} restart`);
    await stack.up(before);
    expect((await stack.found('db')).join()).toContain(`a=${written.trim().replaceAll('\n', ' ')}`);
  });

  test('is listed once after its service was renamed, and no outdated copy outlives its removal', async () => {
    const lab = stackNamed('lab');
    await lab.up({ old: 'a' });
    await lab.up({ web: 'a' }, { removeOrphans: true });
    await lab.down();
    expect(await names('lab')).toEqual(['lab_a']);
    expect(await logOf('lab_a')).toBe('old\nweb\n');
    await ok('volume rm lab_a -y');
    await lab.up({ web: 'a' });
    expect(await lab.found('web')).toEqual(['a=']);
  });
});
