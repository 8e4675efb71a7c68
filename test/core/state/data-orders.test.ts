import { describe, expect, it } from 'vitest';
import { dumpState, restoreState } from '#core/state/snapshot.ts';
import { checkStatePair } from '#core/state/catalog.ts';
import { dataSetOf } from '#model/backups.ts';
import { VERSION_SETTING } from '#model/cluster-version.ts';
import { logIndex, nodeId, wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import {
  assign,
  choose,
  commit,
  type Draft,
  desire,
  discard,
  end,
  POLICY,
  remove,
  rootOf,
  START,
  submit,
  taken,
  update,
} from './fixtures.ts';
import { G, code, kept, of, reason, roots, stateOf } from './data-story.ts';
import { stateDigest } from './state-digest.ts';

// What is ordered and noted about a slot's data (protocols 6), beside the backups that its replicas make.

describe('a change of how data is backed up', () => {
  it('leaves replicas as they are, ended ones too; a repeated submission is still known', () => {
    const s = kept();
    s.run(end('t1', 0, G));
    const before = s.task('t1');
    expect(code(s.run(update('t1', { backup: { ...POLICY, everyMs: 500 }, onPartition: 'stop' })))).toBe('ok');
    expect(s.task('t1')).toMatchObject({ specVersion: 1, amended: true, spec: { backup: { everyMs: 500 } } });
    expect(s.task('t1').slots).toBe(before.slots);
    s.run(update('t1', { backup: POLICY, onPartition: 'stop', job: 'shop' }));
    expect(s.task('t1')).toMatchObject({ specVersion: 1, slots: before.slots, spec: { job: 'shop' } });
    expect(code(s.run(submit('t1', { backup: POLICY, onPartition: 'stop' })))).toBe('ok');
    s.run(update('t1', { backup: POLICY, onPartition: 'stop', cpus: 1 }));
    expect(s.task('t1')).toMatchObject({ specVersion: 2, slots: [{ state: { kind: 'pending' } }] });
  });
});

describe('a trial restore', () => {
  it('is remembered with the data set, and told when it failed', () => {
    const s = kept();
    const verified = { root: rootOf(1), at: wallMs(START), by: nodeId('n2'), sizeBytes: 10, ms: 5, error: '' };
    const verify = (error: string): Draft => ({
      type: 'backup.verify',
      set: dataSetOf('t1', 0),
      verified: { ...verified, error },
    });
    expect(code(s.run(verify('')))).toBe('not_found');
    s.run(commit('t1', 0, taken(1, G, 1)));
    expect(s.run(verify(''))).toMatchObject({ result: { ok: true }, events: [] });
    s.run(commit('t1', 0, taken(2, G, 2)));
    expect(s.state.dataSets.get(dataSetOf('t1', 0))?.verified).toEqual(verified);
    expect(s.run(verify('a chunk is gone')).events).toMatchObject([{ type: 'backup.spoiled' }]);
  });
});

describe('a drill', () => {
  it('is remembered beside the trial restore, and told', () => {
    const s = kept();
    const drilled = { root: rootOf(1), at: wallMs(START), by: nodeId('n2'), sizeBytes: 10 };
    const times = { restoreMs: 5, startMs: 80 };
    const drill = (error: string): Draft => ({
      type: 'backup.drill',
      set: dataSetOf('t1', 0),
      drilled: { ...drilled, ...times, error },
    });
    expect(code(s.run(drill('')))).toBe('not_found');
    s.run(commit('t1', 0, taken(1, G, 1)));
    const before = s.task('t1');
    expect(s.run(drill('')).events).toMatchObject([{ type: 'backup.drilled', message: 't1.0: drill on n2 passed' }]);
    expect(s.run(drill('exit code 1')).events).toMatchObject([{ message: 't1.0: drill on n2 failed: exit code 1' }]);
    const set = s.state.dataSets.get(dataSetOf('t1', 0));
    expect(set?.drilled).toEqual({ ...drilled, ...times, error: 'exit code 1' });
    expect(s.task('t1')).toBe(before);
    for (const { key, value } of dumpState(s.state)) expect(checkStatePair(key, value).ok).toBe(true);
  });
});

describe('data that an operator imports', () => {
  const importOf = (root: string, parent: string | number): Draft => ({
    ...(commit('t1', 0, taken(root, G, 1, { parent: rootOf(parent) })) as Extract<Draft, { type: 'backup.commit' }>),
    laidIn: true,
  });
  it('is the newest at once, again and again, and outranks what a machine still has', () => {
    const s = kept();
    s.run(commit('t1', 0, taken(1, G, 1)));
    expect(reason(s.run(importOf('a', 1)))).toContain('task-org stop t1');
    s.run(desire('t1', 'stopped'));
    expect(code(s.run(importOf('a', 1)))).toBe('ok');
    expect(code(s.run(importOf('b', 'a')))).toBe('ok');
    expect(roots(s)).toEqual({ backups: of(1, 'a', 'b'), branches: [] });
    s.run(commit('t1', 0, taken('late', G, 9)));
    expect(roots(s)).toEqual({ backups: of(1, 'a', 'b'), branches: of('late') });
    s.run(desire('t1', 'running'));
    s.run(assign('t1', 0, G + 1, 'n1'));
    expect(stateOf(s)).toMatchObject({ base: { root: rootOf('b'), chosen: true } });
  });
});

describe('an operator', () => {
  const stopped = () => {
    const s = kept();
    for (const n of [1, 2]) s.run(commit('t1', 0, taken(n, G, n)));
    expect(reason(s.run(choose('t1', 0, 1)))).toContain('task-org stop t1');
    s.run(desire('t1', 'stopped'));
    return s;
  };
  it('chooses what a stopped task goes on from; what was the newest is kept as a branch', () => {
    const s = stopped();
    expect(code(s.run(choose('t1', 0, 'x')))).toBe('not_found');
    expect(code(s.run(choose('t1', 0, 1)))).toBe('ok');
    expect(roots(s)).toEqual({ backups: of(1), branches: of(2) });
    // The last words of the replica that was stopped do not undo the choice.
    s.run(commit('t1', 0, taken('late', G, 7)));
    expect(roots(s)).toEqual({ backups: of(1), branches: of(2, 'late') });
    s.run(desire('t1', 'running'));
    s.run(assign('t1', 0, G + 1, 'n2'));
    expect(stateOf(s)).toMatchObject({ base: { root: rootOf(1), generation: { g: G }, sequence: 3, chosen: true } });
    s.run(commit('t1', 0, taken('next', G + 1, 1, { parent: rootOf(1), source: nodeId('n2') })));
    expect(roots(s).backups).toEqual(of(1, 'next'));
  });
  it.each([
    ['choosing', choose('t1', 0, 1)],
    ['importing', { ...commit('t1', 0, taken(1, G, 1)), laidIn: true } as Draft],
  ])('sets later writes aside by %s the same backup again, and a repeat changes nothing', (_, order) => {
    const s = stopped();
    s.run({ type: 'setting.set', key: VERSION_SETTING, value: '11' });
    for (const draft of [choose('t1', 0, 1), desire('t1', 'running'), assign('t1', 0, G + 1, 'n2')]) s.run(draft);
    s.run(desire('t1', 'stopped'));
    expect(code(s.run(order))).toBe('ok');
    expect(s.run(order).puts).toEqual([]);
    s.run(commit('t1', 0, taken('late', G + 1, 1, { parent: rootOf(1), source: nodeId('n2') })));
    expect(roots(s)).toEqual({ backups: of(1), branches: of(2, 'late') });
  });
  it('chooses a branch, and back', () => {
    const s = stopped();
    s.run(choose('t1', 0, 1));
    s.run(choose('t1', 0, 2));
    expect(roots(s)).toEqual({ backups: of(2), branches: of(1) });
  });
  it('discards backups, but the newest of a living task only with all', () => {
    const s = kept();
    for (const n of [1, 2]) s.run(commit('t1', 0, taken(n, G, n)));
    expect(s.run(discard('t1', 0, [1, 2]))).toMatchObject({ result: { code: 'refused' }, puts: [] });
    expect(code(s.run(discard('t1', 0, [1, 'x'])))).toBe('not_found');
    expect(code(s.run(discard('t1', 0, [1])))).toBe('ok');
    expect(roots(s).backups).toEqual(of(2));
    expect(code(s.run(discard('t1', 0, 'all')))).toBe('ok');
    expect(s.state.dataSets.size).toBe(0);
    s.run(commit('t1', 0, taken(3, G, 3)));
    s.run(remove('t1'));
    expect(code(s.run(discard('t1', 0, [3])))).toBe('ok');
    expect(s.state.dataSets.size).toBe(0);
  });
  it('learns who holds a backup after repair', () => {
    const s = kept();
    s.run(commit('t1', 0, taken(1, G, 1)));
    const holders = [nodeId('n2'), nodeId('n3')];
    expect(code(s.run({ type: 'backup.holders', set: dataSetOf('t1', 0), root: rootOf(1), holders }))).toBe('ok');
    expect([...s.state.dataSetsByHolder.keys()]).toEqual(['n2', 'n3']);
    expect(code(s.run({ type: 'backup.holders', set: dataSetOf('t1', 0), root: rootOf(2), holders }))).toBe(
      'not_found',
    );
  });
});

it('a new task with backup is refused where the data of too many slots is kept', () => {
  const s = kept();
  s.run(commit('t1', 0, taken(1, G, 1)));
  const set = s.state.dataSets.get(dataSetOf('t1', 0));
  for (let n = 1; n < LIMITS.dataSets; n++) {
    const id = dataSetOf(`old${n}`, 0);
    if (set) s.state.dataSets.set(id, { ...set, id });
  }
  expect(reason(s.run(submit('t2', { backup: POLICY })))).toContain('discard what removed tasks have left');
  expect(code(s.run(submit('t3')))).toBe('ok');
  expect(code(s.run(submit('old7', { backup: POLICY })))).toBe('ok');
  expect(code(s.run(update('t1', { backup: POLICY, replicas: 2 })))).toBe('limit');
  expect(code(s.run(commit('t1', 0, taken(2, G, 2))))).toBe('ok');
});

it('snapshots carry data sets and bases through their schemas', () => {
  const s = kept({ onPartition: 'keep' });
  const provisional = { epoch: 1, g: G, provisional: { caretaker: nodeId('n2'), n: 1 } };
  for (const n of [1, 2]) s.run(commit('t1', 0, taken(n, G, n)));
  s.run(desire('t1', 'stopped'));
  s.run(choose('t1', 0, 1));
  s.run(desire('t1', 'running'));
  s.run({ ...(assign('t1', 0, G + 1, 'n2') as Extract<Draft, { type: 'slot.assign' }>), adopts: provisional });
  s.run(submit('t2', { backup: POLICY }));
  s.run(end('t1', 0, G + 1));
  const pairs = [...dumpState(s.state)];
  for (const { key, value } of pairs) expect(checkStatePair(key, structuredClone(value))).toMatchObject({ ok: true });
  expect(stateDigest(restoreState(pairs, logIndex(s.index())))).toBe(stateDigest(s.state));
});
