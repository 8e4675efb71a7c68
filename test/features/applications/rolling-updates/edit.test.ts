import { describe, expect, it, vi } from 'vitest';
import type { Definition, EditView } from '#features/applications/rolling-updates/schemas.ts';
import { openEnv } from '#features/applications/secrets/cipher.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

const WEB = {
  name: 'web',
  image: 'nginx:1',
  args: ['--wait', '1000ms', ''],
  env: { MODE: 'a', VERSION: '1.10', ON: 'true', EMPTY: '', TEXT: ' two\nlines: #\n', NULL: 'null' },
  memory: 300_000_001,
  ports: ['8080:80'],
  volumes: ['data:/data'],
  secrets: ['key'],
  backup: { every: '90500ms', keep: 3 },
  healthCheck: { command: 'true', interval: '90s' },
  stopSignal: 'SIGTERM',
  labels: { memory: '5000ms' },
};
const SHOP = `
name: shop
services:
  db:
    image: postgres:17
    environment: { PASSWORD: swordfish, MODE: a }
    secrets: [key]
    volumes: ['data:/data']
  web:
    image: nginx:1
    depends_on: [db]
    volumes: ['shared:/srv']
  worker:
    image: busybox:1
    volumes: ['shared:/srv']
  cache:
    image: redis:7
secrets:
  key: { environment: KEY }
volumes: { data: {}, shared: {} }
`;
const PIN = {
  id: `sha256:${'1'.repeat(64)}`,
  fingerprint: '1'.repeat(32),
  platform: 'linux/amd64',
  builtAt: 1,
  source: '',
  newestSeenAt: 1,
};

async function editor(path: string, deployPath: string, body: object) {
  const api = await recordsApi();
  await api.call('POST', '/secrets', { name: 'key', data: '' });
  expect(await api.call('POST', deployPath, body)).not.toHaveProperty('error');
  const read = (): Promise<Definition> => api.call('GET', `${path}/definition`);
  const opened = await read();
  const edit = (from: string | RegExp, to: string, more = {}): Promise<EditView & { error?: Error }> =>
    api.call('PUT', `${path}/definition`, { ...opened, text: opened.text.replace(from, to), ...more });
  /** Runs `other` between the route's own check and its proposal. */
  const overtake = (other: () => Promise<unknown>): void => {
    const { propose } = api.ctx.driver;
    vi.spyOn(api.ctx.driver, 'propose').mockImplementationOnce((command) => other().then(() => propose(command)));
  };
  return { ...api, ...opened, read, edit, overtake };
}
const editTask = (document: object = WEB) => editor('/tasks/web', '/tasks', document);
const editStack = () => editor('/stacks/shop', '/stacks', { compose: SHOP, env: 'KEY=hunter2' });

describe('editing a task', () => {
  it('changes nothing for the same text, or in a preview', async () => {
    const { edit, state } = await editTask();
    const { applied } = state;
    expect(await edit('name: web', '# a comment\nname: "web"')).toEqual({ changed: false, steps: [], warnings: [] });
    expect((await edit('MODE: (hidden)', 'MODE: b', { dryRun: true })).steps).toEqual([
      { task: 'web', action: 'update', restarts: true, fields: [{ path: 'env.MODE', before: '(hidden)', after: 'b' }] },
    ]);
    expect(state.applied).toBe(applied);
  });

  it('keeps every other field, and the version of the image', async () => {
    const { ctx, edit, run, task } = await editTask();
    expect(run({ type: 'task.pin', taskId: task('web').id, specVersion: 1, pins: [PIN] })).toEqual({ ok: true });
    vi.spyOn(ctx.images, 'resolve').mockImplementation(async (spec) => ({
      ...spec,
      imagePins: [{ ...PIN, builtAt: 2 }],
    }));
    const { spec } = task('web');
    expect(await edit('MODE: (hidden)', 'MODE: b')).toMatchObject({ changed: true });
    expect(task('web').spec).toEqual({ ...spec, env: { ...WEB.env, MODE: 'b' }, imagePins: [PIN] });
  });

  it('backs up a first volume, and warns of a dropped one', async () => {
    const plain = await editTask({ name: 'web', image: 'nginx:1' });
    expect(plain.text).toBe('name: web\nimage: nginx:1\nreplicas: 1\n');
    await plain.edit(/$/, 'volumes: [data:/data]');
    expect(plain.task('web').spec).toMatchObject({ onPartition: 'stop', backup: expect.anything() });
    expect((await (await editTask()).edit('name: data', 'name: other')).warnings.join()).toContain("volume 'data'");
  });

  it.each([
    ['replicas: 1', 'replicas: many', /replicas.*line \d/],
    [/$/, '\n---\nname: second', /one task document, found 2/],
    [/$/, 'stack: shop', /another stack/],
    [/$/, 'a: [', /line \d/],
  ])('refuses %s as %s', async (from, to, message) => {
    expect(JSON.stringify((await (await editTask()).edit(from, to)).error)).toMatch(message);
  });

  it('refuses an edit of an older version, also if it is overtaken on its way', async () => {
    const { call, edit, overtake, task } = await editTask();
    overtake(() => call('PUT', '/tasks/web', { ...WEB, replicas: 1, priority: 5 }));
    for (const dryRun of [false, true])
      expect((await edit('MODE: (hidden)', 'MODE: b', { dryRun })).error?.message).toContain(
        'changed after this edit began',
      );
    expect(task('web').spec).toMatchObject({ priority: 5, env: { MODE: 'a' } });
  });
});

describe('editing a stack', () => {
  it('shows no values, and changes only the edited service', async () => {
    const { ctx, edit, run, state, task, text } = await editStack();
    expect(text).not.toMatch(/swordfish|hunter2|sealed/);
    run({ type: 'task.desire', taskId: task('shop-cache').id, desired: 'stopped', restart: false });
    const before = new Map(state.tasks);
    const { applied } = state;
    expect(await edit('', '')).toEqual({ changed: false, steps: [], warnings: [] });
    expect(state.applied).toBe(applied);
    const { spec, id } = task('shop-db');
    expect((await edit('MODE: (hidden)', 'MODE: b')).steps).toEqual([
      {
        task: 'shop-db',
        action: 'update',
        restarts: true,
        fields: [{ path: 'env.MODE', before: '(hidden)', after: 'b' }],
      },
    ]);
    expect(openEnv(ctx.dataKeys, 'shop', task('shop-db').spec.env)).toEqual({ PASSWORD: 'swordfish', MODE: 'b' });
    expect({ ...task('shop-db').spec, env: spec.env }).toEqual(spec);
    expect(state.tasks).toEqual(before.set(id, task('shop-db')));
  });

  it('keeps a shared volume with its owner', async () => {
    const { edit, state, task } = await editStack();
    const [{ spec }, { size }] = [task('shop-worker'), state.tasks];
    expect((await edit('busybox:1', 'busybox:2')).steps).toMatchObject([{ task: 'shop-worker', action: 'update' }]);
    expect([task('shop-worker').spec, state.tasks.size]).toEqual([{ ...spec, image: 'busybox:2' }, size]);
  });

  it('removes and adds services', async () => {
    const { edit, task } = await editStack();
    const cache = /^name: shop-cache.*?---\n/s;
    expect((await edit(cache, '', { dryRun: true })).steps).toMatchObject([{ task: 'shop-cache', action: 'remove' }]);
    const copy = 'name: shop-queue\nimage: redis:7\n';
    expect(JSON.stringify(await edit(cache, `${copy}env: {A: (hidden)}\n---\n`))).toContain('no stored value');
    await edit(cache, `${copy}---\n`);
    expect([task('shop-cache'), task('shop-queue').spec.stack]).toEqual([undefined, 'shop']);
  });

  it('refuses an edit of an older version, also if it is overtaken on its way', async () => {
    const { call, edit, overtake, task } = await editStack();
    overtake(() => call('POST', '/stacks', { compose: SHOP.replace('redis:7', 'redis:8'), env: 'KEY=hunter2' }));
    for (const dryRun of [false, true])
      expect((await edit('redis:7', 'redis:6', { dryRun })).error?.message).toContain('changed after this edit began');
    expect(task('shop-cache').spec.image).toBe('redis:8');
  });
});
