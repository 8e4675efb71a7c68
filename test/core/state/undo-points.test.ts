import { describe, expect, it } from 'vitest';
import { commonInstants } from '#core/backup/instants.ts';
import { recordRestore } from '#core/backup/record-restore.ts';
import { thinnable } from '#core/state/backup-retention.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { dumpState, restoreState } from '#core/state/snapshot.ts';
import { markSeen, undoPointExpiry } from '#features/data/backup/core-branches.ts';
import { holdBackup, unbranchBackup } from '#features/data/backup/core-checks.ts';
import { backupCore } from '#features/data/backup/core.ts';
import { branchAlerts } from '#features/monitoring/alerts/conditions.ts';
import { completedAt, type DataSetRecord, dataSetOf, snapshotAt } from '#model/backups.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { MAX_FAILOVERS } from '#model/failovers.ts';
import { logIndex, monoMs, nodeId, taskId, wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { RestoreReport } from '#model/restore-report.ts';
import { viewLostWrites } from '#services/api/lost-writes.ts';
import { code, G, kept, of, roots, type Story } from './data-story.ts';
import { assign, choose, close, commit, desire, release, rootOf, START, taken } from './fixtures.ts';

const DAY_MS = 86_400_000;
const SET = dataSetOf('t1', 0);
const META = { by: nodeId('n1'), at: wallMs(START) };
const setOf = (s: Story) => s.state.dataSets.get(SET) as DataSetRecord;
const lostOf = (s: Story) => viewLostWrites(s.state, [setOf(s)]).lostWrites;
const backup = (n: number, g = G, fields = {}) =>
  commit('t1', 0, taken(n, g, n, { at: wallMs(START + n * 1000), ...fields }));
const generationOf = (s: Story) => s.task('t1').slots[0]?.generation ?? { epoch: 1, g: 0 };

const catalog = createCatalog([backupCore]);

function assigned(version = '15'): Story {
  const s = kept();
  Object.assign(s.state, { catalog });
  s.run({ type: 'setting.set', key: VERSION_SETTING, value: version });
  return s;
}

/** Three backups, one second apart. */
function running(version?: string): Story {
  const s = assigned(version);
  for (const n of [1, 2, 3]) s.run(backup(n));
  s.later(60_000);
  return s;
}

function restore(s: Story, root: string | number): void {
  s.run(desire('t1', 'stopped'));
  s.run(release('t1', 0, generationOf(s).g));
  expect(code(s.run(choose('t1', 0, root)))).toBe('ok');
}

/** Returns the new generation. */
function start(s: Story, node = 'n1'): number {
  s.run(desire('t1', 'running'));
  const g = generationOf(s).g + 1;
  expect(code(s.run(assign('t1', 0, g, node)))).toBe('ok');
  return g;
}

function failOver(s: Story, report: Partial<RestoreReport> = {}): void {
  const { g } = generationOf(s);
  s.run(close('t1', 0, g));
  start(s, 'n2');
  const base = { root: rootOf(3), at: wallMs(START + 3000) };
  const restore = { source: 'backup', backup: base, previousNode: nodeId('n1'), missingMs: 7500, ...report } as const;
  const body = { taskId: taskId('t1'), slot: 0, generation: generationOf(s), restore };
  expect(code(s.run(recordRestore.create(META, body)))).toBe('ok');
}

describe('a restore', () => {
  it('leaves the newest backup in the history, with an undo point that is no problem', () => {
    const s = running();
    restore(s, 1);
    expect(roots(s)).toEqual({ backups: of(2, 3, 1), branches: of(3) });
    expect(setOf(s).branches).toMatchObject([{ isUndoPoint: true, setAsideAt: START + 60_000, replacedBy: rootOf(1) }]);
    expect(lostOf(s)).toBeUndefined();
    expect(branchAlerts(setOf(s), 0)).toEqual([]);
  });

  it('changes what --at finds only for the times after it', () => {
    const s = running();
    restore(s, 1);
    const listed = setOf(s).backups.map((one) => ({ ...one, kind: 'backup' }));
    const found = [1500, 3500, 59_000, 61_000].map((ms) => snapshotAt(listed, START + ms, completedAt)?.root);
    expect(found).toEqual(of(1, 3, 3, 1));
  });

  it('moves the newest backup to a branch at cluster version 14, as on the peers of that version', () => {
    const s = running('14');
    restore(s, 1);
    expect(roots(s)).toEqual({ backups: of(2, 1), branches: of(3) });
    expect(JSON.stringify(setOf(s))).not.toMatch(/isUndoPoint|setAsideAt|restoredAt|replaced/);
    expect(lostOf(s)).toMatchObject([{ kind: 'unknown' }]);
    expect(undoPointExpiry.isActive(s.state)).toBe(false);
  });

  it.each(['before', 'after'])('takes last writes that arrive %s the next start as an undo point', (when) => {
    const s = running();
    restore(s, 1);
    if (when === 'after') s.run(backup(5, start(s), { parent: rootOf(1) }));
    s.run(backup(4));
    expect(setOf(s).branches.at(-1)).toMatchObject({ root: rootOf(4), isUndoPoint: true, replacedBy: rootOf(1) });
    expect(lostOf(s)).toBeUndefined();
  });

  it('counts a backup and its undo point as one member of an instant', () => {
    const s = running();
    const instants = [{ index: logIndex(9), at: wallMs(START) }];
    restore(s, 1);
    const mark = <T extends { root: string }>(one: T): T => (one.root === rootOf(3) ? { ...one, instants } : one);
    const set = { ...setOf(s), backups: setOf(s).backups.map(mark), branches: setOf(s).branches.map(mark) };
    expect(commonInstants([set, set])).toMatchObject([{ roots: of(3, 3) }]);
    expect(commonInstants([set, undefined])).toEqual([]);
  });
});

describe('after a restore and its undo', () => {
  function held(): Story {
    const s = running();
    s.run(holdBackup.create(META, { set: SET, root: rootOf(1), liveFolder: '/photos' }));
    s.run({ type: 'backup.pin', set: SET, root: rootOf(2) });
    return s;
  }
  const marksOf = (s: Story) => setOf(s).backups.map(({ root, at, held, pinned }) => ({ root, at, held, pinned }));

  it.each([1, 2])('of backup %i, the history is as before, also once the undo point is discarded', (n) => {
    const s = held();
    const before = marksOf(s);
    restore(s, n);
    expect(setOf(s).backups.at(-1)?.held).toBeUndefined();
    restore(s, 3);
    expect(marksOf(s)).toEqual(before);
    expect(code(s.run(unbranchBackup.create(META, { set: SET, root: rootOf(n) })))).toBe('ok');
    expect(marksOf(s)).toEqual(before);
    expect(roots(s).branches).toEqual([]);
  });

  it('the backup is held again, although the task has run on it for longer than its retention', () => {
    const s = held();
    restore(s, 1);
    const g = start(s);
    for (let n = 10; n < 20; n++) s.run(backup(n, g, n === 10 ? { parent: rootOf(1) } : {}));
    const tiers = { minutely: 0, hourly: 0, daily: 0, weekly: 0 };
    expect(thinnable(setOf(s), { keep: 1, tiers }, START).map(({ root }) => root)).not.toContain(rootOf(1));
    restore(s, 3);
    expect(setOf(s).backups[0]).toMatchObject({ root: rootOf(1), held: { liveFolder: '/photos' } });
    expect(setOf(s).backups.at(-1)).not.toHaveProperty('isUndoPoint');
    expect(dumpState(restoreState(dumpState(s.state), s.state.applied, catalog))).toEqual(dumpState(s.state));
  });
});

describe('undo points', () => {
  it('give way, the oldest first, where lost writes stay', () => {
    const s = running();
    failOver(s);
    s.run(backup(4));
    for (let n = 100; n < 140; n++) {
      restore(s, setOf(s).backups.at(-2)?.root.replace('bafkrei', '') ?? '');
      s.run(backup(n, start(s), { parent: setOf(s).backups.at(-1)?.root }));
      s.run(backup(n + 100, generationOf(s).g, { parent: rootOf(n) }));
    }
    const { branches } = setOf(s);
    expect(branches).toHaveLength(LIMITS.branchesPerSet);
    expect([branches[0]?.root, branches[1]?.root, branches.at(-1)?.root]).toEqual(of(4, 208, 238));
  });

  it('expire after 30 days, unlike lost writes, and leave their backup', () => {
    const s = running();
    failOver(s);
    s.run(backup(4));
    restore(s, 1);
    const step = undoPointExpiry.create();
    let now = 0;
    for (;;) {
      const ctx = { state: s.state, self: META.by, wall: START + 60_000 + now, facts: new Map(), isAlive: () => true };
      const { commands: [command] = [], wakeAt = 0 } = step(ctx as never, monoMs(now));
      if (command !== undefined && s.run(command)) break;
      now = wakeAt;
    }
    expect(now).toBe(30 * DAY_MS);
    expect(roots(s)).toEqual({ backups: of(2, 3, 1), branches: of(4) });
    expect(undoPointExpiry.isActive(s.state)).toBe(false);
  });
});

describe('lost writes', () => {
  const see = (s: Story, upTo: number) => s.run(markSeen.create(META, { set: SET, upTo }));

  it('are reported from the failover on, and then as the branch that has them', () => {
    const s = running();
    failOver(s);
    expect(lostOf(s)).toMatchObject([{ kind: 'estimate', node: 'n1', missingSeconds: 8 }]);
    s.run(backup(4));
    expect(lostOf(s)).toMatchObject([{ kind: 'branch', node: 'n1', backup: rootOf(4) }]);
    expect(branchAlerts(setOf(s), 0)).toHaveLength(1);
    see(s, s.state.applied);
    expect(lostOf(s)).toBeUndefined();
    expect(roots(s).branches).toEqual(of(4));
  });

  it('that arrive after the owner has looked are still reported', () => {
    const s = running();
    failOver(s);
    const shown = lostOf(s)?.at(-1)?.index ?? 0;
    s.run(backup(4));
    see(s, shown);
    expect(lostOf(s)).toMatchObject([{ kind: 'branch' }]);
  });

  it('stay that, although a restore came between the failover and their arrival', () => {
    const s = running();
    failOver(s);
    restore(s, 1);
    s.run(backup(4));
    expect(lostOf(s)).toMatchObject([{ kind: 'branch', backup: rootOf(4) }]);
  });

  it('are reported for a task that had no backup yet', () => {
    const s = assigned();
    failOver(s, { source: 'empty', backup: null, missingMs: null });
    expect(lostOf(s)).toMatchObject([{ kind: 'all' }]);
  });

  it('are not pushed out by failovers that lost nothing', () => {
    const s = running();
    failOver(s);
    for (let i = 0; i < 2 * MAX_FAILOVERS; i++) failOver(s, { source: 'replica', backup: null, missingMs: 0 });
    expect(setOf(s).failovers).toHaveLength(MAX_FAILOVERS);
    expect(lostOf(s)).toMatchObject([{ kind: 'estimate' }]);
    expect(viewLostWrites(s.state, [setOf(s)]).lastFailover).toMatchObject({ source: 'replica', missingSeconds: 0 });
  });
});
