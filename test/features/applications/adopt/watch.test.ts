import * as fs from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as delay } from 'node:timers/promises';
import { expect, it, onTestFinished, vi } from 'vitest';
import { adoptions } from '#core/state/adoptions.ts';
import { readOriginals, writeOriginals } from '#features/applications/adopt/originals/record.ts';
import { ReadingBudget } from '#core/backup/reading-budget.ts';
import { OriginalsWatch } from '#features/applications/adopt/originals/watch.ts';
import { prepareMounts } from '#features/data/project-volumes/client.ts';
import { baseSeed } from '#features/data/project-volumes/document.ts';
import { directoryTree, readManifest } from '#features/data/project-volumes/manifest.ts';
import { composeLabels } from '#test/fixtures/docker-project.ts';

const NEVER = new AbortController().signal;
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
  const tasks = new Map([['t', { spec: { name: 'shop-db', stack: 'shop', service: 'db', volumes } }]]);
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
  const cluster = { version: 12 };
  let laterMs = 0;
  const watch = new OriginalsWatch({
    ...{
      dataDir: dir,
      self: 'n1',
      budget: new ReadingBudget(),
      state: () => ({ cluster, tasks, dataSets: new Map() }),
      listContainers: async () => containers,
      seedManifest: () => readManifest(directoryTree(join(dir, 'in-git')), 'seed'),
    },
    clock: { mono: () => laterMs, wall: () => Date.now() + laterMs },
  } as never);
  const after = (ms: number) => {
    laterMs += ms;
    return watch.checkFolders();
  };
  expect([await watch.checkContainers(), await after(0)]).toEqual(['healthy', 'healthy']);
  const changes = async () => (await watch.changes('shop', true, NEVER)).items;
  return { dir, tasks, cluster, write, containers, record, watch, after, changes };
}

it('does not report the edits of an adopted folder that git has delivered', async () => {
  const { dir, tasks, write, after, changes } = await adopted();
  for (const name of ['data/added', 'in-git/added', 'in-git/deep']) fs.mkdirSync(join(dir, name), { recursive: true });
  for (const name of ['data/deep/a', 'data/added/b', 'in-git/deep/a', 'in-git/added/b']) write(name);
  expect(await after(0)).toMatchObject({ stacks: ['shop'] });
  Object.assign(tasks.get('t')?.spec.volumes[0] ?? {}, { seed: baseSeed('shop', 'v') });
  expect(await after(0)).toBe('healthy');
  write('data/deep/a', 'not pushed');
  expect(await changes()).toMatchObject([{ path: join(dir, 'data/deep/a'), remedy: expect.stringContaining(' cp ') }]);
});

it('reports an old container that runs, until the stack is ejected', async () => {
  const { cluster, containers, record, watch } = await adopted();
  Object.assign(containers[0] ?? {}, { State: 'running' });
  expect(await watch.checkContainers()).toMatchObject({
    affects: [],
    remedy: expect.stringMatching(/--restart=no shop-db-1; docker stop shop-db-1$/),
  });
  cluster.version = 11;
  expect(await watch.checkContainers()).not.toHaveProperty('stacks');
  record.phase = 'ejected';
  expect(await watch.checkContainers()).toBe('healthy');
});

it('reports an old container and a new file also after an eject on another machine', async () => {
  const { dir, containers, record, watch, tasks, write, after, changes } = await adopted();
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
  write('data/b');
  expect(await after(0)).toMatchObject({ stacks: ['shop'] });
  expect(await changes()).toMatchObject([{ remedy: expect.stringContaining('ejected on another machine') }]);
  expect(await watch.list()).toEqual([]);
});

it('reports an old file that is moved in at once, also without containers, until it has been seen', async () => {
  const { dir, containers, after, changes, watch } = await adopted();
  containers.length = 0;
  fs.renameSync(join(dir, 'scan'), join(dir, 'data/my scan'));
  expect(await after(0)).toMatchObject({ cause: expect.stringContaining('data/my scan changed') });
  expect(await changes()).toMatchObject([
    { remedy: expect.stringContaining(`cp '${dir}/data/my scan' 'db:/data/my scan'`) },
  ]);
  expect(await watch.list()).toMatchObject([{ stack: 'shop', path: join(dir, 'data') }]);
  await tick();
  const originals = (await readOriginals(dir, 'shop', 'a')) ?? expect.unreachable();
  await writeOriginals(dir, 'shop', { ...originals, seenAt: Date.now() });
  expect(await after(0)).toBe('healthy');
});

it('gives one command for a new directory, whose parent the service has', async () => {
  const { dir, write, changes } = await adopted();
  fs.mkdirSync(join(dir, 'data/new/er'), { recursive: true });
  for (const name of ['data/new/a', 'data/new/er/b']) write(name);
  expect(await changes()).toMatchObject([{ remedy: expect.stringContaining(`cp ${dir}/data/new/. db:/data/new`) }]);
});

it('does not report a file that was copied to its place, until it changes again', async () => {
  const { dir, write, watch, after } = await adopted();
  write('data/b');
  await tick();
  const copy = { stack: 'shop', path: join(dir, 'data/b'), at: Date.now() };
  await watch.noteCopy({ ...copy, target: 'db:/tmp/b' });
  expect(await after(0)).toMatchObject({ cause: expect.stringContaining('data/b changed') });
  await watch.noteCopy({ ...copy, target: 'db:/data/b' });
  expect(await after(0)).toBe('healthy');
  await tick();
  write('data/b');
  expect(await after(1000)).toMatchObject({ cause: expect.stringContaining('data/b changed') });
});

it('gives no command that copies the files of a database', async () => {
  const { dir, write, changes } = await adopted();
  for (const name of ['app.db-wal', 'app.yaml', 'deep/PG_VERSION', 'deep/a', 'deep/pg_hba.conf']) write(`data/${name}`);
  const found = await changes();
  expect(found).toHaveLength(5);
  expect(found.flatMap(({ path, remedy }) => (remedy.includes(' cp ') ? path.slice(dir.length) : []))).toEqual([
    '/data/app.yaml',
    '/data/deep/pg_hba.conf',
  ]);
});

it('reports a deletion further down when the next walk is due', async () => {
  const { dir, after } = await adopted();
  fs.rmSync(join(dir, 'data/deep/a'));
  expect(await after(0)).toBe('healthy');
  expect(await after(1000)).toMatchObject({ cause: expect.stringContaining('data/deep changed') });
  fs.rmdirSync(join(dir, 'data/deep'));
  expect(await after(1000)).toBe('healthy');
});

it('reports an edit of a copied file after a minute, but not one that changes nothing', async () => {
  const { write, after, changes } = await adopted();
  write('conf/a');
  expect(await after(1000)).toBe('healthy');
  expect(await changes()).toMatchObject([{ remedy: expect.stringContaining('task-org up') }]);
  expect(await after(60_000)).toMatchObject({ cause: expect.stringContaining('conf/a changed') });
  await tick();
  write('conf/a', 'old');
  expect(await after(60_000)).toBe('healthy');
});

it.each(['', '{', 'null', '{"version":2}'])('takes the damaged record %j for none', async (text) => {
  const { dir, write } = await adopted();
  write('adopted/shop.json', text);
  expect(await readOriginals(dir, 'shop', 'a')).toBeUndefined();
});
