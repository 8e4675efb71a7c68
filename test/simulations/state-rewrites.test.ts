import { describe, expect, it } from 'vitest';
import { afterRelease, goodTimesOf } from '#core/state/backup-holds.ts';
import { thinnedTimes } from '#core/state/backup-retention.ts';
import { backupAlerts } from '#features/monitoring/alerts/conditions.ts';
import { DEFAULT_TIERS } from '#model/retention.ts';
import type { BackupPolicy } from '#model/task-spec.ts';
import { shortId } from '#model/terminal-text.ts';
import { DAY, HOUR, MINUTE, ModelledData, SECOND, SET } from '#test/fixtures/modelled-data.ts';
import { desire } from '#test/core/state/fixtures.ts';

const TIERED = { keep: 5, tiers: DEFAULT_TIERS };
const range = (count: number, from = 0): number[] => Array.from({ length: count }, (_, i) => from + i);
const photo = (i: number): string => `photos/${i}.jpg`;
const sizeOf = (data: ModelledData, i: number): number => data.files.get(photo(i))?.size ?? 0;
const alarms = (data: ModelledData): number =>
  data.story.state.events.filter(({ type }) => type === 'backup.rewritten' || type === 'backup.shrunk').length;

/** 200 photos, and a database of one file that is written before each of six backups. */
function library(ageMs: number, policy: Partial<BackupPolicy> = TIERED, version?: number) {
  const data = new ModelledData(policy, version);
  for (const i of range(200)) data.write(photo(i));
  let good = data.backUp(SECOND);
  for (const part of [0.9, 0.02, 0.02, 0.02, 0.02, 0.02]) {
    data.now += ageMs * part;
    data.write('index.db', 5000);
    good = data.backUp(0);
  }
  return { data, good };
}

const ATTACKS: Record<string, (data: ModelledData, i: number) => void> = {
  'in place': (data, i) => data.write(photo(i)),
  'with the same size and time': (data, i) => data.write(photo(i), sizeOf(data, i), data.files.get(photo(i))?.mtime),
  'with a suffix': renamed((i) => `${photo(i)}.id-7.[a@b.example].locked`),
  'with another extension': renamed((i) => `photos/${i}.enc`),
  'with unrelated names': renamed((i) => `vault/f${(i * 7919) % 1000}`),
};
function renamed(name: (i: number) => string) {
  return (data: ModelledData, i: number): void => {
    data.write(name(i), sizeOf(data, i) + 528);
    data.files.delete(photo(i));
  };
}

describe.each(Object.entries(ATTACKS))('a rewrite %s', (_how, attack) => {
  it('of a library that is a minute old holds the backup from before it, once', () => {
    const { data } = library(0);
    let good = data.backUp(0);
    for (const _ of range(6)) {
      data.write('index.db', 5000);
      good = data.backUp(11 * SECOND);
    }
    for (const step of range(10)) {
      for (const i of range(20, 20 * step)) attack(data, i);
      data.backUp(11 * SECOND);
      data.thin();
    }
    expect([data.held, alarms(data)]).toEqual([[good], 1]);
  });

  it.each([
    ['thinning', TIERED],
    ['keep: 2', { keep: 2 }],
  ])('over a day holds the backup from before its start, under %s', (_what, policy) => {
    const { data, good } = library(30 * DAY, policy);
    for (const i of range(70)) {
      attack(data, i);
      data.backUp(DAY / 200);
      data.thin();
    }
    expect([data.held, alarms(data)]).toEqual([[good], 1]);
  });
});

describe('a rewrite', () => {
  function attacked(policy?: Partial<BackupPolicy>, version?: number) {
    const { data, good } = library(30 * DAY, policy, version);
    for (const i of range(200)) data.write(photo(i));
    data.backUp(MINUTE);
    return { data, good };
  }
  function idle(data: ModelledData, days: number): void {
    for (const _ of range(2 * days)) {
      data.write('index.db', 5000);
      data.backUp(DAY / 2);
      data.thin();
    }
  }

  it('is held for weeks, with an alert that has both commands, until it is released', () => {
    const { data, good } = attacked();
    const beganAt = data.now;
    idle(data, 40);
    expect(goodTimesOf(data.set)).toEqual([beganAt - 1]);
    const message = expect.stringMatching(`task-org restore t1 --backup ${shortId(good)}.*task-org backup release t1`);
    expect(backupAlerts(data.set)).toMatchObject([{ type: 'backup.rewritten', message }]);
    data.story.state.dataSets.set(SET, afterRelease(data.set));
    idle(data, 1);
    expect([data.has(good), backupAlerts(data.set), goodTimesOf(data.set)]).toEqual([false, [], []]);
  });

  it('that removes the originals only after it has written all copies is noticed', () => {
    const { data } = library(30 * DAY);
    for (const i of range(200)) data.write(`${photo(i)}.locked`, sizeOf(data, i) + 16);
    const both = data.backUp(MINUTE);
    for (const i of range(200)) data.files.delete(photo(i));
    data.backUp(MINUTE);
    expect(data.held).toEqual([both]);
  });

  it('of large files among many small and busy ones is noticed', () => {
    const { data } = library(30 * DAY);
    let good = data.backUp(0);
    for (const round of range(3)) {
      for (const i of range(1000)) data.write(`sessions/${i}`, 100);
      if (round < 2) good = data.backUp(MINUTE);
    }
    for (const i of range(200)) data.write(photo(i));
    data.backUp(MINUTE);
    expect(data.held).toEqual([good]);
  });

  it('is over once the owner goes back, which raises no alarm', () => {
    const { data, good } = library(30 * DAY);
    for (const i of range(200)) data.write(photo(i));
    data.backUp(MINUTE);
    data.story.run(desire('t1', 'stopped'));
    data.story.run({ type: 'backup.choose', set: SET, root: good });
    expect(data.set.backups.at(-1)?.root).toBe(good);
    expect([data.held, goodTimesOf(data.set), alarms(data)]).toEqual([[], [], 1]);
  });

  it('that also shrinks the data is reported as a drop in size, and still keeps off-site snapshots', () => {
    const { data, good } = library(30 * DAY);
    for (const i of range(200)) data.write(photo(i), 100);
    data.backUp(MINUTE);
    const goodAt = data.now - 1;
    idle(data, 3);
    expect(backupAlerts(data.set)).toMatchObject([{ type: 'backup.shrunk', key: expect.stringContaining(good) }]);
    expect(goodTimesOf(data.set)).toEqual([goodAt]);
  });

  it('changes nothing before records version 14', () => {
    const { data } = attacked(TIERED, 13);
    data.thin();
    expect([data.held, data.set.watch, data.set.thinned]).toEqual([[], undefined, undefined]);
  });

  it('is measured without reading the index of unchanged files', () => {
    const { data } = library(30 * DAY);
    for (const i of range(3000)) data.write(`more/${i}`);
    data.backUp(MINUTE);
    data.loads = 0;
    data.write(photo(7));
    data.backUp(MINUTE);
    expect([data.set.backups.at(-1)?.loss?.rewritten.files, data.loads < 10]).toEqual([1, true]);
  });

  it('is held by the rules of records version 14 while the cluster has that', () => {
    const { data, good } = attacked(TIERED, 14);
    expect([data.held, alarms(data), Object.keys(data.set.watch ?? {})]).toEqual([
      [good],
      1,
      expect.not.arrayContaining(['slow']),
    ]);
  });

  it.each([
    ['half of the files are removed', 14, (data: ModelledData) => range(100).map((i) => data.files.delete(photo(i)))],
    ['one large file is overwritten', 14, (data: ModelledData) => data.write('disk.img', 4e9)],
    ['one large file is overwritten', 15, (data: ModelledData) => data.write('disk.img', 4e9)],
  ])(
    'is not reported if %s (version %i), but thinning leaves the backup from before for a week',
    (_what, version, change) => {
      const { data } = library(30 * DAY, TIERED, version);
      data.write('disk.img', 4e9, data.now - 9 * DAY);
      const good = data.backUp(MINUTE);
      change(data);
      data.backUp(MINUTE);
      idle(data, 6);
      expect([data.has(good), alarms(data)]).toEqual([true, 0]);
      // No backup is taken meanwhile, as when they fail for lack of space.
      data.now += 2 * DAY;
      data.thin();
      expect(data.has(good)).toBe(false);
    },
  );
});

describe('no alarm is raised by', () => {
  type Workload = (data: ModelledData, step: number) => void;
  const rotate = (name: (n: number) => string): Workload => {
    return (data) => {
      for (const n of range(4).reverse()) data.move(name(n), name(n + 1));
      data.write(name(2), 900);
      data.write(name(0));
    };
  };
  /** Each entry is written again after `steps` steps. */
  const expiring = (steps: number): Workload => {
    return (data, step) => {
      for (const i of range(120 / steps)) data.write(`entries/${step % steps}-${i}`, 20_000);
    };
  };
  const evicting: Workload = (data, step) => {
    for (const i of range(6)) data.write(`entries/${step}x${i}`, 200_000);
    for (const i of range(6)) data.files.delete(`entries/${step - 20}x${i}`);
  };
  const refreshing: Workload = (data, step) => {
    for (const i of range(step === 0 ? 120 : 20)) data.write(`entries/${step === 0 ? i : data.random(120)}`, 20_000);
  };
  const database: Workload = (data, step) => {
    if (step === 0) for (const i of range(300)) data.write(`base/5/${i}`, 8192);
    if (step === 0 || step > 20) for (const i of range(14)) data.write(`base/5/1600${i}`, 100_000_000);
    if (step === 0 || step > 20) for (const i of range(40)) data.write(`pg_wal/${i}`, 16_777_216);
  };
  /** Three blocks of a level are compacted into one of the next. */
  const compacting: Workload = (data, step) => {
    const names = ['chunks/000001', 'index', 'meta.json', 'tombstones'];
    const write = (level: number, n: number) =>
      names.map((name) => data.write(`${level}B${n}/${name}`, 1_000_000 * 3 ** level));
    write(0, step);
    for (let level = 0, n = step + 1; n % 3 === 0 && level < 3; level++, n /= 3) {
      for (const old of range(3, n - 3)) for (const name of names) data.files.delete(`${level}B${old}/${name}`);
      write(level + 1, n / 3 - 1);
    }
  };
  const importing: Workload = (data, step) => {
    for (const i of range(4, 4 * step)) data.write(`upload/${i}`, undefined, data.now - 900 * DAY);
    for (const i of range(4, 4 * step - 4)) data.move(`upload/${i}`, photo(i));
  };
  const renaming: Workload = (data, step) => {
    if (step === 0) for (const i of range(100)) data.write(photo(i));
    if (step === 30) for (const i of range(100)) data.move(photo(i), `${photo(i)}.jpeg`);
    if (step === 50) for (const i of range(100)) data.move(`${photo(i)}.jpeg`, `album/${i}`);
  };
  const queueing = (folder: string, period: number): Workload => {
    return (data, step) => {
      data.write('state.db', 5000);
      for (const i of range(15)) data.write(`${folder}/${step}-${i}`, 200_000);
      if (step % period < period - 1) return;
      for (const path of [...data.files.keys()]) if (path.startsWith(folder)) data.files.delete(path);
    };
  };
  const WORKLOADS: Record<string, Workload> = {
    'a queue that is drained at once': queueing('spool', 20),
    'a log that is truncated': (data, step) => {
      data.write('state.db', 5000);
      data.write('app.log', 1000 + (step % 20) * 50_000_000);
    },
    'recordings that are deleted in batches': (data, step) => {
      for (const i of range(6)) data.write(`camera/${step}x${i}.mp4`);
      if (step % 2 === 0) for (const i of range(12)) data.files.delete(`camera/${step - 14 - (i % 2)}x${i >> 1}.mp4`);
    },
    'a database that compacts all of its tables': (data, step) => {
      data.write(`db/${step}.sst`);
      if (step % 30 < 29) return;
      for (const old of range(step)) data.files.delete(`db/${old}.sst`);
      data.write(`db/all-${step}.sst`, 30_000_000);
    },
    'a folder that is copied first, and removed later': (data, step) => {
      if (step === 0) for (const i of range(100)) data.write(photo(i), undefined, data.now - 900 * DAY);
      if (step === 30) for (const [path, file] of [...data.files]) data.files.set(`sorted/${path}`, file);
      if (step > 32) for (const i of range(20, 20 * (step - 33))) data.files.delete(photo(i));
    },
    'rotating logs': (data, step) => {
      for (const i of range(12)) rotate((n) => `app${i}.log${n ? `.${n}` : ''}${n > 1 ? '.gz' : ''}`)(data, step);
    },
    'a cache whose entries expire after 6 backups': expiring(6),
    'a cache whose entries expire after 20 backups': expiring(20),
    'a cache that evicts': evicting,
    'a full cache that refreshes random entries': refreshing,
    'a database that gets busy': database,
    'the compaction of blocks': compacting,
    'an import of photos': importing,
    'renamed and moved files': renaming,
    'one file that is rewritten with its old time': (data, step) => {
      if (step === 0) for (const i of range(20)) data.write(photo(i));
      data.write('vault.hc', 1_000_000, 0);
    },
    'busy files after a long stop': (data, step) => {
      if (step === 30) data.now += 20 * DAY;
      for (const i of range(40)) data.write(`metrics/${i}.rrd`, 50_000, data.now + 9 * SECOND);
    },
  };

  describe.each(Object.entries(WORKLOADS))('%s', (_name, workload) => {
    it.each([10 * SECOND, 2 * HOUR, 12 * HOUR])('with a backup every %i ms', (everyMs) => {
      const data = new ModelledData({ ...TIERED, everyMs });
      for (const step of range(60)) {
        workload(data, step);
        data.backUp(everyMs);
      }
      expect(backupAlerts(data.set).map(({ message }) => message)).toEqual([]);
      expect(alarms(data)).toBe(0);
    });
  });

  it('a few edits a day, soon after which the policy alone decides again', () => {
    const { data } = library(30 * DAY, { keep: 2 });
    for (const day of range(50)) {
      for (const i of range(4, 4 * day)) data.write(photo(i));
      data.backUp(DAY);
    }
    for (const _ of range(10)) {
      data.write('index.db', 5000);
      data.backUp(DAY);
    }
    expect([alarms(data), data.set.backups.length]).toEqual([0, 2]);
  });
});

it('a thinned history is reported until its tiers are whole again, or change', () => {
  const data = new ModelledData({ keep: 2, tiers: { minutely: 0, hourly: 6, daily: 0, weekly: 0 } });
  const missingAfter = (hours: number): number => {
    for (const _ of range(hours)) {
      data.write('index.db', 5000);
      data.backUp(HOUR);
    }
    return thinnedTimes(data.set, data.policy).length;
  };
  expect(missingAfter(8)).toBe(0);
  data.thin();
  expect(thinnedTimes(data.set, { keep: 2, tiers: DEFAULT_TIERS })).toEqual([]);
  expect([missingAfter(0), missingAfter(3), missingAfter(1), data.set.thinned]).toEqual([4, 1, 0, undefined]);
});
