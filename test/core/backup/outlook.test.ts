import { describe, expect, it } from 'vitest';
import { expectedRecoveryMs, recoveryMs, standbyCheckMs } from '#core/backup/recovery-estimate.ts';
import { nextTrial } from '#core/backup/trials.ts';
import { type DataSetRecord, dataSetOf, type Drill, type VerifiedRestore } from '#model/backups.ts';
import { nodeId, type WallMs, wallMs } from '#model/ids.ts';
import { assign, commit, type Draft, init, POLICY, rootOf, START, story, submit, taken } from '../state/fixtures.ts';

const GIB = 1024 ** 3;
const LEASE_MS = 4000;
const trial = (fields: Partial<VerifiedRestore> = {}): VerifiedRestore => ({
  ...{ root: rootOf(1), at: wallMs(START), by: nodeId('n2'), sizeBytes: GIB, ms: 20_000, error: '' },
  ...fields,
});

const drill = (fields: Partial<Drill> = {}): Drill => ({
  ...{ root: rootOf(1), at: wallMs(START + 1), by: nodeId('n2'), sizeBytes: GIB, restoreMs: 10_000, startMs: 700 },
  ...{ error: '', ...fields },
});

describe('the expected time to be back', () => {
  it('adds the way of the data to that of the decision, at the pace of the last trial', () => {
    expect(recoveryMs(0, 'none', GIB, undefined)).toBe(1000);
    expect(recoveryMs(LEASE_MS, 'ready', GIB, undefined)).toBe(5000);
    expect(recoveryMs(10_000, 'ready', GIB, undefined)).toBe(11_000);
    expect(recoveryMs(LEASE_MS, 'held', 2 * GIB, { verified: trial() })).toBe(42_000);
    // What is restored before the lease has run out costs nothing.
    expect(recoveryMs(LEASE_MS, 'held', GIB / 10, undefined)).toBe(5000);
    expect(recoveryMs(0, 'held', GIB / 2, undefined)).toBeGreaterThan(3000);
    const measured = { verified: trial() };
    expect(recoveryMs(LEASE_MS, 'elsewhere', GIB, measured)).toBeGreaterThan(
      recoveryMs(LEASE_MS, 'held', GIB, measured),
    );
  });
  it('takes no pace from a trial that failed, only read or moved next to nothing', () => {
    const usual = recoveryMs(LEASE_MS, 'held', GIB, undefined);
    expect(recoveryMs(LEASE_MS, 'held', GIB, { verified: trial({ ms: 0 }) })).toBe(usual);
    expect(recoveryMs(LEASE_MS, 'held', GIB, { verified: trial({ error: 'spoiled' }) })).toBe(usual);
    expect(recoveryMs(LEASE_MS, 'held', GIB, { verified: trial({ sizeBytes: 10, ms: 50 }) })).toBe(usual);
  });
  it.each<[string, Partial<Drill>, number]>([
    ['takes the time to be well from a drill, and the pace of the newest that tells', {}, 12_700],
    ['the trial is newer', { at: wallMs(START - 1) }, 22_700],
    ['the drill moved next to nothing', { sizeBytes: 10, restoreMs: 5 }, 22_700],
    ['the drill failed', { error: 'exit code 1' }, 22_000],
  ])('%s', (_name, fields, ms) => {
    expect(recoveryMs(LEASE_MS, 'held', GIB, { verified: trial(), drilled: drill(fields) })).toBe(ms);
  });
  it('counts files, and ignores a trial of much less data', () => {
    const plain = recoveryMs(LEASE_MS, 'held', 3 * GIB);
    expect(recoveryMs(LEASE_MS, 'held', 3 * GIB, { verified: trial() })).toBe(plain);
    expect(recoveryMs(LEASE_MS, 'held', 3 * GIB, {}, { files: 500_000 })).toBeGreaterThan(plain + 10_000);
  });
  it('takes the time that the slowest possible successor reports for its standby', () => {
    const set = { backups: [taken('t1', 1, 1, { sizeBytes: GIB })], verified: trial() } as unknown as DataSetRecord;
    const expected = (...times: (number | null)[]) =>
      expectedRecoveryMs(set, LEASE_MS, new Map(times.map((ms, i) => [nodeId(`n${i}`), ms])));
    expect([expected(100), expected(100, 4000), expected(100, null), expected()]).toEqual([5000, 6000, 22_000, 22_000]);
  });
  it('expects the successor with the most complete standby, which placement prefers', () => {
    const set = { backups: [taken('t1', 1, 1, { sizeBytes: GIB })], verified: trial() } as unknown as DataSetRecord;
    const standbys = new Map([
      [nodeId('ready'), 4000],
      [nodeId('empty'), null],
    ]);
    expect(expectedRecoveryMs(set, LEASE_MS, standbys, (node) => (node === 'ready' ? 100 : 0))).toBe(6000);
  });
  it('includes reading all of a standby, at the pace of its disk in the last scrub', () => {
    const scrub = { sizeBytes: 5 * GIB, readBytes: 5 * GIB, readMs: 40_000 };
    const size = { sizeBytes: 10 * GIB, files: 1 };
    expect(standbyCheckMs(size, scrub, 64)).toBeGreaterThan(80_000);
    expect(standbyCheckMs(size, { ...scrub, readMs: 0 }, 2)).toBeGreaterThan(3000);
    expect(standbyCheckMs(size, { ...scrub, readBytes: 0, readMs: 0 }, 2)).toBeLessThan(1);
  });
  it('adds no time for hashing where the disk is slower, except on a single core', () => {
    const size = { sizeBytes: 3 * GIB, files: 0 };
    const scrub = { sizeBytes: 3 * GIB, readBytes: 3 * GIB, readMs: 30_000 };
    expect(standbyCheckMs(size, scrub, 2)).toBe(30_000);
    expect(standbyCheckMs(size, scrub, 1)).toBeGreaterThan(32_000);
  });
  it('is not known without a backup', () => expect(expectedRecoveryMs(undefined, LEASE_MS)).toBeNull());
});

describe('trial restores', () => {
  const DAY = 24 * 3_600_000;
  const kept = () => {
    const s = story(init, submit('t1', { backup: POLICY }), submit('t2', { backup: POLICY }));
    for (const [id, g] of [
      ['t1', 3],
      ['t2', 4],
    ] as const) {
      expect(s.run(assign(id, 0, g, 'n1')).result.ok).toBe(true);
      s.run(commit(id, 0, taken(id, g, 1, { holders: ['n1', 'n2', 'n3'].map(nodeId), sizeBytes: 1000 })));
    }
    return s;
  };
  const verify = (name: string, fields: Partial<VerifiedRestore>): Draft => ({
    type: 'backup.verify',
    set: dataSetOf(name, 0),
    verified: trial({ root: rootOf(name), ...fields }),
  });
  const next = (
    s: ReturnType<typeof kept>,
    self: string,
    now: number = START,
    alive = ['n1', 'n2', 'n3'],
    largest = GIB,
  ) => nextTrial(s.state, nodeId(self), (id) => alive.includes(id), now as WallMs, largest)?.id;

  it('are done by one holder, not by the machine that runs the replica where there is another', () => {
    const s = kept();
    expect(['n1', 'n2', 'n3'].map((id) => next(s, id))).toEqual([undefined, 't1.0', undefined]);
    expect(next(s, 'n3', START, ['n1', 'n3'])).toBe('t1.0');
    expect(next(s, 'n1', START, ['n1'])).toBe('t1.0');
    expect(next(s, 'n2', START, ['n2'], 999)).toBeUndefined();
  });
  it('come again when the data has more than doubled', () => {
    const s = kept();
    for (const name of ['t1', 't2']) s.run(verify(name, { sizeBytes: GIB / 4 }));
    const holders = [nodeId('n1'), nodeId('n2')];
    s.run(commit('t1', 0, taken('twice', 3, 2, { holders, sizeBytes: GIB / 2 })));
    expect(next(s, 'n2')).toBeUndefined();
    s.run(commit('t1', 0, taken('more', 3, 3, { holders, sizeBytes: GIB })));
    expect(next(s, 'n2')).toBe('t1.0');
  });
  it('come again at once if the last is dated in the future', () => {
    const s = kept();
    s.run(verify('t1', { at: (START + 1000) as WallMs }));
    s.run(verify('t2', { at: (START + 400 * DAY) as WallMs }));
    expect(next(s, 'n2')).toBe('t2.0');
  });
  it('come again a day after, when there is something new; sooner after a failure', () => {
    const s = kept();
    s.run(verify('t1', {}));
    expect(next(s, 'n2')).toBe('t2.0');
    s.run(verify('t2', { error: 'spoiled' }));
    expect(next(s, 'n2')).toBeUndefined();
    expect(next(s, 'n2', START + DAY / 12)).toBe('t2.0');
    s.run(verify('t2', {}));
    expect(next(s, 'n2', START + 2 * DAY)).toBeUndefined();
    s.run(commit('t1', 0, taken('new', 3, 2, { holders: [nodeId('n1'), nodeId('n2')] })));
    expect(next(s, 'n2', START + DAY / 2)).toBeUndefined();
    expect(next(s, 'n2', START + 2 * DAY)).toBe('t1.0');
  });
});
