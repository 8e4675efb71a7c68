import { describe, expect, it } from 'vitest';
import { dueConversions, SETTLED_MS, whyNotReplicated } from '#features/data/replication/core/conversions.ts';
import { protectBeforeFirstStart } from '#features/data/replication/service/first-start.ts';
import { documentOf } from '#model/task-document-of.ts';
import { assign, START } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';
import type { Command } from '#model/commands.ts';
import type { NodeFacts } from '#model/facts.ts';
import { wallMs } from '#model/ids.ts';
import type { SlotRecord } from '#model/records.ts';

type Document = { name: string; [field: string]: unknown };

const TWO = { copies: 2, minCopies: 1 };
const BARE = { name: 'db', image: 'postgres:17' };
const DB = { ...BARE, volumes: ['data:/data'] };
const IMAGE_VOLUMES = [{ name: 'image-data-0123abcd', path: '/data', readOnly: false }];

async function cluster() {
  const api = await recordsApi(15);
  const facts = api.ctx.driver.clusterView().facts as unknown as Map<string, NodeFacts>;
  const setCapable = (canReplicate: boolean) => {
    for (const [id, one] of facts) facts.set(id, { ...one, resources: { ...one.resources, canReplicate } as never });
  };
  /** Creates the task, and reports it as running on n1 since START. */
  const start = async (document: Document) => {
    const { id } = await api.call('POST', '/tasks', document);
    const slot = () => api.task(document.name).slots[0] as SlotRecord;
    api.run(assign(id, 0, slot().generation.g + 1, 'n1'));
    const replica = { taskId: id, ...slot(), state: 'running', health: 'none', startedAt: START };
    const n1 = facts.get('n1') as NodeFacts;
    facts.set('n1', { ...n1, copies: [...n1.copies, replica as never] });
    return id;
  };
  const view = (afterMs = SETTLED_MS) => ({ ...api.ctx.driver.clusterView(), wall: wallMs(START + afterMs) });
  return { ...api, setCapable, start, view };
}

describe('the first start of a task whose image declares volumes', () => {
  async function firstStart(document: Document, { volumes = IMAGE_VOLUMES, isCapable = true } = {}) {
    const api = await cluster();
    api.setCapable(isCapable);
    const taskId = await api.start(document);
    const cancel = new AbortController();
    const { driver, clock } = api.ctx;
    const propose = (command: Command) => driver.propose(command).finally(() => cancel.abort());
    const ctx = { clock, driver: { ...driver, peer: { ...driver.peer, self: 'n1' }, propose } };
    const runtime = { imageVolumes: async () => volumes };
    const started = protectBeforeFirstStart(ctx as never, { taskId } as never, runtime as never, cancel.signal);
    const hasRun = await started.then(
      () => true,
      () => false,
    );
    return { ...api, hasRun, db: api.task('db') };
  }

  it('waits until the task is replicated and exclusive, and the same document then changes nothing', async () => {
    const { hasRun, db, call } = await firstStart(BARE);
    expect(hasRun).toBe(false);
    expect(db).toMatchObject({
      spec: { replication: TWO, onPartition: 'stop', backup: { everyMs: 60_000 } },
      imageVolumes: IMAGE_VOLUMES,
      slots: [{ state: { kind: 'pending', neverHeld: true } }],
    });
    expect(db.update).toBeUndefined();
    expect(await call('PUT', '/tasks/db', BARE)).toMatchObject({ changed: false });
  });

  it.each([
    [{ ...BARE, replication: 'none' }, true],
    [BARE, false],
  ])('gets only backups with %j, if the machines can replicate: %s', async (document, isCapable) => {
    const { db, call } = await firstStart(document, { isCapable });
    expect([db.spec.replication, db.spec.backup?.everyMs, db.spec.onPartition]).toEqual([undefined, 10_000, 'stop']);
    expect(await call('PUT', '/tasks/db', document)).toMatchObject({ changed: false });
  });

  it.each([{ backup: 'off' }, { onPartition: 'keep' }, { autoRemove: true }, { mode: 'global' }])(
    'changes nothing with %j',
    async (fields) => {
      const { hasRun, db } = await firstStart({ ...BARE, ...fields });
      expect([hasRun, db.specVersion, db.spec.backup]).toEqual([true, 1, undefined]);
    },
  );

  it('leaves a task without volumes as it is', async () => {
    const { hasRun, db } = await firstStart(BARE, { volumes: [] });
    expect([hasRun, db.spec.backup, db.specVersion]).toEqual([true, undefined, 1]);
  });
});

it.each([BARE, DB, { ...BARE, backup: 'off' }, { ...BARE, onPartition: 'keep' }, { ...DB, replication: 'none' }])(
  'the exported document of %j makes the same choices',
  async (document) => {
    const { call, task } = await cluster();
    await call('POST', '/tasks', document);
    await call('POST', '/tasks', { ...documentOf(task('db').spec), name: 'restored' });
    expect(task('restored').spec).toEqual({ ...task('db').spec, name: 'restored' });
  },
);

describe('an existing task', () => {
  it('is due once its machine can replicate and it has run for a while', async () => {
    const { start, setCapable, view, task } = await cluster();
    setCapable(false);
    await start(DB);
    expect([dueConversions(view()), whyNotReplicated(view(), task('db'))]).toEqual([[], 'machine']);
    setCapable(true);
    expect([dueConversions(view(SETTLED_MS - 1)), whyNotReplicated(view(), task('db'))]).toEqual([[], 'not-yet']);
    expect(dueConversions(view())).toMatchObject([{ spec: { name: 'db', replication: TWO } }]);
  });

  it('waits for the conversion before it, and is never converted against its settings', async () => {
    const { start, setCapable, view, run, task } = await cluster();
    setCapable(false);
    for (const name of ['first', 'second']) await start({ ...DB, name });
    for (const [i, fields] of [{ replication: 'none' }, { backup: 'off' }, { onPartition: 'keep' }].entries())
      await start({ ...DB, name: `other${i}`, ...fields });
    setCapable(true);
    const due = dueConversions(view());
    expect(due.map(({ spec }) => spec.name)).toEqual(['first', 'second']);
    expect(run({ type: 'task.update', taskId: task('first').id, spec: due[0]?.spec as never })).toEqual({ ok: true });
    expect(dueConversions(view())).toEqual([]);
  });

  it('stores a choice of none without a restart, and drops it with its line', async () => {
    const { start, setCapable, view, call, task } = await cluster();
    setCapable(false);
    await start(DB);
    setCapable(true);
    expect(await call('PUT', '/tasks/db/replication', { replication: 'none' })).toMatchObject({ action: 'adjust' });
    expect([task('db').specVersion, dueConversions(view())]).toEqual([1, []]);
    await call('PUT', '/tasks/db', DB);
    expect([task('db').specVersion, dueConversions(view()).length]).toEqual([1, 1]);
  });
});
