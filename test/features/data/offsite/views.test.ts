import { readFileSync } from 'node:fs';
import { describe, expect, it } from 'vitest';
import { createCatalog } from '#core/state/catalog.ts';
import { replicationRefusal } from '#core/state/replication-refusal.ts';
import { createState } from '#core/state/snapshot.ts';
import { applyEntry } from '#core/state/state.ts';
import { FEATURE_CORES } from '#features/cores.ts';
import { addSchedule } from '#features/compute/jobs/core/commands.ts';
import { schedules } from '#features/compute/jobs/core.ts';
import { parseJobDocument } from '#features/compute/jobs/document.ts';
import type { JobSpec } from '#features/compute/jobs/model.ts';
import * as commands from '#features/data/offsite/core/commands.ts';
import { attemptOf, type Check, type Snapshot, targets } from '#features/data/offsite/model.ts';
import { offsiteViews } from '#features/data/offsite/service/views.ts';
import { repairedDamage } from '#features/data/offsite/core.ts';
import { dataSetsIn, whyDataIsUncovered } from '#features/applications/stack-updates/core/plan.ts';
import { dataRiskOf } from '#features/monitoring/status/text.ts';
import { offsiteAlerts } from '#features/monitoring/alerts/conditions.ts';
import { whatIfSite } from '#features/monitoring/what-if/core.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { encodeCommand } from '#model/command-codec.ts';
import type { Command } from '#model/commands.ts';
import { logIndex, nodeId, wallMs } from '#model/ids.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { type Draft, HOUR, init, remove, START, submit } from '#test/core/state/fixtures.ts';

const KEEP = { last: 3, minutely: 0, hourly: 0, daily: 0, weekly: 0, monthly: 0 };
const UNREACHABLE = { code: 'unreachable', message: 'no answer' };

/** The real state machine. Every command takes a second, and a target is stale after an hour. */
function site(version = 9) {
  const state = createState(createCatalog(FEATURE_CORES));
  const clock = { now: START };
  const meta = () => ({ by: nodeId('n1'), at: wallMs(clock.now) });
  const apply = (draft: Draft): void => {
    const bytes = encodeCommand({ ...meta(), ...draft } as Command);
    expect(applyEntry(state, logIndex(state.applied + 1), bytes).result).toMatchObject({ ok: true });
    clock.now += 1000;
  };
  apply(init);
  apply({ type: 'setting.set', key: VERSION_SETTING, value: `${version}` });
  const views = offsiteViews(
    () => state,
    () => clock.now,
  );

  function run(
    name: string,
    kind: 'backup' | 'verify',
    work: (epoch: number) => void,
    outcome: commands.Outcome = { kind: 'done', findings: {} },
  ) {
    apply(commands.requestRun.create(meta(), { name, request: { kind } }));
    apply(commands.assignRun.create(meta(), { name, id: state.applied, node: nodeId('n1') }));
    const epoch = attemptOf(targets.get(state, name))?.epoch as number;
    work(epoch);
    apply(
      commands.endAttempt.create(meta(), {
        name,
        epoch,
        outcome,
      }),
    );
  }

  return {
    state,
    clock,
    views,
    apply,
    task(name: string, fields: object = {}, id = name): void {
      const parsed = parseTaskDocument({ name, image: 'busybox', ...fields });
      if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
      apply(submit(id, parsed.spec));
    },
    schedule(name: string): void {
      const { spec } = parseJobDocument({ name, image: 'busybox' }, name) as { spec: JobSpec };
      const timetable = { cron: '0 3 * * *', timezone: 'UTC', overlap: 'skip' as const };
      apply(addSchedule.create(meta(), { spec, requestId: name, timetable, nextAt: null, lastJob: null, note: '' }));
    },
    target(name: string): void {
      const settings = { schedule: { everyMs: HOUR }, staleAfterMs: HOUR, keep: KEEP, sampleBytes: 1 };
      const added = { name, url: `/mnt/${name}`, sealed: new Uint8Array(1) };
      apply(
        commands.addTarget.create(meta(), { ...added, settings: { ...settings, appendOnly: false, images: true } }),
      );
    },
    /** Returns the time of its data. `during` runs between that time and the commit. */
    backUp(name: string, fields: Partial<Snapshot> = {}, during = () => {}): number {
      const dataAt = clock.now;
      run(name, 'backup', (epoch) => {
        during();
        const sizes = { tasks: 1, sizeBytes: 700, sentBytes: 50 };
        const snapshot = { at: clock.now, dataAt, ...sizes, gaps: [], problems: [], ...fields };
        apply(commands.recordSnapshot.create(meta(), { name, epoch, snapshot }));
      });
      return dataAt;
    },
    check: (name: string, problems: string[], fields: Partial<Check> = {}) =>
      run(name, 'verify', () => {}, {
        kind: 'done',
        findings: { check: { at: clock.now, readBytes: 1, problems, ...fields } },
      }),
    fail: (name: string, kind: 'backup' | 'verify', error = UNREACHABLE) =>
      run(name, kind, () => {}, { kind: 'failed', error }),
    loss: (name: string) => whatIfSite(state, clock.now).items.find((one) => one.name === name),
    problems: () => (views.problemFields?.().offsiteProblems ?? []).map(({ target, kind }) => `${target} ${kind}`),
    repaired: () => repairedDamage(state, clock.now).flatMap(offsiteAlerts),
    alerts: () => (views.problemFields?.().offsiteProblems ?? []).flatMap(offsiteAlerts),
  };
}

const DATA = { volumes: ['data:/data'] };

describe('the off-site snapshot', () => {
  it('adds nothing to a cluster without a target, which would lose everything', async () => {
    const s = site();
    s.task('db', DATA);
    expect([s.views.taskFields?.(), s.views.problemFields?.(), await s.views.metrics?.()]).toEqual([undefined, {}, '']);
    expect(s.loss('db')).toMatchObject({ state: 'none', dataAt: null, reason: 'there is no off-site target' });
  });

  it('is as old as the start of the upload, and covers only what existed then', () => {
    const s = site();
    s.task('db', DATA);
    s.task('again', DATA);
    s.schedule('nightly');
    s.target('a');
    expect(s.loss('db')).toMatchObject({ state: 'none', reason: 'this cluster has written no snapshot yet' });
    const dataAt = s.backUp('a', {}, () => s.task('during', DATA));
    s.schedule('later');
    s.apply(remove('again'));
    s.task('again', DATA, 'another-id');
    expect(s.loss('db')).toMatchObject({ state: 'ok', target: 'a', dataAt, hasData: true });
    expect(s.loss('nightly')).toMatchObject({ kind: 'schedule', state: 'ok', dataAt });
    for (const name of ['during', 'later', 'again'])
      expect(s.loss(name), name).toMatchObject({ state: 'none', target: null, dataAt: null });
  });

  it('does not cover volumes without backup, or what could not be copied, also for the members of a group', () => {
    const s = site();
    s.task('off', { ...DATA, backup: 'off' });
    s.task('plain');
    for (const name of ['old', 'missing']) {
      s.task(name, { ...DATA, onPartition: 'stop' });
      s.task(`${name}-member`, { group: name, onPartition: 'stop' });
    }
    s.schedule('nightly');
    s.target('a');
    const gap = (task: string, dataAt: number | null) => ({ task, dataAt, reason: 'its machine is down' });
    const dataAt = s.backUp('a', { gaps: [gap('old', START), gap('missing', null), gap('schedule/nightly', null)] });
    expect(s.loss('plain')).toMatchObject({ state: 'ok', dataAt, hasData: false });
    expect(s.loss('off')).toMatchObject({ state: 'incomplete', dataAt: null, reason: 'no backup of /data' });
    for (const name of ['old', 'old-member']) expect(s.loss(name), name).toMatchObject({ state: 'ok', dataAt: START });
    for (const name of ['missing', 'missing-member', 'nightly'])
      expect(s.loss(name), name).toMatchObject({ state: 'incomplete', dataAt: null, snapshotAt: dataAt });

    s.backUp('a', { gaps: [gap('old', START)], moreGaps: true });
    expect(['old', 'old-member', 'plain'].map((name) => s.loss(name)?.dataAt)).toEqual([START, null, null]);
  });

  it('is the freshest whole and undamaged one among the targets, each of which warns for itself', () => {
    const s = site();
    s.task('db', DATA);
    for (const name of ['a', 'b', 'c', 'd']) s.target(name);
    const oldest = s.backUp('a');
    s.clock.now += 2 * HOUR;
    const dataAt = s.backUp('b');
    s.backUp('c', { gaps: [{ task: 'db', dataAt: null, reason: 'no holder' }], problems: ['db: no holder'] });
    s.backUp('d', { dataAt: s.clock.now + 9 * HOUR });
    expect(s.loss('db')).toMatchObject({ state: 'ok', target: 'b', dataAt });
    s.check('b', ['a pack is missing']);
    expect(s.loss('db')).toMatchObject({ state: 'stale', target: 'a', dataAt: oldest });
    expect(s.problems()).toEqual(['a stale', 'b damaged', 'c incomplete', 'd stale']);
  });

  it('alerts for 30 seconds about damage that has been repaired, under the key of the damage', () => {
    const s = site();
    s.target('a');
    s.backUp('a');
    s.check('a', []);
    expect(s.repaired()).toEqual([]);
    s.check('a', ['a pack is missing']);
    const key = 'offsite.damaged/a';
    expect([s.alerts(), s.repaired()]).toMatchObject([[{ key }], []]);
    s.check('a', []);
    const message = expect.stringContaining('is intact again: a pack is missing');
    expect([s.problems(), s.repaired()]).toMatchObject([[], [{ key, message }]]);
    s.clock.now += 30_000;
    expect(s.repaired()).toEqual([]);
  });

  it('is in doubt from a run that finds the target empty until one succeeds', () => {
    const s = site();
    s.task('db', DATA);
    s.target('a');
    s.backUp('a');
    s.fail('a', 'backup');
    expect(s.loss('db')?.state).toBe('ok');
    s.fail('a', 'backup', { code: 'not_found', message: 'it has no export.json' });
    s.fail('a', 'backup');
    expect(s.loss('db')?.state).toBe('not-found');
    s.backUp('a');
    expect(s.loss('db')?.state).toBe('ok');
  });

  it('replays a schedule of version 8 without the time at which it was added', () => {
    const s = site(8);
    s.schedule('nightly');
    expect(schedules.get(s.state, 'nightly')).not.toHaveProperty('addedAt');
  });
});

describe('alerts', () => {
  it('find a target stale that never ran, or only failed, until a backup succeeds', () => {
    const s = site();
    s.target('idle');
    s.target('refusing');
    s.fail('refusing', 'backup');
    expect([s.problems(), s.alerts()]).toEqual([['refusing failing'], []]);
    s.clock.now += HOUR;
    expect(s.alerts()).toMatchObject([
      { key: 'offsite.stale/idle', message: expect.stringContaining('no backup has succeeded in the 1h') },
      { key: 'offsite.stale/refusing', message: expect.stringContaining('no answer') },
    ]);
    s.backUp('idle');
    s.backUp('refusing');
    expect(s.problems()).toEqual([]);
  });

  it("find a target stale whose new snapshots keep a task's old data", () => {
    const s = site();
    s.task('db', DATA);
    s.target('a');
    s.clock.now += 2 * HOUR;
    s.backUp('a', { gaps: [{ task: 'db', dataAt: START, reason: 'its backup failed' }] });
    expect(s.loss('db')).toMatchObject({ state: 'stale', dataAt: START });
    expect(s.alerts()).toMatchObject([{ key: 'offsite.stale/a', message: expect.stringContaining('db is 2h old') }]);
  });

  it('report damage beside staleness, until a check passes', () => {
    const s = site();
    s.task('db', DATA);
    s.target('a');
    s.backUp('a');
    s.check('a', ['a pack is missing']);
    s.clock.now += HOUR;
    const keys = () => s.alerts().map(({ key }) => key);
    expect(keys()).toEqual(['offsite.damaged/a', 'offsite.stale/a']);
    s.backUp('a');
    s.fail('a', 'verify');
    expect([keys(), s.loss('db')?.state]).toEqual([['offsite.damaged/a'], 'damaged']);
    s.check('a', ['an old snapshot is damaged'], { isNewestIntact: true });
    expect([keys(), s.loss('db')?.state]).toEqual([['offsite.damaged/a'], 'ok']);
    expect(s.alerts()[0]?.message).toContain('task-org offsite forget a');
    s.check('a', []);
    expect([keys(), s.loss('db')?.state]).toEqual([[], 'ok']);
  });
});

it('has the metrics that the manual lists, for the targets that exist', async () => {
  const s = site();
  s.target('a');
  s.target('b');
  const dataAt = s.backUp('a');
  s.fail('b', 'backup');
  const text = (await s.views.metrics?.()) ?? '';
  const listed = readFileSync('docs/metrics.md', 'utf8').match(/taskorg_offsite_\w+/g);
  expect(new Set(text.match(/taskorg_offsite_\w+/g))).toEqual(new Set(listed));
  expect(text.split('\n')).toEqual(
    expect.arrayContaining([
      `taskorg_offsite_data_timestamp_seconds{target="a"} ${dataAt / 1000}`,
      'taskorg_offsite_data_timestamp_seconds{target="b"} 0',
      'taskorg_offsite_backup_failures{target="b"} 1',
      'taskorg_offsite_snapshot_sent_bytes{target="a"} 50',
    ]),
  );
  s.apply(commands.removeTarget.create({ by: nodeId('n1'), at: wallMs(s.clock.now) }, { name: 'b' }));
  expect(await s.views.metrics?.()).not.toContain('target="b"');
});

describe('a task with history: offsite', () => {
  const library = { volumes: ['photos:/photos'], replication: 'sync', backup: { history: 'offsite' } };

  it('needs replication', () => {
    const parsed = parseTaskDocument({ name: 'lib', image: 'busybox', ...library, replication: 'none' });
    expect(parsed.ok && replicationRefusal(parsed.spec)?.reason).toMatch(/^backup.history: .* --history cluster$/);
  });

  it('is at risk until a snapshot has its data, and once that is stale', () => {
    const { state, clock, views, task, target, backUp } = site(13);
    task('lib', library);
    const label = () => {
      const [record] = state.tasks.values();
      const data = { history: 'offsite', recoveryPointAt: null, copies: 0, copiesWanted: 0, branches: 0 };
      const fields = record && views.taskFields?.()?.(record);
      return dataRiskOf({ name: 'lib', slots: [], data, ...fields } as unknown as TaskView)?.label;
    };
    expect(label()).toBe('NO BACKUP');
    target('cloud');
    backUp('cloud', { gaps: [{ task: 'lib', dataAt: null, reason: 'interrupted' }] });
    expect(label()).toBe('NO BACKUP');
    backUp('cloud');
    expect(label()).toBeUndefined();
    clock.now += 2 * HOUR;
    expect(label()).toBe('BACKUP STALE');
  });

  it("is left out of an update's backups, so a failed update does not roll back", () => {
    const { state, task } = site(13);
    task('lib', library);
    task('db', { volumes: ['rows:/rows'] });
    const tasks = [...state.tasks.values()];
    expect(dataSetsIn(tasks)).toEqual(['db.0']);
    expect(whyDataIsUncovered(state, tasks)).toContain('only off-site snapshots hold /photos of lib');
  });
});
