import { describe, expect, it } from 'vitest';
import { type DataStamp, canReuseLocalData, isSaved, type LocalStamp } from '#core/backup/start.ts';
import type { BackupRecord, DataBase, DataSetId, DataSetRecord } from '#model/backups.ts';
import type { Generation } from '#model/generation.ts';
import { nodeId, taskId, wallMs } from '#model/ids.ts';
import { rootOf } from '../state/fixtures.ts';

const gen = (g: number, n?: number): Generation =>
  n === undefined ? { epoch: 1, g } : { epoch: 1, g, provisional: { caretaker: nodeId('n3'), n } };
const base = (generation: Generation, root = 'base', chosen = false): DataBase => ({
  root: rootOf(root),
  generation,
  sequence: 3,
  ...(chosen ? { chosen } : {}),
  holders: [],
  at: wallMs(1),
  sizeBytes: 1,
});
/** It has written since `root`. */
const stamp = (generation: Generation, root: string, parent: string | null, task = 't'): DataStamp => ({
  taskId: taskId(task),
  generation,
  epochId: `e${generation.epoch}`,
  root: rootOf(root),
  parent: parent === null ? null : rootOf(parent),
  settled: false,
});
const goesOn = (generation: Generation, from: DataBase | undefined, here: DataStamp): boolean =>
  canReuseLocalData({ taskId: taskId('t'), generation, ...(from ? { base: from } : {}) }, `e${generation.epoch}`, here);

describe('a replica goes on with the data on its machine', () => {
  it.each<[string, Generation, DataBase | undefined, DataStamp]>([
    ['when it is started once more, whatever was recorded since', gen(7), base(gen(6)), stamp(gen(7), 'x', 'later')],
    ['when that ran it last', gen(8), base(gen(7)), stamp(gen(7), 'local', 'base')],
    ['when nothing was recorded since', gen(9), base(gen(5)), stamp(gen(7), 'local', 'base')],
    ['when nothing was ever recorded', gen(8), undefined, stamp(gen(3), 'local', null)],
    ['when its last snapshot is the newest backup', gen(8), base(gen(7)), stamp(gen(6, 2), 'base', 'old')],
    ['when it has run on from what an operator chose', gen(9), base(gen(7), 'base', true), stamp(gen(8), 'x', 'base')],
    ['of the task before it, whose data was kept', gen(90), base(gen(7)), stamp(gen(7), 'local', 'base', 'old')],
  ])('%s', (_name, generation, from, here) => expect(goesOn(generation, from, here)).toBe(true));

  it('when its base was restored ahead of it', () => {
    const here = { ...stamp(gen(7), 'base', 'base'), settled: true, partial: true } as const;
    expect(goesOn(gen(8), base(gen(7)), here)).toBe(true);
    // Not where an older one was, even to one of its own number.
    expect(goesOn(gen(7), base(gen(7), 'newer'), here)).toBe(false);
    expect(goesOn(gen(8), undefined, here)).toBe(false);
    expect(goesOn(gen(8), base(gen(7)), { ...here, settled: false })).toBe(false);
  });

  it('when that is exactly what an operator chose', () => {
    const here = { ...stamp(gen(7), 'base', 'base'), settled: true };
    expect(goesOn(gen(8), base(gen(7), 'base', true), here)).toBe(true);
  });
});

describe('it begins with its base instead', () => {
  it.each<[string, Generation, DataBase | undefined, DataStamp]>([
    ['when another machine recorded later data', gen(9), base(gen(8)), stamp(gen(7), 'local', 'old')],
    ['when an operator chose another', gen(8), base(gen(7), 'base', true), stamp(gen(7), 'local', 'old')],
    ['when it has written since what an operator chose', gen(8), base(gen(7), 'x', true), stamp(gen(7), 'x', 'x')],
    ['when a caretaker had that data begin with an older one', gen(8), base(gen(7)), stamp(gen(7, 1), 'local', 'old')],
    ['when it was written in an epoch that was left', { epoch: 2, g: 8 }, base(gen(5)), stamp(gen(7), 'local', 'lost')],
    ['when a rival epoch gave it the same number', gen(7), base(gen(5)), { ...stamp(gen(7), 'x', 'y'), epochId: 'r' }],
    ['when it is of a task that was removed with its data', gen(90), undefined, stamp(gen(7), 'local', 'x', 'old')],
  ])('%s', (_name, generation, from, here) => expect(goesOn(generation, from, here)).toBe(false));
});

describe('data that nothing uses is worth nothing by itself', () => {
  const record = (generation: Generation, root: string): BackupRecord =>
    ({ ...base(generation, root), sequence: 1 }) as BackupRecord;
  const setOf = (...backups: BackupRecord[]) => ({ backups, branches: [] }) as unknown as DataSetRecord;
  const left = {
    ...{ ...stamp(gen(7), 'here', 'here'), set: 'db.0' as DataSetId, parts: [] },
    settled: true,
    recorded: true,
  } as const;

  it.each<[string, boolean, LocalStamp, DataSetRecord]>([
    ['when it stands in a backup', true, left, setOf(record(gen(7), 'here'))],
    ['when its backup has given way to newer ones', true, left, setOf(record(gen(8), 'newer'))],
    ['not when it was written to since', false, { ...left, settled: false }, setOf(record(gen(7), 'here'))],
    [
      'not when its snapshot was never recorded',
      false,
      { ...left, parent: rootOf('old') },
      setOf(record(gen(8), 'newer')),
    ],
    ['not when no newer replica has a backup', false, left, setOf(record(gen(7), 'older'))],
    ['not when records may have been lost', false, left, setOf(record({ epoch: 2, g: 1 }, 'newer'))],
    ['not when it is of an island', false, { ...left, epochId: 'other' }, setOf(record(gen(8), 'newer'))],
  ])('%s', (_name, expected, of, set) => expect(isSaved(of, 'e1', set)).toBe(expected));
});
