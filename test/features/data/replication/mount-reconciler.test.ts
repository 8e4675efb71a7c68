import { expect, test, vi } from 'vitest';
import { createState } from '#core/state/snapshot.ts';
import { MountReconciler } from '#features/data/replication/service/mount-reconciler.ts';
import { init, story, submit } from '#test/core/state/fixtures.ts';

/** A mounted volume with one other copy, which is in sync. */
function bed() {
  const world = {
    now: 0,
    state: { ...createState(), applied: 0 },
    condition: 'ok',
    copy: { node: 'b', state: 'streaming' },
    plan: { copies: 2, targets: ['b'] },
    volume: { mountId: 'm', term: 1, active: {}, inSync: ['a', 'b'] },
  };
  const mount = { set: 'db.0', mountId: 'm', term: 1, phase: 'mounted', status: { copies: [world.copy] } };
  const settingsFor = vi.fn(() => ({ plan: world.plan }));
  const reconciler = new MountReconciler(
    {
      driver: {
        peer: { self: 'a', state: () => world.state },
        clusterView: () => ({ condition: () => ({ kind: world.condition }) }),
      },
      clock: { mono: () => world.now },
      link: { isSettled: true, mounts: [mount], send: () => {} },
      mounter: { recordOf: () => world.volume, planner: { settingsFor } },
      prepared: new Map(),
      starting: new Set(['db.0']),
    } as never,
    {} as never,
  );
  const plansIn = (seconds: number): number => {
    settingsFor.mockClear();
    for (let i = 0; i < seconds; i++, world.now += 1000) reconciler.run();
    return settingsFor.mock.calls.length;
  };
  return { world, plansIn, reconciler, settingsFor };
}

test('the copies of a healthy volume are chosen every 10 s, and in the next second after a change of the records', () => {
  const { world, plansIn } = bed();
  expect(plansIn(25)).toBe(3);
  world.state.tables.set('volume', new Map([['db.0', {}]]));
  world.state.applied++;
  expect([plansIn(1), plansIn(5)]).toEqual([1, 0]);
});

test("a burst of other records' changes costs one plan a second, and a change of its own record is followed at once", () => {
  const { world, reconciler, settingsFor } = bed();
  for (; world.now < 2000; world.now += 10, world.state.applied++) {
    world.state.settings.set('other', `${world.now}`);
    reconciler.run();
  }
  expect(settingsFor).toHaveBeenCalledTimes(2);
  reconciler.run();
  world.volume = { ...world.volume };
  reconciler.run();
  expect(settingsFor).toHaveBeenCalledTimes(4);
});

test('a committed backup is no reason to choose them again', () => {
  const { world, plansIn } = bed();
  plansIn(1);
  world.state.dataSets.set('web.0' as never, {} as never);
  world.state.applied++;
  expect(plansIn(5)).toBe(0);
});

test.each<[string, (world: ReturnType<typeof bed>['world']) => void]>([
  ["a member's machine is in doubt", (world) => Object.assign(world, { condition: 'unsure' })],
  ['a copy is not connected', (world) => Object.assign(world.copy, { state: 'connecting' })],
])('they are chosen in every run from the moment that %s', (_, change) => {
  const { world, plansIn } = bed();
  plansIn(1);
  change(world);
  expect(plansIn(5)).toBe(5);
});

test.each([
  { copies: 3, targets: ['b'] },
  { copies: 2, targets: ['c'] },
])('they are chosen in every run while the plan %j is not fulfilled', (plan) => {
  const { world, plansIn } = bed();
  world.plan = plan;
  expect(plansIn(5)).toBe(5);
});

test('the replica on a stalled volume is killed after its stop grace, and only then is the volume aborted', () => {
  const { state } = story(init, submit('db', { stopGraceMs: 3000 }));
  const actions: string[] = [];
  let now = 0;
  const reconciler = new MountReconciler(
    {
      driver: {
        peer: { self: 'a', state: () => state },
        post: ({ event }: { event: { type: string } }) => actions.push(`${now} ${event.type}`),
      },
      clock: { mono: () => now },
      log: { warn: () => {} },
      link: {
        isSettled: true,
        mounts: [{ set: 'db.0', mountId: 'm', term: 1, phase: 'mounted', status: { stalledMs: 5000 } }],
        send: (call: string) => actions.push(`${now} ${call}`),
      },
      supervisor: {
        registered: () => new Set(['db.0.1.1.1', 'db.1.1.1.1', 'web.0.1.1.1']),
        deadline: (replicaId: string) => actions.push(`${now} kill ${replicaId}`),
      },
      mounter: { recordOf: () => undefined },
      prepared: new Map(),
      starting: new Set(['db.0']),
    } as never,
    {} as never,
  );
  for (; now <= 6000; now += 1000) reconciler.run();
  expect(actions).toEqual(['5000 killing', '5000 kill db.0.1.1.1', '6000 close']);
});
