import { expect, test } from 'vitest';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { type PlanInput, planCopies, siblingsOf } from '#features/data/replication/core/plan.ts';
import { dataSetOf } from '#model/backups.ts';
import { nodeId } from '#model/ids.ts';
import { assign, init, POLICY, story, submit } from '#test/core/state/fixtures.ts';

interface Machines {
  lost?: string;
  drained?: string;
  unable?: string;
  unfit?: string;
  zones?: Record<string, string>;
  inSync?: string;
  stale?: string;
  full?: string;
  diskBytes?: number;
}

/** Machines are the letters a to e, and a is the primary. */
function plan(machines: Machines, more: object = {}) {
  const { lost = '', drained = '', unable = '', unfit = '', zones = {}, inSync = 'a', stale = '' } = machines;
  const each = (value: (id: string) => object) => new Map([...'abcde'].map((id) => [id, value(id)]));
  const view = {
    state: {
      peers: each((id) => ({ availability: drained.includes(id) ? 'drain' : 'active', labels: { zone: zones[id] } })),
    },
    facts: each((id) => ({
      labels: {},
      faults: machines.full?.includes(id) ? [{ affects: ['storage'] }] : [],
      resources: { canReplicate: !unable.includes(id), diskBytes: machines.diskBytes ?? 9 },
      load: { diskUsedBytes: 0 },
    })),
    isAlive: (id: string) => !lost.includes(id),
    condition: (id: string) => ({ kind: lost.includes(id) ? 'lost' : 'ok' }),
  };
  const volume = { id: 'v', primary: 'a', inSync: [...inSync], stale: [...stale] };
  const rest = { policy: { copies: 2, minCopies: 1 }, current: [], failing: [], mayAdd: true, usedBytes: 0 };
  return planCopies({
    view,
    volume,
    ...rest,
    canRun: (id: string) => !unfit.includes(id),
    ...more,
  } as unknown as PlanInput);
}

const left = (bytes: Record<string, number>) => new Map(Object.entries(bytes));

test.each<[string, Machines, object, string]>([
  ['a new copy goes to the own site', {}, { isAway: (id: string) => id !== 'e' }, 'e'],
  ['also if another machine is there', {}, { isAway: (id: string) => id !== 'b' }, 'b'],
  ['a copy at another site stays', { inSync: 'ad' }, { isAway: (id: string) => id === 'd' }, 'd'],
  ['a member stays', { inSync: 'ad', stale: 'b' }, {}, 'd'],
  ['a machine that returns comes before a new one', { stale: 'c' }, { current: ['b'] }, 'c'],
  ['a full disk gets no copy', { stale: 'c', full: 'cde' }, {}, 'b'],
  ['a machine that returns continues its resync', {}, { current: ['b'], leftBytes: left({ b: 90, c: 10 }) }, 'c'],
  [
    'a former member that has lost its copy is not preferred',
    { stale: 'c' },
    { leftBytes: left({ b: 10, c: 90 }) },
    'b',
  ],
  ['a resync is not begun twice', {}, { current: ['e'] }, 'e'],
  [
    'the target of a move comes first, even if it failed before',
    { inSync: 'ab' },
    { moveTo: 'c', failing: ['c'] },
    'c',
  ],
  ['a move to where the task cannot run moves no copy', { inSync: 'ab', unfit: 'c' }, { moveTo: 'c' }, 'b'],
  ['lost, drained and unable machines are left out', { inSync: 'ab', lost: 'b', drained: 'c', unable: 'd' }, {}, 'e'],
  ['a drained member is replaced', { inSync: 'ab', drained: 'b', unable: 'de' }, {}, 'c'],
  ['a drained member stays while nothing can replace it', { inSync: 'ab', drained: 'b', unable: 'cde' }, {}, 'b'],
  ['an excluded machine gets no copy, even if no other can', { unable: 'cde' }, { excluded: ['b'] }, ''],
  ['an excluded member is replaced', { inSync: 'ab', unfit: 'bcde', unable: 'de' }, { excluded: ['b'] }, 'c'],
  ['an excluded member stays while nothing can replace it', { inSync: 'ab', unable: 'cde' }, { excluded: ['b'] }, 'b'],
  ['a failing machine is passed over', { stale: 'b', unable: 'de' }, { failing: ['b'] }, 'c'],
  ['also for one where the task cannot run', { stale: 'b', unfit: 'c', unable: 'de' }, { failing: ['b'] }, 'c'],
  ['but only until that copy is in sync', { inSync: 'ac', stale: 'b', unfit: 'cde' }, { failing: ['b'] }, 'b'],
  ['a failing machine replaces no copy that can take over', { inSync: 'ac', stale: 'b' }, { failing: ['b'] }, 'c'],
  ['another zone is preferred', { zones: { a: 'x', b: 'x', c: 'x', d: 'y', e: 'x' } }, {}, 'd'],
  ['a copy where the task cannot run is better than none', { unfit: 'bcde', unable: 'bcd' }, {}, 'e'],
  ['former members are asked for lost blocks', { inSync: 'ab', stale: 'cd', lost: 'd' }, { hasLostBlocks: true }, 'bc'],
  ['no member is surplus then', { inSync: 'abc', unfit: 'c' }, { hasLostBlocks: true }, 'bc'],
  ['no spare begins while a machine is awaited', { stale: 'b', lost: 'b' }, { awaited: ['b'] }, ''],
  ['an awaited machine is asked although its engine is not up', { stale: 'b', unfit: 'b' }, { awaited: ['b'] }, 'b'],
  ['a spare that has begun goes on', { stale: 'b', lost: 'b' }, { awaited: ['b'], leftBytes: left({ d: 5 }) }, 'd'],
  ['a returning copy replaces one beside a backup', { inSync: 'ac', stale: 'b' }, { backupHolders: ['a', 'c'] }, 'b'],
  ['that choice lasts', { inSync: 'ab', stale: 'c' }, { backupHolders: ['a', 'c'] }, 'b'],
  ['a copy beside a backup is not made anew elsewhere', { inSync: 'ac' }, { backupHolders: ['a', 'c'] }, 'c'],
  ['a new copy avoids the backups', {}, { backupHolders: [...'abce'] }, 'd'],
  ['whichever machine that leaves', {}, { backupHolders: [...'abde'] }, 'c'],
  ['no resync begins while too many are under way', {}, { mayAdd: false }, ''],
])('%s', (_, machines, more, targets) => {
  expect(plan(machines, more).targets).toEqual([...targets]);
});

test('names the members that are lost, and as many targets as there are copies to make', () => {
  const { targets, lost } = plan({ inSync: 'abc', lost: 'b', unable: 'e' }, { policy: { copies: 3, minCopies: 2 } });
  expect([targets, lost]).toEqual([['c', 'd'], ['b']]);
});

const sibling = (id: string, inSync: string) => ({ primary: inSync[0], inSync: [...inSync], choosesFirst: id < 'v' });
const THREE = { unable: 'de', inSync: 'ab' };
const BUSY_B = { siblings: [sibling('w', 'ba')], usedBytes: 1 };

test.each<[string, Machines, object, string]>([
  ['a small copy leaves a machine that serves another', THREE, BUSY_B, 'c'],
  ['not for one that is as busy', THREE, { ...BUSY_B, siblings: [sibling('w', 'ba'), sibling('x', 'ca')] }, 'b'],
  [
    'unless it leaves the database alone',
    THREE,
    { ...BUSY_B, siblings: [{ ...sibling('u', 'ab'), isAwaited: true }, sibling('x', 'ca')] },
    'c',
  ],
  ['it does not leave for one without space', THREE, { ...BUSY_B, usedBytes: 10 }, 'b'],
  ["nor into the primary's zone", { ...THREE, zones: { a: 'x', b: 'y', c: 'x' } }, BUSY_B, 'b'],
  ['nor away from a task that it runs with', THREE, { ...BUSY_B, shared: ['b'] }, 'b'],
  ['nor before its size is known', THREE, { ...BUSY_B, usedBytes: 0 }, 'b'],
  ['a large copy stays', { ...THREE, diskBytes: 1e12 }, { ...BUSY_B, usedBytes: 2e9 }, 'b'],
  ['but a new one avoids b', { unable: 'de' }, { siblings: [sibling('w', 'ba')] }, 'c'],
  ['or c', { unable: 'de' }, { siblings: [sibling('w', 'ca')] }, 'b'],
  ['of two on one primary, the later gives way', THREE, { ...BUSY_B, siblings: [sibling('u', 'ab')] }, 'c'],
  ['and the earlier stays', THREE, { ...BUSY_B, siblings: [sibling('w', 'ab')] }, 'b'],
])('among the volumes of a stack, %s', (_, machines, more, target) => {
  expect(plan(machines, more).targets).toEqual([target]);
});

test('the volume of a service whose health is awaited chooses first, and other stacks do not count', () => {
  const [shop, dependsOn] = [{ stack: 'shop', backup: POLICY }, [{ task: 'db', condition: 'healthy' as const }]];
  const { state } = story(
    init,
    submit('db', shop),
    submit('cache', shop),
    submit('app', { ...shop, dependsOn }),
    submit('wiki', { backup: POLICY }),
  );
  for (const id of ['db', 'cache', 'app', 'wiki'])
    replicatedVolumes.put({ state, puts: new Map() } as never, `${id}.0`, { id } as never);
  const earlier = (name: string) =>
    siblingsOf(state, dataSetOf(name, 0)).flatMap(({ set, choosesFirst }) => (choosesFirst ? set : []));
  expect(['db', 'app', 'cache'].map(earlier)).toEqual([[], ['db.0'], ['db.0', 'app.0']]);
  expect(siblingsOf(state, dataSetOf('wiki', 0))).toEqual([]);
});

test('a volume of the stack counts from its assignment on, before it has been created', () => {
  const shop = {
    stack: 'shop',
    backup: POLICY,
    onPartition: 'stop' as const,
    replication: { copies: 2, minCopies: 1 },
  };
  const { state, run, task } = story(
    init,
    submit('db', shop),
    submit('app', shop),
    submit('waiting', shop),
    submit('web', { stack: 'shop' }),
  );
  for (const id of ['db', 'web'])
    expect(run(assign(id, 0, (task(id).slots[0]?.generation.g ?? 0) + 1, 'n1')).result).toMatchObject({ ok: true });
  expect(siblingsOf(state, dataSetOf('app', 0))).toMatchObject([{ set: 'db.0', primary: nodeId('n1') }]);
});
