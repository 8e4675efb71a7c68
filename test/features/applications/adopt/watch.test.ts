import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { expect, it, onTestFinished, vi } from 'vitest';
import { adoptions } from '#core/state/adoptions.ts';
import { readOriginals, writeOriginals } from '#features/applications/adopt/originals/record.ts';
import { OriginalsWatch } from '#features/applications/adopt/originals/watch.ts';
import { prepareMounts } from '#features/data/project-volumes/client.ts';
import { TaskOrgError } from '#model/errors.ts';
import { composeLabels } from '#test/fixtures/docker-project.ts';

/** Longer than a tick of the file system's clock. */
const tick = () => delay(25);

/** A stack that an earlier release has adopted: `data` is replicated, and `conf` is copied. */
async function adopted() {
  const dir = fs.realpathSync(fs.mkdtempSync(join(tmpdir(), 'task-org-watch-')));
  onTestFinished(() => fs.rmSync(dir, { recursive: true }));
  const write = (name: string, text = 'new') => fs.writeFileSync(join(dir, name), text);
  for (const name of ['data/deep', 'conf']) fs.mkdirSync(join(dir, name), { recursive: true });
  for (const name of ['data/deep/a', 'conf/a', 'scan']) write(name, 'old');
  const mounts = [{ type: 'bind', source: join(dir, 'conf'), target: '/conf', readOnly: true }] as const;
  const { fields } = await prepareMounts({ name: 'shop', directory: dir }, [
    { name: 'db', taskName: 'shop-db', replicas: 1, mounts },
  ]);
  const volumes = [{ name: 'v', path: '/data', subPath: 'content' }, ...(fields.get('db')?.volumes ?? [])];
  const tasks = new Map([
    ['t', { spec: { name: 'shop-db', stack: 'shop', service: 'db', replicas: 1, backup: {}, volumes } }],
  ]);
  const container = (name: string, service: string, State: string) => ({
    Names: [`/${name}`],
    State,
    Created: 0,
    Labels: composeLabels('shop', service),
    Mounts: ['data', 'conf'].map((one) => ({ Source: join(dir, one), Destination: `/${one}` })),
  });
  const containers = [container('shop-db-1', 'db', 'exited'), container('orphan', 'gone', 'running')];
  await tick();
  const record = { phase: 'adopted', node: 'n1', attempt: 'a', at: Date.now() };
  await tick();
  const spy = vi.spyOn(adoptions, 'all').mockReturnValue(new Map([['shop', record]]) as never);
  onTestFinished(() => spy.mockRestore());
  const makeLive = vi.fn(async () => {});
  const state = () => ({ tasks });
  const watch = new OriginalsWatch({
    dataDir: dir,
    self: 'n1',
    state,
    listContainers: async () => containers,
    makeLive,
  } as never);
  expect(await watch.checkContainers()).toBe('healthy');
  return { dir, tasks, write, containers, record, watch, makeLive };
}

it('reports an old container that runs, until the stack is ejected', async () => {
  const { containers, record, watch } = await adopted();
  Object.assign(containers[0] ?? {}, { State: 'running' });
  expect(await watch.checkContainers()).toMatchObject({
    affects: [],
    remedy: expect.stringMatching(/--restart=no shop-db-1; docker stop shop-db-1$/),
    stacks: ['shop'],
  });
  record.phase = 'ejected';
  expect(await watch.checkContainers()).toBe('healthy');
});

it('reports an old container also after an eject on another machine', async () => {
  const { dir, containers, record, watch, tasks, makeLive } = await adopted();
  await writeOriginals(dir, 'shop', {
    version: 1,
    attempt: 'a',
    containers: ['shop-db-1'],
    paths: [{ path: join(dir, 'data'), volume: 'v' }],
  });
  tasks.clear();
  Object.assign(record, { phase: 'ejected', node: 'n2', attempt: 'b' });
  expect(await watch.checkContainers()).toBe('healthy');
  Object.assign(containers[0] ?? {}, { State: 'running' });
  expect(await watch.checkContainers()).toMatchObject({
    remedy: expect.stringMatching(/docker stop shop-db-1$/),
    stacks: ['shop'],
  });
  await watch.checkFolders();
  expect(makeLive).not.toHaveBeenCalled();
  expect(await watch.list()).toEqual([]);
});

it('reports a container outside the project that uses one of its old volumes', async () => {
  const { dir, containers, watch } = await adopted();
  const paths = [{ path: join(dir, 'data'), volume: 'v', dockerVolume: 'shop_data' }];
  await writeOriginals(dir, 'shop', { version: 1, attempt: 'a', containers: [], paths });
  Object.assign(containers[1] ?? {}, { Mounts: [{ Name: 'shop_data' }] });
  expect(await watch.checkContainers()).toMatchObject({ remedy: expect.stringMatching(/docker stop orphan$/) });
});

it('makes the folder of an earlier adoption live once, as of the time of its copy', async () => {
  const { dir, watch, record, makeLive } = await adopted();
  expect(await watch.checkFolders()).toBe('healthy');
  expect(await watch.checkFolders()).toBe('healthy');
  expect(makeLive.mock.calls).toMatchObject([
    [{ directory: join(dir, 'data'), stack: 'shop', volume: 'v', subPath: 'content', copiedAt: record.at }],
  ]);
});

it('gives an old container that runs no present files', async () => {
  const { containers, watch, makeLive } = await adopted();
  Object.assign(containers[0] ?? {}, { State: 'running' });
  await watch.checkFolders();
  expect(makeLive).not.toHaveBeenCalled();
});

it('reports a folder that cannot become live, and tries again', async () => {
  const { watch, makeLive } = await adopted();
  makeLive.mockRejectedValueOnce(new TaskOrgError('refused', 'it overlaps a disk'));
  expect(await watch.checkFolders()).toMatchObject({ cause: expect.stringContaining('it overlaps a disk') });
  expect(await watch.checkFolders()).toBe('healthy');
  expect(makeLive).toHaveBeenCalledTimes(2);
});

it.each(['', '{', 'null', '{"version":2}'])('takes the damaged record %j for none', async (text) => {
  const { dir, write } = await adopted();
  write('adopted/shop.json', text);
  expect(await readOriginals(dir, 'shop', 'a')).toBeUndefined();
});
