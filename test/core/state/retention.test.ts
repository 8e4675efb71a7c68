import { describe, expect, it } from 'vitest';
import { retained } from '#core/state/backup-retention.ts';
import { type BackupRecord, dataSetOf } from '#model/backups.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { DEFAULT_TIERS } from '#model/retention.ts';
import { documentOf } from '#model/task-document-of.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import { withDefaultRetention } from '#services/api/default-retention.ts';
import { code, G, of, roots, type Story } from './data-story.ts';
import {
  admit,
  assign,
  choose,
  commit,
  type Draft,
  desire,
  discard,
  init,
  POLICY,
  remove,
  rootOf,
  story,
  submit,
  taken,
} from './fixtures.ts';

const MINUTE = 60_000;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;
const MONDAY = Date.parse('2026-06-01T00:00Z');
const SET = dataSetOf('t1', 0);
const TIERED = { ...POLICY, keep: 2, tiers: DEFAULT_TIERS };
const init8 = (init.type === 'cluster.init' && { ...init, cluster: { ...init.cluster, version: 8 } }) as Draft;

const pin = (root: number): Draft => ({ type: 'backup.pin', set: SET, root: rootOf(root) });
/** One backup a minute. */
function backUp(s: Story, from: number, to: number): void {
  for (let n = from; n <= to; n++) s.run(commit('t1', 0, taken(n, G, n, { at: wallMs(MONDAY + n * MINUTE) })));
}
function taskWith(backup: BackupPolicy, backups: number): Story {
  const s = story(init8, admit('n2'), submit('t1', { backup, onPartition: 'stop' }), assign('t1', 0, G, 'n1'));
  backUp(s, 1, backups);
  return s;
}

describe('tiers', () => {
  const every = (stepMs: number, count: number, from = MONDAY) =>
    Array.from({ length: count }, (_, i) => from + i * stepMs);
  function keptOf(times: readonly number[]): number[] {
    let kept: BackupRecord[] = [];
    for (const [i, at] of times.entries())
      kept = retained([...kept, taken(i, G, i, { at: wallMs(at) })], { keep: 5, tiers: DEFAULT_TIERS });
    return kept.map(({ at }) => at);
  }

  it('keep the last backup of each minute, hour, day and week', () => {
    const end = MONDAY + 42 * DAY;
    const last = end - 10_000;
    const times = [...every(HOUR, 42 * 24 - 1, MONDAY + HOUR - 10_000), ...every(10_000, 360, end - HOUR)];
    const expected = [
      every(-10_000, 5, last),
      every(-MINUTE, 10, last),
      every(-HOUR, 24, last),
      every(-DAY, 7, last),
      every(-7 * DAY, 4, last),
    ];
    expect(new Set(keptOf(times))).toEqual(new Set(expected.flat()));
  });
  it('keep the first backup of a young task', () => {
    expect(keptOf(every(10_000, 500))[0]).toBe(MONDAY);
  });
  it('survive a clock that is a year ahead for a while', () => {
    const later = every(MINUTE, 10, MONDAY + 3 * DAY);
    const kept = keptOf([...every(DAY, 3), ...every(MINUTE, 30, MONDAY + 365 * DAY), ...later]);
    expect(kept).toEqual(expect.arrayContaining([...every(DAY, 3), ...later]));
  });
  it.each([desire('t1', 'stopped'), remove('t1')])('lose nothing to the final backup after $type', (command) => {
    const s = taskWith(TIERED, 20);
    const before = roots(s).backups ?? [];
    s.run(command);
    backUp(s, 21, 21);
    expect(roots(s).backups).toEqual([...before, rootOf(21)]);
  });
});

describe('backup.keep', () => {
  const task = { name: 'db', image: 'db', volumes: ['data:/data'] };
  function specOf(document: unknown) {
    const parsed = parseTaskDocument(document);
    if (!parsed.ok) throw new Error(JSON.stringify(parsed.issues));
    return withDefaultRetention(parsed.spec, document);
  }

  it.each([
    [{}, 5, DEFAULT_TIERS],
    [{ keep: 'tiered', powerCutWait: '10m' }, 5, DEFAULT_TIERS],
    [{ keep: 5 }, 5, undefined],
    [{ keep: { last: 2, daily: 30 } }, 2, { minutely: 0, hourly: 0, daily: 30, weekly: 0 }],
  ])('%j is read, and survives an export', (backup, keep, tiers) => {
    const spec = specOf({ ...task, backup });
    expect([spec.backup?.keep, spec.backup?.tiers]).toEqual([keep, tiers]);
    expect(specOf(documentOf(spec))).toEqual(spec);
  });
  it.each([0, 'all', { monthly: 1 }, { last: 0 }, { daily: 60, hourly: 60 }])('%j is refused', (keep) => {
    expect(() => specOf({ ...task, backup: { keep } })).toThrow('backup.keep');
  });
});

describe('a manual backup', () => {
  it('is kept beside `keep` others until it is removed', () => {
    const s = taskWith(POLICY, 2);
    s.run(pin(2));
    backUp(s, 3, 9);
    expect(roots(s).backups).toEqual(of(2, 7, 8, 9));
    s.run(discard('t1', 0, [2]));
    expect(roots(s).backups).toEqual(of(7, 8, 9));
  });
  it('stays manual when the data returns to it, and when it is restored', () => {
    const s = taskWith(POLICY, 2);
    s.run(pin(1));
    s.run(commit('t1', 0, taken(1, G, 3, { parent: rootOf(2) })));
    for (const command of [desire('t1', 'stopped'), choose('t1', 0, 2), choose('t1', 0, 1)]) s.run(command);
    expect(s.state.dataSets.get(SET)?.backups.at(-1)).toMatchObject({ root: rootOf(1), pinned: true, chosen: true });
  });
  it.each([
    [15, ['update'], 'update'],
    [15, ['update', undefined], true],
    [15, [undefined, 'restore'], true],
    [15, ['update', 'restore', 'update'], 'restore'],
    [14, ['update'], true],
  ] as const)('is told from others in records version %i: pins for %j give %s', (version, causes, pinned) => {
    const s = taskWith(POLICY, 2);
    s.run({ type: 'setting.set', key: VERSION_SETTING, value: String(version) });
    for (const cause of causes) s.run({ type: 'backup.pin', set: SET, root: rootOf(1), ...(cause && { cause }) });
    backUp(s, 3, 9);
    expect(s.state.dataSets.get(SET)?.backups[0]).toMatchObject({ root: rootOf(1), pinned });
  });
  it('beyond the limit displaces no other', () => {
    const s = taskWith(POLICY, 0);
    for (let n = 1; n <= LIMITS.pinnedBackupsPerSet + 1; n++) {
      backUp(s, n, n);
      expect(code(s.run(pin(n)))).toBe(n > LIMITS.pinnedBackupsPerSet ? 'limit' : 'ok');
    }
    expect(roots(s).backups).toHaveLength(LIMITS.pinnedBackupsPerSet + 1);
  });
});
