import { expect, test } from 'vitest';
import { formCluster } from '#chaos/sim/setup.ts';
import { owesHandOver } from '#core/backup/hand-over.ts';
import { whatIf } from '#core/master/what-if.ts';
import type { Peer } from '#core/peer/peer.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import { taskId } from '#model/ids.ts';
import { createRng } from '#model/random.ts';
import { foldersOf } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { lacks } from '#test/fixtures/prerequisites.ts';
import { makeSpec, replicated } from '#test/simulate/campaign.ts';
import { healAll, injectFault } from '#test/simulate/faults.ts';
import { keepVolumeRecords } from '#test/simulate/replicated-tasks.ts';
import { checkRecords } from '#test/simulate/settled.ts';
import type { Machine } from '#test/simulate/world/machine.ts';
import { makeWorld, type World } from '#test/simulate/world/world.ts';

const SEEDS = [...Array(lacks('soak') ? 2 : 40).keys()].map((i) => `folders-${i}`);
const ALL = ['downloads', 'owner', 'player', 'sorter', 'torrent', 'tv', 'vpn'];
const WAITS = { onNodeLoss: 'wait' } as const;

const idOf = (name: string) => taskId(`t-${name}`);
const move = (name: string, to: string | null = null) => ({ type: 'slot.move', taskId: idOf(name), slot: 0, to });
const desire = (name: string, desired: string, restart = false) => ({
  type: 'task.desire',
  taskId: idOf(name),
  desired,
  restart,
});
const mount = (from: string, readOnly = false) => ({ name: from, path: `/${from}`, readOnly, from });
const withData = (name: string): TaskSpec => replicated(makeSpec(name, true, 1, '1h'));
const folder = (name: string): TaskSpec => ({
  ...withData(name),
  volumes: [{ name, path: `/${name}`, readOnly: false }],
});

/**
 * Two folders. `torrent` writes to one in the network of `vpn`, `sorter` to both as a member of `owner`, and `player` reads one.
 * Every start checks that a folder and its users run on no other machine.
 */
function started(seed: string, changes: Record<string, Partial<TaskSpec>> = {}, machines = 3) {
  const world = makeWorld(seed, machines, { clockRateError: 0.01, traced: false });
  world.faultsOn = false;
  formCluster(world);
  keepVolumeRecords(world, 0);
  const wait = (ms: number) => world.run(world.now + ms);
  const namesOn = (m: Machine) => [...m.replicas.values()].map(({ desired }) => desired.spec.name).sort();
  const uses = (m: Machine, name: string) =>
    [...m.replicas.values()].some(
      ({ desired: { spec }, interval }) =>
        [spec.name, ...foldersOf(spec)].includes(name) && interval && !world.invariants.excused(interval, world.now),
    );
  const log: string[] = [];
  world.observers.add({
    onReplicaRuns: (m, { spec }) => {
      log.push(`+${spec.name}`);
      for (const name of ['downloads', 'tv'])
        expect(world.machines.filter((one) => uses(one, name)).length, `${name} at ${world.now}`).toBeLessThan(2);
      if (!world.faultsOn) expect(namesOn(m)).toEqual(expect.arrayContaining(foldersOf(spec)));
    },
    onReplicaGone: (_m, { spec }) => void log.push(`-${spec.name}`),
  });
  const first = world.machines[0] as Machine;
  const specs: TaskSpec[] = [
    folder('downloads'),
    folder('tv'),
    withData('vpn'),
    withData('owner'),
    { ...withData('torrent'), volumes: [mount('downloads')], runsWith: 'vpn', namespaces: { network: 'vpn' } },
    { ...makeSpec('sorter', true), volumes: [mount('downloads'), mount('tv')], group: 'owner' },
    { ...makeSpec('player', true, 1, '10s'), volumes: [mount('tv', true)] },
  ].map((spec) => ({ ...spec, ...changes[spec.name] }));
  wait(15_000);
  for (const spec of specs) {
    world.submit(first, spec, idOf(spec.name));
    wait(spec.name === 'sorter' ? 8000 : 500);
  }
  wait(8000);
  const running = () => world.machines.filter((m) => m.replicas.size > 0);
  const home = (names = ALL): Machine => {
    expect(running().map(namesOn), reasons()).toEqual([names]);
    return running()[0] as Machine;
  };
  const other = (): Machine => world.machines.find((m) => m.up && m.replicas.size === 0) as Machine;
  /** Where each task would go if the set's machine died, or why it would wait. */
  const forecast = () => {
    const peer = other().peer as Peer;
    const view = {
      state: peer.state(),
      facts: peer.facts(),
      isAlive: () => true,
      voters: world.machines.map((m) => m.id),
    };
    const { losses } = whatIf(view, home().id);
    return Object.fromEntries(losses.map(({ task, to, reason }) => [task.spec.name, to ?? reason]));
  };
  const reasons = () => JSON.stringify([...(world.leader()?.peer?.waiting().values() ?? [])]);
  home();
  log.length = 0;
  return { world, first, wait, home, other, running, forecast, reasons, log, specs };
}

test('the set fails over to the machine that what-if names, and each task starts once', () => {
  const { home, wait, log, forecast } = started('power');
  const expected = forecast();
  home().powerOff();
  wait(8000);
  expect(expected).toEqual(Object.fromEntries(ALL.map((name) => [name, home().id])));
  expect(log.filter((line) => line.startsWith('+')).sort()).toEqual(ALL.map((name) => `+${name}`));
});

test.each([
  ...['downloads', 'tv', 'torrent', 'sorter', 'vpn'].map((name) => [`moving ${name}`, () => move(name)] as const),
  ['a drain', (m: Machine) => ({ type: 'peer.update', nodeId: m.id, patch: { availability: 'drain' } })] as const,
])('%s takes the whole set to one other machine, where it stays', (name, command) => {
  const { world, first, home, wait, log } = started(name);
  const before = home();
  world.propose(first, command(before));
  wait(20_000);
  expect(home()).not.toBe(before);
  expect(log.indexOf('-torrent')).toBeLessThan(log.indexOf('-downloads'));
  expect(log.indexOf('-player')).toBeLessThan(log.indexOf('-tv'));
  log.length = 0;
  wait(20_000);
  expect(log).toEqual([]);
});

test('a user that restarts, stops, starts, changes or joins restarts nobody else', () => {
  const { world, first, home, wait, log, specs } = started('alone');
  const player = { ...specs.at(-1), volumes: [mount('tv', true), mount('downloads')] };
  for (const command of [
    desire('player', 'running', true),
    desire('player', 'stopped'),
    desire('player', 'running'),
    { type: 'task.update', taskId: idOf('player'), spec: player },
  ]) {
    world.propose(first, command);
    wait(4000);
  }
  world.submit(first, { ...makeSpec('web', true), ...WAITS, volumes: [mount('tv')] });
  wait(4000);
  home([...ALL, 'web']).killAgent(300);
  wait(8000);
  expect(log).toEqual(['-player', '+player', '-player', '+player', '-player', '+player', '+web']);
});

test('users stop before their folder task, with their grace, and return with it whatever their restart policy', () => {
  const restart = { policy: 'no', maxAttempts: 0, backoffMs: 100, backoffCapMs: 100 } as const;
  const { world, first, home, wait, log } = started('stop', { player: { restart } });
  const before = home();
  before.engine.stopMs = 8000;
  world.propose(first, desire('tv', 'stopped'));
  wait(7900);
  expect(log).toEqual([]);
  wait(12_000);
  expect([...log.slice(0, 2).sort(), ...log.slice(2)]).toEqual(['-player', '-sorter', '-tv']);
  world.propose(first, desire('tv', 'running'));
  wait(8000);
  expect(home()).toBe(before);
});

test('a tied writer keeps the set on its machine, until it is stopped', () => {
  const { world, home, other, running, wait, forecast, reasons } = started('writer', { torrent: WAITS });
  const survivor = other();
  const expected = forecast();
  expect(expected.downloads).toContain('it stays with torrent (onNodeLoss: wait)');
  expect(Object.values(expected).every((reason) => /^it (waits|stays)/.test(reason))).toBe(true);
  home().powerOff();
  wait(20_000);
  expect(running()).toEqual([]);
  expect(reasons()).toContain('task-org stop torrent');
  world.propose(survivor, desire('torrent', 'stopped'));
  wait(15_000);
  expect(running().flatMap((m) => [...m.replicas.keys()])).toHaveLength(ALL.length - 1);
});

test('a tied reader stays behind in a failover, and the set returns to it', () => {
  const { home, wait, forecast, reasons } = started('reader', { player: WAITS });
  const before = home();
  const expected = forecast();
  expect(expected.player).toContain('it waits for its machine');
  before.powerOff();
  wait(10_000);
  expect(home(ALL.filter((name) => name !== 'player')).id).toBe(expected.tv);
  expect(reasons()).toContain('(onNodeLoss: wait), but the volumes that it mounts are on');
  before.powerOn();
  wait(40_000);
  expect(home()).toBe(before);
});

test('a move leaves no tied task behind, and takes all along if it names that task', () => {
  const { world, first, home, other, wait, log } = started('tied move', { player: WAITS });
  const to = other();
  world.propose(first, move('downloads', to.id));
  wait(10_000);
  expect(log).toEqual([]);
  world.propose(first, move('player', to.id));
  wait(20_000);
  expect(home()).toBe(to);
});

test.each([0, 1, 2])("a user's constraint to machine %i draws the set there, and binds it only if it writes", (i) => {
  const id = makeWorld('bound', 3).machines[i]?.id;
  const constraints = [`node.id==${id}`];
  const reading = started('bound', { player: { constraints } });
  expect(reading.home().id).toBe(id);
  reading.home().powerOff();
  reading.wait(10_000);
  reading.home(ALL.filter((name) => name !== 'player'));
  const writing = started('bound', { sorter: { constraints } });
  expect(writing.home().id).toBe(id);
  writing.home().powerOff();
  writing.wait(10_000);
  expect(writing.running()).toEqual([]);
});

test('a folder task is removed only after its users', () => {
  const { world, first, home, wait } = started('removal');
  const remove = (name: string) => {
    world.propose(first, { type: 'task.remove', taskId: idOf(name) });
    wait(3000);
  };
  remove('tv');
  home();
  for (const name of ['player', 'sorter', 'tv']) remove(name);
  home(['downloads', 'owner', 'torrent', 'vpn']);
});

test('the set returns to a user whose final backup fails', () => {
  const { world, first, home, wait, reasons } = started('unsaved');
  const before = home();
  const handOver = world.backups.handOver.bind(world.backups);
  world.backups.handOver = (machine, id, then) => (id.includes('player') ? then() : handOver(machine, id, then));
  world.propose(first, move('downloads'));
  wait(20_000);
  expect(home(ALL.filter((name) => name !== 'player'))).not.toBe(before);
  expect(reasons()).toContain('its newest data is there');
  wait(40_000);
  expect(home()).toBe(before);
});

/** As an agent does by itself. Two users that owe one on different machines could not both be returned to. */
function retryHandOvers(world: World): void {
  for (const machine of world.machines)
    for (const task of machine.peer?.state().tasks.values() ?? [])
      for (const slot of task.slots) {
        const runs = [...machine.replicas.values()].some(({ desired }) => desired.taskId === task.id);
        const id = formatReplicaId({ ...slot, taskId: task.id, specVersion: task.specVersion });
        if (!runs && owesHandOver(task, slot) === machine.id) world.backups.handOver(machine, id, () => {});
      }
}

test.each(SEEDS)(
  'under random faults a folder is never used on two machines, and the set recovers: %s',
  { timeout: 180_000 },
  (seed) => {
    const rng = createRng(seed);
    const { world, home, wait } = started(seed, rng.next() < 0.3 ? { player: WAITS } : {}, rng.pick([2, 3, 3, 5]));
    for (let round = 0; round < 3; round++) {
      world.faultsOn = true;
      for (let i = 0; i < 6; i++) {
        injectFault(world, rng, { joining: 0, favour: [] });
        const name = rng.pick(ALL) as string;
        const at = rng.pick(world.machines.filter((m) => m.up));
        if (at) world.propose(at, rng.next() < 0.5 ? move(name) : desire(name, 'running', true));
        wait(500 + 4000 * rng.next());
      }
      healAll(world);
      wait(10_000);
      retryHandOvers(world);
      wait(50_000);
      home();
    }
    checkRecords(world);
  },
);
