import { describe, expect, it } from 'vitest';
import { type BarrierEvent, newBarrier, stepBarrier } from '#core/backup/instant-barrier.ts';
import { commonInstants, debtMs, instantMembers, instantSchedule, recordInstant } from '#core/backup/instants.ts';
import { everySecond, retained, thinnable } from '#core/state/backup-retention.ts';
import { createCatalog } from '#core/state/catalog.ts';
import { createState } from '#core/state/snapshot.ts';
import { apply } from '#core/state/state.ts';
import { type BackupRecord, type DataSetId, type DataSetRecord, dataSetOf, newestBackup } from '#model/backups.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId, wallMs } from '#model/ids.ts';
import type { MeetingStep } from '#model/instants.ts';
import { createRng } from '#model/random.ts';
import { DEFAULT_TIERS } from '#model/retention.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import {
  admit,
  assign,
  commit,
  type Draft,
  HOUR,
  init,
  POLICY,
  START,
  submit,
  taken,
} from '#test/core/state/fixtures.ts';

const TIERED = { ...POLICY, keep: 5, tiers: DEFAULT_TIERS };

type Policies = Record<string, BackupPolicy>;

function stackOf(policies: Policies) {
  const state = createState(createCatalog([{ commands: [recordInstant] }]));
  const clock = { at: START };
  const meta = () => ({ by: nodeId('n1'), at: wallMs(clock.at) });
  const run = (draft: Draft) => apply(state, logIndex(state.applied + 1), { ...meta(), ...draft } as Command).result;
  for (const draft of [init, admit('n2'), { type: 'setting.set', key: VERSION_SETTING, value: '14' } as const])
    run(draft);
  const generations = new Map();
  for (const [name, backup] of Object.entries(policies)) {
    run(submit(name, { backup, stack: 'shop', service: name }));
    generations.set(name, state.applied + 1);
    run(assign(name, 0, state.applied + 1, 'n1'));
  }
  const names = Object.keys(policies);
  const setOf = (name: string) => state.dataSets.get(dataSetOf(name, 0)) as DataSetRecord;
  const newest = (name: string) => newestBackup(setOf(name)) as BackupRecord;
  const backUp = (name: string) => {
    const { root: parent = null, sequence = 0 } = newestBackup(setOf(name)) ?? {};
    const fields = { parent, at: wallMs(clock.at) };
    run(commit(name, 0, taken(`${name}${sequence + 1}`, generations.get(name), sequence + 1, fields)));
  };
  const record = (more = {}) => {
    const backups = names.map((name) => ({ set: dataSetOf(name, 0), root: newest(name).root }));
    return run(recordInstant.create(meta(), { at: wallMs(clock.at), backups, ...more }));
  };
  return { state, clock, run, setOf, newest, backUp, record, instants: () => commonInstants(names.map(setOf)) };
}

/** Two days of a busy database, files that change every few minutes, and settings that change every few hours. */
function afterTwoDays() {
  const shop = stackOf({ db: TIERED, files: TIERED, settings: TIERED });
  const rng = createRng('instants');
  for (const name of ['files', 'settings']) shop.backUp(name);
  for (let round = 0; shop.clock.at < START + 48 * HOUR; round++) {
    shop.clock.at += rng.int(50_000, 70_000);
    shop.backUp('db');
    if (rng.next() < 0.3) shop.backUp('files');
    if (rng.next() < 0.005) shop.backUp('settings');
    if (round % 2 === 1) shop.record();
  }
  return shop;
}

describe('the retention of instants', () => {
  it('keeps one whole for every hour of the last day, with hardly more backups than without', () => {
    const shop = afterTwoDays();
    const hours = new Set(shop.instants().map(({ at }) => Math.floor(at / HOUR)));
    for (let ago = 0; ago < 23; ago++) expect(hours).toContain(Math.floor(shop.clock.at / HOUR) - ago);
    expect(shop.setOf('db').backups.length).toBeLessThan(5 + 10 + 24 + 7 + 4);
    for (const name of ['db', 'files', 'settings']) {
      const { backups } = shop.setOf(name);
      expect(backups.flatMap(({ instants = [] }) => instants)).toHaveLength(shop.instants().length);
      expect(retained(backups, TIERED)).toEqual(backups);
    }
  });

  it('keeps a routine backup that is much later than the last instant of its period', () => {
    const shop = stackOf({ db: { ...TIERED, keep: 1 }, files: TIERED });
    shop.clock.at = Math.ceil(START / HOUR) * HOUR;
    for (const name of ['db', 'files']) shop.backUp(name);
    shop.record();
    const late = shop.clock.at + HOUR - 60_000;
    while (shop.clock.at < late + HOUR) {
      shop.clock.at += 60_000;
      shop.backUp('db');
    }
    expect(shop.setOf('db').backups.map(({ at }) => at)).toContain(late);
  });

  it('keeps a manual instant while its backups are manual ones', () => {
    const shop = stackOf({ db: POLICY, files: POLICY });
    for (const name of ['db', 'files']) shop.backUp(name);
    shop.record({ isManual: true });
    for (const name of ['db', 'files'])
      shop.run({ type: 'backup.pin', set: dataSetOf(name, 0), root: shop.newest(name).root });
    for (let round = 0; round < 20; round++) {
      shop.clock.at += 60_000;
      shop.backUp('db');
      shop.record();
    }
    expect(shop.instants()[0]).toMatchObject({ at: START, isManual: true });
    expect(shop.instants()).toHaveLength(1 + POLICY.keep);
  });

  it('loses the same instants in every data set when they are thinned', () => {
    const shop = afterTwoDays();
    const before = shop.instants().length;
    for (const name of ['db', 'files']) {
      const roots = everySecond(thinnable(shop.setOf(name), TIERED, shop.clock.at)).map(({ root }) => root);
      expect(shop.run({ type: 'backup.thin', set: dataSetOf(name, 0), roots }).ok).toBe(true);
    }
    expect(shop.instants().length).toBeLessThan(before);
    expect(shop.instants().length).toBeGreaterThan(before / 3);
  });

  it('marks no backup if one is gone', () => {
    const shop = stackOf({ db: POLICY, files: POLICY });
    for (const name of ['db', 'files']) shop.backUp(name);
    const backups = [
      { set: 'db.0', root: shop.newest('db').root },
      { set: 'files.0', root: 'bafkreigone' },
    ];
    expect(shop.record({ backups })).toMatchObject({ ok: false, code: 'not_found' });
    expect(shop.newest('db').instants).toBeUndefined();
  });
});

describe('the schedule of instants', () => {
  const scheduleOf = (policies: Policies) => instantSchedule(instantMembers(stackOf(policies).state, 'shop'));

  it('follows the longest interval, and is a minute by default', () => {
    expect(scheduleOf({ a: POLICY, b: POLICY })).toEqual({ leader: 'a.0', everyMs: 60_000 });
    expect(scheduleOf({ a: POLICY, b: { ...POLICY, everyMs: HOUR } })).toEqual({ leader: 'b.0', everyMs: HOUR });
  });

  it('is empty for one data set, and for saved memory', () => {
    expect(scheduleOf({ a: POLICY })).toBeUndefined();
    expect(scheduleOf({ a: POLICY, b: { ...POLICY, what: ['memory'] } })).toBeUndefined();
  });

  it('runs the hooks of a member no more often than its interval', () => {
    const policy = { ...POLICY, everyMs: 45_000, before: ['dump'] };
    let [runs, dueAt, instantAt] = [0, 0, 7_000];
    for (let now = 0; now < 10 * HOUR; runs++) {
      now = Math.min(dueAt, instantAt);
      const isInstant = now === instantAt;
      dueAt = now + policy.everyMs + (isInstant ? debtMs(policy, 60_000, dueAt - now) : 0);
      if (isInstant) instantAt += 60_000;
    }
    expect(runs).toBeLessThanOrEqual((10 * HOUR) / policy.everyMs + 3);
  });
});

describe('the barrier', () => {
  const reached = (set: string, step: MeetingStep, needsRepeat = false) =>
    ({ type: 'reached', set, step, needsRepeat }) as BarrierEvent;
  const answers = (...events: BarrierEvent[]) => {
    let barrier = newBarrier(['a', 'b'] as DataSetId[]);
    return events.map((event) => {
      const next = stepBarrier(barrier, event, 0);
      barrier = next.barrier;
      return next.releases.map(({ set, answer }) => `${set} ${answer}`).join(', ');
    });
  };

  it('opens for all at once, and repeats if one needs that', () => {
    expect(answers(reached('a', 'paused'), reached('b', 'paused'))).toEqual(['', 'a proceed, b proceed']);
    expect(answers(reached('a', 'checked', true), reached('b', 'checked'))).toEqual(['', 'a repeat, b repeat']);
  });

  it.each([
    ['leaves', { type: 'left', set: 'b' } as BarrierEvent],
    ['is at another step', reached('b', 'prepared')],
    ['arrives twice', reached('a', 'paused')],
    ['is unknown', reached('c', 'paused')],
  ])('breaks for good if a member %s', (_name, event) => {
    const [, broken, later] = answers(reached('a', 'paused'), event, reached('b', 'paused'));
    expect(broken).toMatch(/^a alone/);
    expect(later).toBe('b alone');
  });
});
