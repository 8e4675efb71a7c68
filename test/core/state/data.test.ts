import { describe, expect, it } from 'vitest';
import { nextGeneration } from '#core/state/apply-slots.ts';
import { dataSetOf } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import {
  assign,
  choose,
  close,
  commit,
  type Draft,
  desire,
  discard,
  POLICY,
  remove,
  rootOf,
  submit,
  taken,
  update,
} from './fixtures.ts';
import { G, code, kept, of, reason, roots, stateOf } from './data-story.ts';

// Backups and branches of a slot's data (protocols 6).

describe('a backup', () => {
  it('becomes the newest, and the oldest beyond those kept goes', () => {
    const s = kept();
    for (const n of [1, 2, 3, 4]) expect(code(s.run(commit('t1', 0, taken(n, G, n))))).toBe('ok');
    expect(roots(s)).toEqual({ backups: of(2, 3, 4), branches: [] });
  });
  it('said again changes nothing', () => {
    const s = kept();
    s.run(commit('t1', 0, taken(1, G, 1)));
    s.run(commit('t1', 0, taken(2, G, 2)));
    for (const [root, sequence] of [
      [1, 1],
      [2, 2],
      [2, 3],
    ] as const)
      expect(s.run(commit('t1', 0, taken(root, G, sequence)))).toMatchObject({ result: { ok: true }, puts: [] });
  });
  it('of data that is again what it was takes its newest place', () => {
    const s = kept();
    for (const [root, sequence, parent] of [
      ['a', 1, null],
      ['b', 2, rootOf('a')],
      ['a', 3, rootOf('b')],
    ] as const)
      s.run(commit('t1', 0, taken(root, G, sequence, { parent })));
    expect(roots(s).backups).toEqual(of('b', 'a'));
  });
  it('of another history under the same generation does not bury what stood there', () => {
    const s = kept();
    s.run(commit('t1', 0, taken(1, G, 1)));
    s.run(commit('t1', 0, taken('other', G, 2)));
    expect(roots(s)).toEqual({ backups: of('other'), branches: of(1) });
  });
  it('of the same generation, given in an epoch that was left, is a branch', () => {
    const s = kept();
    const stray = { epochId: 'rival' };
    s.run(commit('t1', 0, taken('stray', G, 9, stray)));
    s.run(commit('t1', 0, taken(1, G, 1, { epochId: s.state.cluster?.epochId ?? '' })));
    s.run(commit('t1', 0, taken('late', G, 10, stray)));
    // Given twice in one epoch: a survivor went on with entries that the others had never committed.
    s.run(commit('t1', 0, taken('other', G, 11, { source: nodeId('n2') })));
    s.run(desire('t1', 'stopped'));
    s.run(commit('t1', 0, taken('after', G, 12, { source: nodeId('n2') })));
    expect(roots(s)).toEqual({ backups: of(1), branches: of('stray', 'late', 'other', 'after') });
  });
  it('counts after its replica was closed, stopped or ended, until the next is assigned', () => {
    const s = kept();
    s.run(close('t1', 0, G));
    expect(code(s.run(commit('t1', 0, taken(1, G, 1))))).toBe('ok');
    s.run(assign('t1', 0, G + 1, 'n2'));
    expect(code(s.run(commit('t1', 0, taken('late', G, 2))))).toBe('ok');
    s.run(desire('t1', 'stopped'));
    s.run(commit('t1', 0, taken(2, G + 1, 1, { parent: rootOf(1), source: nodeId('n2') })));
    expect(roots(s)).toEqual({ backups: of(1, 2), branches: of('late') });
    expect(s.state.dataSets.get(dataSetOf('t1', 0))?.branches[0]?.reason).toContain('when 1.5 had taken its place');
  });
  it('is a branch when its number does not rise, and none is lost silently when there are too many', () => {
    const s = kept();
    s.run(commit('t1', 0, taken('top', G, 9)));
    for (let n = 0; n < LIMITS.branchesPerSet; n++) expect(code(s.run(commit('t1', 0, taken(n, G, 9))))).toBe('ok');
    expect(code(s.run(commit('t1', 0, taken('more', G, 1))))).toBe('limit');
    expect(roots(s).branches).toHaveLength(LIMITS.branchesPerSet);
    expect(code(s.run(discard('t1', 0, [0])))).toBe('ok');
    expect(code(s.run(commit('t1', 0, taken('more', G, 1))))).toBe('ok');
  });
  it('is refused for a generation never given, another name, or a task without backup', () => {
    const s = kept();
    expect(code(s.run(commit('t1', 0, taken(1, G + 1, 1))))).toBe('stale');
    expect(code(s.run(commit('t1', 0, taken(1, G, 1), 'web')))).toBe('refused');
    expect(code(s.run(commit('gone', 0, taken(1, G, 1))))).toBe('not_found');
    s.run(update('t1', { onPartition: 'stop' }));
    expect(code(s.run(commit('t1', 0, taken(1, G, 1))))).toBe('refused');
  });
  it('with the release of its slot is committed with it, or neither is', () => {
    const s = kept();
    s.run(commit('t1', 0, taken(1, G, 1)));
    const release = (backup: ReturnType<typeof taken>): Draft =>
      ({
        ...(close('t1', 0, G) as Extract<Draft, { type: 'slot.close' }>),
        type: 'slot.release',
        backup,
      }) as Draft;
    expect(s.run(release(taken(2, G, 1)))).toMatchObject({ result: { code: 'stale' }, puts: [] });
    expect(stateOf(s)?.kind).toBe('assigned');
    expect(code(s.run(release(taken(2, G, 2))))).toBe('ok');
    expect(stateOf(s)?.kind).toBe('pending');
    expect(roots(s).backups).toEqual(of(1, 2));
  });
});

describe('provisional replicas', () => {
  const provisional = { epoch: 1, g: G, provisional: { caretaker: nodeId('n2'), n: 1 } };
  const own = taken('own', G, 1, { generation: provisional, parent: rootOf(1), source: nodeId('n2') });

  it('have no backups while it is open which of them goes on; the adopted one writes the history on', () => {
    const s = kept({ onPartition: 'keep' });
    s.run(commit('t1', 0, taken(1, G, 1)));
    s.run(close('t1', 0, G));
    expect(code(s.run(commit('t1', 0, own)))).toBe('refused');
    s.run({ ...(assign('t1', 0, G + 1, 'n2') as Extract<Draft, { type: 'slot.assign' }>), adopts: provisional });
    s.run(close('t1', 0, G + 1));
    expect(code(s.run(commit('t1', 0, own)))).toBe('ok');
    expect(roots(s)).toEqual({ backups: of(1, 'own'), branches: [] });
    expect(s.state.dataSets.get(dataSetOf('t1', 0))?.backups[1]?.generation).toEqual({ epoch: 1, g: G + 1 });
  });
  it('that had begun with an older backup do not bury the newer ones', () => {
    const s = kept({ onPartition: 'keep' });
    for (const n of [1, 2, 3]) s.run(commit('t1', 0, taken(n, G, n)));
    s.run(close('t1', 0, G));
    s.run({ ...(assign('t1', 0, G + 1, 'n2') as Extract<Draft, { type: 'slot.assign' }>), adopts: provisional });
    s.run(commit('t1', 0, own));
    s.run(commit('t1', 0, { ...own, root: rootOf('own2'), sequence: 2, parent: own.root }));
    expect(roots(s)).toEqual({ backups: of(2, 'own', 'own2'), branches: of(3) });
  });
  it('that lost leave branches', () => {
    const s = kept({ onPartition: 'keep' });
    s.run({ type: 'slot.drop', taskId: s.task('t1').id, slot: 0, generation: provisional, reason: 'r', evidence: [] });
    expect(code(s.run(commit('t1', 0, own)))).toBe('ok');
    expect(roots(s)).toEqual({ backups: [], branches: of('own') });
  });
});

describe('the next replica', () => {
  it('begins with the newest backup when it is assigned', () => {
    const s = kept();
    expect(stateOf(s)).not.toHaveProperty('base');
    s.run(commit('t1', 0, taken(1, G, 1)));
    s.run(close('t1', 0, G));
    s.run(commit('t1', 0, taken(2, G, 2)));
    s.run(assign('t1', 0, G + 1, 'n2'));
    s.run(commit('t1', 0, taken(3, G + 1, 1)));
    expect(stateOf(s)).toMatchObject({
      base: { root: rootOf(2), generation: { g: G }, sequence: 2, holders: ['n1', 'n2'] },
    });
  });
  it('of a later task of that name finds the data, with generations above all of it', () => {
    const s = kept();
    s.run(commit('t1', 0, taken(1, G, 1)));
    s.run(remove('t1'));
    expect(roots(s).backups).toEqual(of(1));
    expect(code(s.run(commit('t1', 0, taken('late', G, 2, { parent: rootOf(1) }))))).toBe('ok');
    s.run(submit('t2', { name: 't1', backup: POLICY, replicas: 2 }));
    const slots = s.task('t2').slots;
    for (const slot of slots) expect(nextGeneration(s.state, slot).g).toBe(s.index() + 1);
    expect(slots[0]?.state).toMatchObject({ neverHeld: true });
    s.run(assign('t2', 0, s.index() + 1, 'n2'));
    expect(s.task('t2').slots[0]?.state).toMatchObject({ base: { root: rootOf('late') } });
    expect(roots(s)).toEqual({ backups: of('late'), branches: [] });
    expect(s.state.dataSets.get(dataSetOf('t1', 0))?.taskId).toBe('t2');
  });
  it('goes on from the newest of what its replicas wrote last, whichever machine comes back first', () => {
    const last = [taken('old', G, 2, { parent: rootOf(1) }), taken('new', G + 1, 1, { parent: rootOf(1) })] as const;
    for (const order of [last, last.toReversed()]) {
      const s = kept();
      s.run(commit('t1', 0, taken(1, G, 1)));
      s.run(close('t1', 0, G));
      s.run(assign('t1', 0, G + 1, 'n2'));
      s.run(remove('t1'));
      for (const backup of order) expect(code(s.run(commit('t1', 0, backup)))).toBe('ok');
      expect(roots(s).backups?.at(-1)).toBe(rootOf('new'));
      expect(roots(s).branches).toEqual(of('old'));
    }
  });
  it('finds nothing when the data was removed with the task', () => {
    const s = kept({ replicas: 2 });
    s.run(commit('t1', 0, taken(1, G, 1)));
    s.run(assign('t1', 1, G, 'n1'));
    s.run(commit('t1', 1, taken(1, G, 1)));
    s.run(update('t1', { backup: POLICY, replicas: 1 }));
    s.run(remove('t1', true));
    expect(s.state.dataSets.size + s.state.dataSetsByHolder.size).toBe(0);
    expect(code(s.run(commit('t1', 0, taken(2, G, 2))))).toBe('not_found');
  });
  it('keeps the name its data is kept by', () => {
    const s = kept();
    expect(code(s.run(update('t1', { name: 'web', backup: POLICY })))).toBe('refused');
    s.run(commit('t1', 0, taken(1, G, 1)));
    s.run(remove('t1'));
    s.run(submit('t2'));
    expect(reason(s.run(update('t2', { name: 't1' })))).toContain('earlier task t1');
    expect(code(s.run(update('t2', { name: 't3' })))).toBe('ok');
  });
});

it('a task can be stopped to go on from its oldest backup', () => {
  const s = kept();
  for (const n of [1, 2, 3]) s.run(commit('t1', 0, taken(n, G, n)));
  s.run(desire('t1', 'stopped'));
  s.run(commit('t1', 0, taken('last', G, 4, { parent: rootOf(3) })));
  expect(code(s.run(choose('t1', 0, 1)))).toBe('ok');
  expect(roots(s)).toEqual({ backups: of(2, 3, 1), branches: of('last') });
  s.run(desire('t1', 'running'));
  s.run(assign('t1', 0, G + 1, 'n1'));
  s.run(commit('t1', 0, taken('next', G + 1, 1, { parent: rootOf(1) })));
  expect(roots(s).backups).toEqual(of(3, 1, 'next'));
});
