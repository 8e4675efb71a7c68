import { describe, expect, it } from 'vitest';
import { backupsStoredOn, liveRoots } from '#core/backup/repair.ts';
import { adoptions } from '#core/state/adoptions.ts';
import { createCatalog, checkStatePair } from '#core/state/catalog.ts';
import { discardedVolumes, replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { createState, dumpState, restoreState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { taskNamed } from '#core/state/task-named.ts';
import {
  dropTrash,
  encodeDeletion,
  isTrashedVolume,
  TRASH_LIMITS,
  trashContents,
  trashEntries,
  trashOn,
} from '#core/state/trash.ts';
import { deploymentCommands } from '#features/applications/compose/core/commands.ts';
import { type DeletedSet, removeStack } from '#features/applications/compose/core/removal.ts';
import { revisionsOf, stageFiles } from '#features/applications/compose/core/revisions.ts';
import { stacks } from '#features/applications/compose/model.ts';
import { createSecret, removeSecret } from '#features/applications/secrets/core.ts';
import { hasSecret, SECRET_TABLES } from '#features/applications/secrets/model.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { removeSeeds, storeSnapshot } from '#features/data/project-volumes/core.ts';
import { seedPrefix } from '#features/data/project-volumes/document.ts';
import { activateVolume, createVolume, markSaved } from '#features/data/replication/core/commands.ts';
import { trashBackups, trashDataSets } from '#features/data/backup/core-trash.ts';
import { trashExpiry } from '#features/data/trash/core.ts';
import { recallBackup, restoreFromTrash } from '#features/data/trash/core/restore.ts';
import { dataSetOf } from '#model/backups.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, monoMs, nodeId, wallMs } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import {
  admit,
  assign,
  commit,
  type Draft,
  init,
  POLICY,
  rootOf,
  START,
  submit,
  taken,
} from '#test/core/state/fixtures.ts';
import { stateDigest } from '#test/core/state/state-digest.ts';
import { taskSpec } from '#test/model/fixtures.ts';

const META = { by: nodeId('n1'), at: wallMs(START) };
const [DB, WEB] = [dataSetOf('shop-db', 0), dataSetOf('shop-web', 0)];
const SEED = `${seedPrefix('shop')}${'1'.repeat(8)}-${'2'.repeat(32)}`;
const [VOLUME, MOUNT, FILES] = ['a', 'b', 'c'].map((digit) => digit.repeat(32)) as [string, string, string];
const DAY_MS = 86_400_000;

const staged = (root: string) => ({ ...taken(root, 0, 1), holders: [nodeId('n1'), nodeId('n2')] });
const service = (name: string, fields: Partial<TaskSpec> = {}): TaskSpec =>
  taskSpec({ name: `shop-${name}`, stack: 'shop', service: name, backup: POLICY, onPartition: 'stop', ...fields });
const SPECS = [
  service('db', {
    secrets: [{ source: 'shop-key', env: 'KEY' }],
    ports: [{ host: 5432, container: 5432, protocol: 'tcp', mode: 'ingress' }],
    volumes: [{ name: 'shop-conf-12345678', path: '/conf', readOnly: true, seed: SEED }],
  }),
  service('web'),
];

function cluster() {
  const state = createState(createCatalog(FEATURE_CORES));
  const attempt = (draft: Draft) =>
    applyEntry(state, logIndex(state.applied + 1), encodeCommand({ ...META, ...draft } as Command)).result;
  const run = (...drafts: Draft[]) => {
    for (const draft of drafts) expect(attempt(draft)).toEqual({ ok: true });
    return String(state.applied);
  };
  const task = (name: string) => taskNamed(state, name) as TaskRecord;
  const start = (name: string) => run(assign(task(name).id, 0, (task(name).slots[0]?.generation.g ?? 0) + 1, 'n1'));
  const backupOf = (name: string, root: number, fields = {}) => {
    const { id, slots } = task(name);
    return commit(id, 0, taken(root, slots[0]?.generation.g ?? 0, root, fields), name);
  };
  function up() {
    const record = { name: 'shop-key', stack: 'shop', sealed: Uint8Array.of(1), createdAt: 0 };
    const revision = { by: 'owner', origin: 'cli', files: { id: FILES, parts: 1 } } as const;
    run(
      createSecret.create(META, { kind: 'secret', record, replace: false }),
      storeSnapshot.create(META, { set: dataSetOf(SEED, 0), backup: staged('seed') }),
      stageFiles.create(META, { id: FILES, part: 0, data: Uint8Array.of(7) }),
      ...deploymentCommands(META, { name: 'shop', id: `d${state.applied}`, source: '', specs: SPECS, revision }),
    );
    for (const { name } of SPECS) start(name);
  }
  const downV = (sets?: DeletedSet[]) =>
    run(
      removeStack.create(META, {
        name: 'shop',
        data: !sets,
        trash: { seedPrefix: seedPrefix('shop'), sets: sets ?? [] },
      }),
    );
  const roots = (set: typeof DB) => state.dataSets.get(set)?.backups.map(({ root }) => root);
  const restore = (id: string) => attempt(restoreFromTrash.create(META, { id }));
  run(init, admit('n2'), { type: 'setting.set', key: VERSION_SETTING, value: '15' });
  up();
  run(backupOf('shop-db', 1), backupOf('shop-db', 2), { type: 'backup.pin', set: DB, root: rootOf(1) });
  return { state, attempt, run, task, start, backupOf, up, downV, roots, restore };
}

/** What a user or a restore can read of a stack, without the tasks' ids and slots. */
const contentsOf = (state: ReturnType<typeof createState>) => ({
  specs: [...state.tasks.values()].map(({ spec }) => spec),
  data: [...state.dataSets.values()].map(({ taskId: _, ...set }) => set).sort((a, b) => a.id.localeCompare(b.id)),
  stack: stacks.get(state, 'shop'),
  revisions: revisionsOf(state, 'shop'),
  files: [...(state.tables.get('stack-files') ?? [])],
  hasSecret: hasSecret(state, 'secret', 'shop-key'),
});
const NOTHING = { specs: [], data: [], stack: undefined, revisions: [], files: [], hasSecret: false };

describe('a stack in the trash', () => {
  it('is gone for every other reader, keeps its chunks, and comes back as it was, also through a snapshot', () => {
    const { state, downV, restore } = cluster();
    const before = contentsOf(state);
    const id = downV();
    expect(contentsOf(state)).toEqual(NOTHING);
    const kept = [rootOf('seed'), rootOf(1), rootOf(2)];
    expect([...liveRoots(state)].sort()).toEqual(kept.toSorted());
    expect(backupsStoredOn(state, nodeId('n2'))).toHaveLength(3);
    for (const { key, value } of dumpState(state)) expect(checkStatePair(key, value, state.catalog).ok, key).toBe(true);

    // Another peer has the same records in another order.
    const other = restoreState([...dumpState(state)].reverse(), state.applied, state.catalog);
    expect(restore(id)).toEqual({ ok: true });
    applyEntry(other, state.applied, encodeCommand(restoreFromTrash.create(META, { id })));
    expect(stateDigest(other)).toBe(stateDigest(state));
    expect(contentsOf(state)).toEqual(before);
    expect([...state.tasks.values()].map(({ desired }) => desired)).toEqual(['running', 'running']);
    expect(trashContents(state)).toEqual([]);
    expect(restore(id)).toMatchObject({ code: 'not_found' });
  });

  it('gets the backups that arrive late, and the next stack of that name gets none of them', () => {
    const { state, run, backupOf, up, downV, roots, restore } = cluster();
    const late = [backupOf('shop-db', 3), backupOf('shop-db', 9), backupOf('shop-web', 1)];
    const id = downV();
    up();
    run(backupOf('shop-db', 7, { parent: null }), ...late);
    expect([roots(DB), roots(WEB), state.dataSets.get(DB)?.branches]).toEqual([[rootOf(7)], undefined, []]);
    expect(restore(id)).toMatchObject({ code: 'stale' });
    const successor = downV();
    expect(restore(id)).toEqual({ ok: true });
    expect([roots(DB), roots(WEB)]).toEqual([[1, 2, 3].map(rootOf), [rootOf(1)]]);
    expect(state.dataSets.get(DB)?.branches).toMatchObject([{ root: rootOf(9) }]);
    expect(trashContents(state).map((entry) => entry.id)).toEqual([successor]);
  });

  it('stays whole when its restore is refused', () => {
    const { state, run, downV, restore } = cluster();
    const id = downV();
    for (const other of [submit('shop-web'), submit('other', { ports: SPECS[0]?.ports ?? [] })]) {
      run(other);
      const before = trashContents(state);
      expect(restore(id).ok).toBe(false);
      expect([trashContents(state), state.dataSets.size, state.tasks.size]).toEqual([before, 0, 1]);
      run({ type: 'task.remove', taskId: [...state.tasks.keys()][0] } as Draft);
    }
    expect(restore(id)).toEqual({ ok: true });
  });

  it('takes the place of the oldest entry if the trash is full', () => {
    const { state, downV } = cluster();
    const ids = Array.from({ length: TRASH_LIMITS.entries }, (_, i) => String(1_000_000 + i));
    state.tables.set(trashEntries.prefix, new Map(ids.map((id) => [id, { kind: 'task', name: 'old', at: META.at }])));
    const added = downV();
    expect(new Set(trashEntries.all(state).keys())).toEqual(new Set([...ids.slice(1), added]));
  });

  it('keeps its replicated volume until it is dropped, and gives up first the copies that a backup has', () => {
    const { state, run, downV, restore, start } = cluster();
    const volume = { set: DB, id: VOLUME, mountId: MOUNT };
    run(createVolume.create(META, volume), activateVolume.create(META, { set: DB, mountId: MOUNT, chosen: '' }));
    const record = replicatedVolumes.get(state, DB);
    const first = downV();
    expect([replicatedVolumes.all(state).size, discardedVolumes.all(state).size]).toEqual([0, 0]);
    expect(trashOn(state, nodeId('n1'))).toMatchObject([{ kind: 'entry', entryId: first, volumeIds: [VOLUME] }]);
    run(dropTrash.create(META, { ids: [`${first}.copies`], cause: 'space' }));
    expect(isTrashedVolume(state, VOLUME)).toBe(true);
    expect(restore(first)).toEqual({ ok: true });
    expect(replicatedVolumes.get(state, DB)).toEqual(record);

    start('shop-db');
    run(markSaved.create(META, { set: DB, id: VOLUME, term: 1, root: rootOf(2) }));
    const second = downV();
    const uses = trashOn(state, nodeId('n1'));
    expect(uses).toMatchObject([
      { kind: 'saved-volumes', entryId: second, volumeIds: [VOLUME], backupBytes: 0 },
      { kind: 'entry', entryId: second, volumeIds: [] },
    ]);
    expect(uses.map(encodeDeletion)).toEqual([`${second}.copies`, second]);
    run(dropTrash.create(META, { ids: [`${second}.copies`], cause: 'space' }));
    expect([discardedVolumes.get(state, VOLUME) !== undefined, liveRoots(state).size]).toEqual([true, 3]);
    run(dropTrash.create(META, { ids: [second], cause: 'space' }));
    expect(state.events.at(-1)?.message).toBe('deleted from the trash because a machine needs the space: stack shop');
    expect([...dumpState(state)].filter(({ key }) => key.startsWith('trash'))).toEqual([]);
    expect(liveRoots(state).size).toBe(0);
  });

  it('starts nothing if Docker has its present data', () => {
    const { state, downV, restore } = cluster();
    const adoption = { phase: 'copying', attempt: 'ab', node: nodeId('n1'), at: META.at };
    state.tables.set(adoptions.prefix, new Map([['shop', adoption]]));
    expect(restore(downV())).toEqual({ ok: true });
    expect([state.tasks.size, adoptions.get(state, 'shop')?.phase, state.dataSets.has(DB)]).toEqual([
      0,
      'failed',
      true,
    ]);
  });

  it('has only the named data, and a set that is split keeps its history', () => {
    const { state, attempt, run, backupOf, downV, roots, restore } = cluster();
    run(backupOf('shop-web', 1));
    const rest = { ...staged('rest'), parent: rootOf(2) };
    const outdated = { seedPrefix: seedPrefix('shop'), sets: [{ set: DB, rest: { ...rest, parent: rootOf(1) } }] };
    expect(attempt(removeStack.create(META, { name: 'shop', data: false, trash: outdated }))).toMatchObject({
      code: 'stale',
    });
    const id = downV([{ set: DB, rest }, { set: WEB }]);
    expect([roots(DB), roots(WEB)]).toEqual([[1, 2, 'rest'].map(rootOf), undefined]);
    expect([stacks.get(state, 'shop')?.dataOwners.includes('shop-db'), revisionsOf(state, 'shop').length]).toEqual([
      true,
      1,
    ]);
    expect(restore(id)).toEqual({ ok: true });
    expect([roots(DB), roots(WEB), state.tasks.size]).toEqual([[1, 2].map(rootOf), [rootOf(1)], 2]);
    expect(trashContents(state).map(({ sets }) => [...sets.keys()])).toEqual([[DB]]);
  });

  it('gives one backup to the next stack of that name as a branch', () => {
    const { state, run, up, downV } = cluster();
    const id = downV();
    up();
    run(recallBackup.create(META, { id, set: DB, root: rootOf(1) }));
    expect(state.dataSets.get(DB)).toMatchObject({ backups: [], branches: [{ root: rootOf(1) }] });
    expect(trashContents(state)).toHaveLength(1);
  });
});

describe('a task in the trash', () => {
  it("comes back with its stack's secret and project files, even after the stack has deleted those", () => {
    const { state, run, task, roots, restore } = cluster();
    const id = run({ type: 'task.remove', taskId: task('shop-db').id, data: true, trash: { isUnsaved: false } });
    run(
      removeStack.create(META, { name: 'shop', data: true }),
      removeSeeds.create(META, { prefix: seedPrefix('shop') }),
    );
    expect(contentsOf(state)).toEqual(NOTHING);
    expect(restore(id)).toEqual({ ok: true });
    expect([task('shop-db').spec, roots(DB)]).toEqual([SPECS[0], [1, 2].map(rootOf)]);
    expect([hasSecret(state, 'secret', 'shop-key'), state.dataSets.has(dataSetOf(SEED, 0))]).toEqual([true, true]);
  });

  it('does not keep a secret that its owner has removed by name', () => {
    const { run, task, restore } = cluster();
    const record = { name: 'own', sealed: Uint8Array.of(2), createdAt: 0 };
    run(createSecret.create(META, { kind: 'secret', record, replace: false }));
    run(submit('solo', { backup: POLICY, secrets: [{ source: 'own', env: 'KEY' }] }));
    const id = run({ type: 'task.remove', taskId: task('solo').id, data: true, trash: { isUnsaved: false } });
    run(removeSecret.create(META, { kind: 'secret', name: 'own' }));
    expect(restore(id)).toMatchObject({ reason: expect.stringContaining('the secret own, which was removed') });
  });

  it('does not exist for a task without data', () => {
    const { state, run, task } = cluster();
    run(submit('plain'));
    run({ type: 'task.remove', taskId: task('plain').id, data: true, trash: { isUnsaved: false } });
    expect(trashContents(state)).toEqual([]);
  });
});

describe('removed backups', () => {
  const discard = (...numbers: number[]) => trashBackups.create(META, { set: DB, roots: numbers.map(rootOf) });
  const removeTask = (task: TaskRecord): Draft => ({ type: 'task.remove', taskId: task.id });

  it('keep their chunks, and return in their place without touching the task', () => {
    const { state, run, attempt, task, backupOf, roots, restore } = cluster();
    run(backupOf('shop-db', 3));
    expect(attempt(discard(1, 3))).toMatchObject({ code: 'refused' });
    expect(trashContents(state)).toEqual([]);
    const before = task('shop-db');
    const id = run(discard(1, 2));
    expect(roots(DB)).toEqual([rootOf(3)]);
    expect([...liveRoots(state)]).toEqual(expect.arrayContaining([rootOf(1), rootOf(2)]));
    for (const { key, value } of dumpState(state)) expect(checkStatePair(key, value, state.catalog).ok, key).toBe(true);
    expect(restore(id)).toEqual({ ok: true });
    expect(roots(DB)).toEqual([1, 2, 3].map(rootOf));
    expect(state.dataSets.get(DB)?.backups.map(({ pinned }) => pinned)).toEqual([true, 'trash', undefined]);
    expect([task('shop-db'), trashContents(state)]).toEqual([before, []]);
  });

  it('do not take the late backup of their removed task', () => {
    const { state, run, task, backupOf } = cluster();
    const late = backupOf('shop-db', 3, { parent: rootOf(2) });
    run(discard(1), removeTask(task('shop-db')), late);
    expect(liveRoots(state)).toContain(rootOf(3));
    expect(trashContents(state)[0]?.sets.get(DB)).toMatchObject({ backups: [{ root: rootOf(1) }], branches: [] });
  });

  it('of a removed task return as they were, the newest too', () => {
    const { state, run, task, restore } = cluster();
    run(removeTask(task('shop-db')));
    const before = state.dataSets.get(DB);
    for (const removal of [discard(2), discard(1, 2), trashDataSets.create(META, { sets: [DB] })]) {
      expect(restore(run(removal))).toEqual({ ok: true });
      expect(state.dataSets.get(DB)).toEqual(before);
    }
  });

  it('of a former replica return while the task runs on', () => {
    const { state, run, attempt, task, restore } = cluster();
    const former = dataSetOf('shop-db', 1);
    state.dataSets.set(former, { id: former, taskId: task('shop-db').id, backups: [staged('former')], branches: [] });
    expect(attempt(trashDataSets.create(META, { sets: [former, DB] }))).toMatchObject({ code: 'refused' });
    const before = task('shop-db');
    expect(restore(run(trashDataSets.create(META, { sets: [former] })))).toEqual({ ok: true });
    expect([state.dataSets.has(former), task('shop-db')]).toEqual([true, before]);
  });
});

it('a removed secret returns, and a later value of its name goes to the trash', () => {
  const { state, run, restore } = cluster();
  const name = 'k'.repeat(128);
  const create = (byte: number) =>
    createSecret.create(META, {
      kind: 'secret',
      record: { name, sealed: Uint8Array.of(byte), createdAt: 0 },
      replace: false,
    });
  const value = () => SECRET_TABLES.secret.get(state, name)?.sealed[0];
  const id = run(create(1), removeSecret.create(META, { kind: 'secret', name, trash: true }));
  expect(value()).toBeUndefined();
  for (const { key, value } of dumpState(state)) expect(checkStatePair(key, value, state.catalog).ok, key).toBe(true);
  run(create(2));
  expect([restore(id), value()]).toEqual([{ ok: true }, 1]);
  expect([restore(String(state.applied)), value()]).toEqual([{ ok: true }, 2]);
});

describe('an entry expires', () => {
  /** The days after which the master proposes the drop. `wallAt` is its time of day after that many milliseconds. */
  function daysUntilDropped(wallAt: (ms: number) => number): number {
    const { state, downV } = cluster();
    downV();
    const step = trashExpiry.create();
    for (let now = 0; ;) {
      const ctx = { state, self: META.by, wall: wallAt(now), facts: new Map(), isAlive: () => true };
      const { commands, wakeAt = 0 } = step(ctx as never, monoMs(now));
      if (commands !== undefined) return Math.round(now / DAY_MS);
      expect(wakeAt).toBeGreaterThan(now);
      now = wakeAt;
    }
  }

  it('after seven days, of which a new master counts those before its election', () => {
    expect(TRASH_LIMITS.keepMs).toBe(7 * DAY_MS);
    expect(daysUntilDropped((ms) => START + ms)).toBe(7);
    expect(daysUntilDropped((ms) => START + 5 * DAY_MS + ms)).toBe(2);
  });

  it('no sooner when the clock jumps ahead, and no later when it is dated in the future', () => {
    expect(daysUntilDropped((ms) => START + ms + (ms > 0 ? 400 * DAY_MS : 0))).toBe(7);
    expect(daysUntilDropped((ms) => START - 400 * DAY_MS + ms)).toBe(7);
  });
});
