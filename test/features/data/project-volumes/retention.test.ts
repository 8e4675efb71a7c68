import { expect, it } from 'vitest';
import { liveRoots } from '#core/backup/repair.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { projectVolumesCore } from '#features/data/project-volumes/core.ts';
import { rollingUpdatesCore } from '#features/applications/rolling-updates/core.ts';
import { rollBack } from '#features/applications/rolling-updates/rollback.ts';
import { secretsCore } from '#features/applications/secrets/core.ts';
import { hasSecret, SECRET_LIMITS, SECRET_TABLES } from '#features/applications/secrets/model.ts';
import { dataSetOf } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, taskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import type { ApiContext } from '#services/api/context.ts';
import { hiddenVolumeWarnings } from '#services/api/volume-warnings.ts';
import { type Draft, init, rootOf, START, submit, taken, update } from '#test/core/state/fixtures.ts';

function records(spec: Partial<TaskSpec>) {
  const state = createState(createCatalog([rollingUpdatesCore, projectVolumesCore, secretsCore]));
  const run = (draft: Draft) =>
    apply(state, logIndex(state.applied + 1), { ...draft, by: 'n1', at: START } as Command).result;
  const founding = init as Extract<Draft, { type: 'cluster.init' }>;
  run({ ...founding, cluster: { ...founding.cluster, version: 8 } });
  run(submit('app', spec));
  const send = (name: string, body: object) => run({ type: 'feature', name, body });
  return { state, run, send, task: () => state.tasks.get(taskId('app')) as TaskRecord };
}

it('keeps the project files of tasks and of their revisions', () => {
  const seed = (n: number) => `files-${'0'.repeat(12)}-00000000-${String(n).padStart(32, '0')}`;
  const { state, run, send } = records({ volumes: [{ name: 'conf', path: '/conf', readOnly: true, seed: seed(1) }] });
  const store = (n: number) =>
    send('mounts.store', { set: dataSetOf(seed(n), 0), backup: { ...taken(n, 1, 1), parent: null } });
  store(1);
  expect(run({ type: 'backup.drop', set: dataSetOf(seed(1), 0), roots: [], all: true })).toMatchObject({
    code: 'refused',
  });
  run(update('app', {}));
  for (let n = 2; n < 15; n++) store(n);
  expect([1, 2, 14].map((n) => liveRoots(state).has(rootOf(n)))).toEqual([true, false, true]);
});

it("never prunes a revision's secret, and refuses a rollback once it was removed by hand", async () => {
  const { state, run, send, task } = records({ secrets: [{ source: 'key-0' }] });
  run(update('app', {}));
  send('rollout.advance', { taskId: 'app', revision: 2, step: { action: 'complete' } });
  for (let n = 0; n < SECRET_LIMITS.unusedVersions + 5; n++) {
    const record = { name: `key-${n}`, versionOf: 'key', createdAt: n, sealed: new Uint8Array(1) };
    send('secret.create', { kind: 'secret', record, replace: false });
  }
  expect(['key-0', 'key-1'].map((name) => SECRET_TABLES.secret.all(state).has(name))).toEqual([true, false]);
  expect(send('secret.remove', { kind: 'secret', name: 'key-0' })).toMatchObject({ ok: true });
  const ctx = { driver: { peer: { state: () => state } } } as unknown as ApiContext;
  await expect(rollBack(ctx, task(), { to: 1 }, hasSecret)).rejects.toThrow('uses the removed secret key-0');
});

it('refuses a rollback to a host path that was imported since', async () => {
  const { state, run, send, task } = records({ binds: [{ source: '/srv/db/files', target: '/db', readOnly: false }] });
  run(update('app', { volumes: [{ name: 'db', path: '/db', readOnly: false, importedFrom: '/srv/db' }] }));
  send('rollout.advance', { taskId: 'app', revision: 2, step: { action: 'complete' } });
  const ctx = { driver: { peer: { state: () => state } } } as unknown as ApiContext;
  await expect(rollBack(ctx, task(), { to: 1 }, hasSecret)).rejects.toThrow('binds /srv/db, which is outdated');
});

it("warns when an update mounts a volume over the image's", () => {
  const task = { ...records({}).task(), imageVolumes: [{ name: 'image-db-0123abcd', path: '/db', readOnly: false }] };
  const at = (path: string) =>
    hiddenVolumeWarnings(task, { ...task.spec, volumes: [{ name: 'data', path, readOnly: false }] });
  expect(at('/db/')).toEqual([expect.stringContaining('task-org volume cp app:/db')]);
  expect(at('/other')).toEqual([]);
});
