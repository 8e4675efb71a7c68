import { describe, expect, it } from 'vitest';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { submitJob } from '#features/compute/jobs/core/commands.ts';
import { parseJobDocument } from '#features/compute/jobs/document.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { taskAt } from '#model/task-update.ts';
import { assign, type Draft, desire, POLICY, remove, submit } from '#test/core/state/fixtures.ts';
import { recordsApi } from '#test/fixtures/records-api.ts';

const DB = { name: 'db', image: 'postgres:17', volumes: ['data:/data'] };
const TWO = { copies: 2, minCopies: 1 };
const NONE = { replication: 'none' };
const REPLICATED: Partial<TaskSpec> = { replication: TWO, backup: POLICY, onPartition: 'stop' };

/** The task `db`, assigned to n1 unless it waits for a group. */
async function running(fields: object = {}) {
  const api = await recordsApi();
  const { id } = await api.call('POST', '/tasks', { ...DB, ...fields });
  const db = () => api.task('db');
  if (db().spec.group === undefined)
    expect(api.run(assign(id, 0, (db().slots[0]?.generation.g ?? 0) + 1, 'n1'))).toEqual({ ok: true });
  return {
    ...api,
    db,
    apply: (changes: object = {}) => api.call('PUT', '/tasks/db', { ...DB, ...changes }),
    convert: (replication: unknown, query = '') => api.call('PUT', `/tasks/db/replication${query}`, { replication }),
    rollBack: (to: number) =>
      api.run({
        type: 'feature',
        name: 'task.rollback',
        body: { taskId: id, revision: db().update?.revision, to, withData: false },
      }),
  };
}

describe('specs that come from no document', () => {
  it('are refused in a submission and in an update', async () => {
    const { run, db } = await running({ replication: 'sync' });
    expect(run(submit('raw', { ...REPLICATED, onPartition: 'keep' }))).toMatchObject({
      reason: expect.stringMatching(/^onPartition/),
    });
    const spec = { ...db().spec, replication: { copies: 2, minCopies: 3 } };
    expect(run({ type: 'task.update', taskId: db().id, spec })).toMatchObject({
      reason: expect.stringMatching(/^replication.minCopies/),
    });
  });

  it('a backup policy can be changed, but not removed or extended to the layer', async () => {
    const { call, db } = await running({ replication: 'sync' });
    const policy = (backup: unknown) => call('PUT', '/tasks/db/backup', { backup });
    expect((await policy('off')).error.message).toContain('backup: cannot be off');
    expect((await policy({ what: 'layer' })).error.message).toContain('backup.what: layer');
    await policy({ every: '5s' });
    expect(db()).toMatchObject({ specVersion: 1, spec: { replication: TWO, backup: { everyMs: 5000 } } });
  });
});

describe('an update', () => {
  it('of the settings restarts nothing, and reaches a replica that a rollout holds back', async () => {
    const { apply, db } = await running({ replication: 'sync' });
    await apply({ replication: { copies: 3, size: '1g' } });
    expect(db()).toMatchObject({ specVersion: 1, spec: { replication: { copies: 3 } } });
    await apply({ image: 'postgres:18' });
    await apply({ image: 'postgres:18', replication: { copies: 4 } });
    expect(taskAt(db(), 0)).toMatchObject({ specVersion: 1, spec: { image: DB.image, replication: { copies: 4 } } });
  });

  it('that adds or removes replication replaces the replica', async () => {
    const { apply, db } = await running(NONE);
    await apply({ replication: 'sync' });
    expect(taskAt(db(), 0)).toMatchObject({ specVersion: 2, spec: { replication: TWO } });
    await apply({ replication: 'none' });
    expect([taskAt(db(), 0).specVersion, taskAt(db(), 0).spec.replication]).toEqual([3, undefined]);
  });

  it('keeps replication unless the document says none', async () => {
    const { apply, convert } = await running();
    await convert({ copies: 3 });
    expect(await apply()).toMatchObject({ changed: false });
    expect((await apply({ backup: 'off' })).error).toMatchObject({ details: [{ path: 'backup' }] });
  });

  it('that ends replication keeps the backups that carry the data over', async () => {
    const { apply, db } = await running({ volumes: [], replication: 'sync' });
    expect((await apply({ replication: 'none', backup: 'off' })).error.message).toContain(
      'volume convert db --to none',
    );
    await apply({ volumes: [], replication: 'none' });
    expect([db().spec.replication, db().spec.backup?.everyMs]).toEqual([undefined, 60_000]);
  });
});

describe('a rollback', () => {
  it.each([NONE, { volumes: [] }])('keeps replication that revision %j did not have', async (first) => {
    const { apply, rollBack, db } = await running(first);
    await apply({ image: 'postgres:18', replication: 'sync' });
    expect(rollBack(1)).toEqual({ ok: true });
    expect(db().spec).toMatchObject({ image: DB.image, replication: TWO, onPartition: 'stop', backup: {} });
  });

  it('does not bring replication back', async () => {
    const { apply, rollBack, db } = await running({ replication: 'sync' });
    await apply({ image: 'postgres:18', replication: 'none' });
    rollBack(1);
    expect([db().spec.image, db().spec.replication]).toEqual([DB.image, undefined]);
  });

  it('to a member of a group leaves replication to the owner', async () => {
    const { apply, rollBack, db } = await running({ group: 'app' });
    await apply({ replication: 'sync' });
    rollBack(1);
    expect([db().spec.group, db().spec.replication, db().spec.backup]).toEqual(['app', undefined, undefined]);
  });
});

describe('a new task', () => {
  it('is replicated if it has volumes, unless its document or the cluster rules that out', async () => {
    const { call, task } = await recordsApi();
    let count = 0;
    const create = async (fields: object) =>
      task((await call('POST', '/tasks', { ...DB, name: `t${count++}`, ...fields })).name).spec;
    expect(await create({})).toMatchObject({ replication: TWO, backup: { everyMs: 60_000 } });
    expect(await create({ backup: '5s' })).toMatchObject({ replication: TWO, backup: { everyMs: 5000 } });
    for (const fields of [
      { replication: 'none' },
      { volumes: [] },
      { volumes: [], backup: '5s' },
      { backup: 'off' },
      { backup: { what: 'layer' } },
      { onPartition: 'keep' },
      { group: 't0' },
    ])
      expect(await create(fields)).not.toHaveProperty('replication');
    await call('PUT', '/cluster/settings', { replication: 'sync' });
    expect(await create({ volumes: [], backup: '5s' })).toMatchObject({ replication: TWO });
    await call('PUT', '/cluster/settings', { replication: 'none' });
    expect(await create({})).not.toHaveProperty('replication');
  });

  it('is the same task when its submission is repeated after the default has changed', async () => {
    const { call } = await recordsApi();
    await call('POST', '/tasks?id=once', DB);
    await call('PUT', '/cluster/settings', { replication: 'none' });
    expect(await call('POST', '/tasks?id=once', DB)).toMatchObject({ status: 'accepted' });
  });

  it('is replicated if it takes over a replicated volume', async () => {
    const { state, run, call, db } = await running({ replication: 'sync' });
    run(remove(db().id));
    const volume = { inSync: ['n1', 'n2', 'n3'], active: { chosen: '' } };
    replicatedVolumes.put({ state, puts: new Map() } as never, 'db.0', volume as never);
    await call('POST', '/tasks', DB);
    expect(db().spec.replication).toEqual({ copies: 3, minCopies: 1 });
  });

  it('is warned of too few machines', async () => {
    const { call } = await recordsApi();
    const warnings = async (name: string, fields: object) =>
      (await call('POST', '/tasks', { name, image: 'a', ...fields })).warnings;
    expect(await warnings('a', { replication: 'sync', binds: ['/srv:/srv:ro'] })).toBeUndefined();
    expect(await warnings('b', { binds: ['/srv:/srv'] })).toBeUndefined();
    expect(await warnings('c', { replication: { copies: 3, minCopies: 3 }, binds: ['/srv:/srv'] })).toEqual([
      expect.stringContaining('needs 3 machines, but 2 can hold a copy, so its writes wait'),
    ]);
  });
});

describe('the convert route', () => {
  it('changes nothing else, and nothing at all in a dry run', async () => {
    const { convert, db } = await running({ ...NONE, env: { A: 'b' }, stack: 'shop' });
    const before = db().spec;
    expect(await convert('sync', '?dryRun=true')).toMatchObject({ action: 'convert', machines: 2 });
    expect(db().spec).toEqual(before);
    await convert('sync');
    expect(db().spec).toEqual({ ...before, noReplication: undefined, replication: TWO });
    await convert('none');
    expect(db().spec).toStrictEqual(before);
  });

  it('keeps the settings that the request omits', async () => {
    const { convert, db } = await running({ replication: { copies: 2, size: '2g' } });
    expect(await convert('sync')).toMatchObject({ action: 'unchanged' });
    expect(await convert({ minCopies: '2' })).toMatchObject({ action: 'adjust', warnings: [] });
    expect(db()).toMatchObject({ specVersion: 1, spec: { replication: { minCopies: 2, sizeBytes: 2 ** 31 } } });
    expect((await convert({ size: '1g' })).warnings).toEqual([expect.stringContaining('never shrinks')]);
    expect((await convert({ minCopies: 3 })).error.details).toMatchObject([{ path: 'replication.minCopies' }]);
    expect((await convert({ copis: 3 })).error.details).toMatchObject([{ path: 'replication.copis' }]);
  });

  it("converts a member's owner, and leaves a stopped task stopped", async () => {
    const { call, run, db } = await running({ backup: 'off' });
    await call('POST', '/tasks', { ...DB, name: 'worker', group: 'db' });
    run(desire(db().id, 'stopped'));
    expect(await call('PUT', '/tasks/worker/replication', { replication: 'sync' })).toMatchObject({ name: 'db' });
    expect(db()).toMatchObject({ desired: 'stopped', spec: { replication: TWO, backup: { everyMs: 60_000 } } });
  });
});

it('a job follows the same rules', async () => {
  const job = (fields: object) => parseJobDocument({ image: 'a', replication: 'sync', ...fields }, 'batch');
  expect(job({ backup: 'off' })).toMatchObject({ issues: [{ path: 'backup' }] });
  const parsed = job({});
  const command: Draft = {
    type: 'feature',
    name: submitJob.name,
    body: { spec: parsed.ok && parsed.spec, requestId: 'r' },
  };
  expect((await recordsApi()).run(command)).toEqual({ ok: true });
});
