import type { SimMachine } from './machine.ts';
import type { World } from './world.ts';

// The events that can occur between any two steps of work. The seed selects them.

const SECOND = 1000;
const MINUTE = 60 * SECOND;
/** Chosen around the store's limits: pins last 10 minutes, rounded up to at most 20, and the grace period is 15. */
const PAUSES = [SECOND, 20 * SECOND, 4 * MINUTE, 8 * MINUTE, 16 * MINUTE, 40 * MINUTE];
const CLOCK_JUMPS = [-400 * 24 * 60 * MINUTE, -60 * MINUTE, 0, 60 * MINUTE, 24 * 60 * MINUTE];
/** A power cut in the middle of work comes after at most this many system calls. */
const MAX_CALLS_UNTIL_CUT = 60;

type SimEvent = (world: World, machine: SimMachine) => void;

function write(world: World, machine: SimMachine): void {
  const replica = world.rng.pick([...machine.replicas.values()]);
  if (replica !== undefined) world.write(machine, replica);
}

function backUp(world: World, { agent, replicas }: SimMachine): void {
  const set = world.rng.pick([...replicas.keys()]);
  if (agent === undefined || set === undefined) return;
  agent.scheduler.backUpNow(set).catch(() => {
    world.counts.failedBackups += 1;
  });
}

export function maintain(world: World, { agent }: SimMachine, collect = world.rng.next() < 0.7): void {
  if (agent === undefined || agent.isMaintaining) return;
  agent.isMaintaining = true;
  void agent
    .maintain({ scrub: world.rng.next() < 0.3, refetch: collect, collect })
    .catch(() => false)
    .finally(() => {
      agent.isMaintaining = false;
    });
}

/** Acts as the master: closes the slots of unreachable machines and assigns free slots to reachable ones. */
export function assign(world: World): void {
  const { rng, records, machines } = world;
  for (const machine of machines)
    if (!machine.isReachable && machine.changedAt + 5 * SECOND <= world.now()) world.expireLeases(machine);
  for (const slot of records.task.slots) {
    const heard = machines.filter((m) => world.hasQuorum(m));
    const [to] = rng.shuffle(heard);
    if (to !== undefined && (slot.state.kind === 'pending' || slot.state.kind === 'closed'))
      records.assign(slot, to.id);
  }
  for (const machine of machines) world.start(machine);
}

function move(world: World, machine: SimMachine): void {
  const replica = world.rng.pick([...machine.replicas.values()]);
  if (replica === undefined || !world.hasQuorum(machine)) return;
  world.counts.moves += 1;
  void world.stop(machine, replica);
}

function discard({ rng, records, counts }: World): void {
  const set = rng.pick([...records.latest.dataSets.values()]);
  const old = rng.pick([...(set?.backups.slice(0, -1) ?? []), ...(set?.branches ?? [])]);
  if (set === undefined || old === undefined) return;
  counts.discarded += 1;
  records.commit({ type: 'backup.drop', set: set.id, roots: [old.root], all: false });
}

function power(world: World, machine: SimMachine): void {
  if (machine.isLost) return;
  if (machine.agent === undefined) return world.boot(machine);
  const { rng, counts, machines } = world;
  const kind = rng.next();
  if (kind < 0.35) machine.callsUntilCut = rng.int(1, MAX_CALLS_UNTIL_CUT);
  else if (kind < 0.65) {
    counts.agentDeaths += 1;
    world.endAgent(machine);
  } else {
    counts.powerCuts += 1;
    world.cutPower(machine);
    if (kind < 0.9 || machines.some((m) => m.isLost)) return;
    machine.isLost = true;
    counts.lostMachines += 1;
  }
}

function cable(world: World, machine: SimMachine): void {
  if (!machine.isCut) world.counts.cutCables += 1;
  world.setCut(machine, !machine.isCut);
}

function fill({ counts }: World, { disk }: SimMachine): void {
  disk.isFull = !disk.isFull;
  if (disk.isFull) counts.fullDisks += 1;
}

function setClock({ rng, counts }: World, machine: SimMachine): void {
  machine.clockOffsetMs = rng.pick(CLOCK_JUMPS) ?? 0;
  counts.clockJumps += 1;
}

const maintenance: SimEvent = (world, machine) => maintain(world, machine);
const passTime: SimEvent = (world) => world.pass(world.rng.pick(PAUSES) ?? SECOND);
const rot: SimEvent = (world, machine) => world.rot(machine);
const hearRecords: SimEvent = ({ records }, machine) => {
  if (!machine.isCut) machine.seen = records.last;
};

/** Each event with its relative weight. */
const EVENTS: readonly (readonly [number, SimEvent])[] = [
  [16, write],
  [20, backUp],
  [18, maintenance],
  [14, passTime],
  [12, assign],
  [3, move],
  [3, discard],
  [5, power],
  [2, cable],
  [1, fill],
  [1, rot],
  [1, setClock],
  [6, hearRecords],
  [8, fix],
];
/** For the defect that only clock jumps expose. At the normal weight it would take too many interleavings to find. */
const WITH_WILD_CLOCKS = [...EVENTS, [15, setClock]] as const;

/** Fixes a broken machine. Fixes keep pace with faults, or no work would ever complete. */
function fix(world: World): void {
  const { rng, machines } = world;
  const broken = rng.pick(machines.filter((m) => !m.isLost && (m.agent === undefined || m.isCut || m.disk.isFull)));
  if (broken === undefined) return;
  if (broken.isCut) world.setCut(broken, false);
  broken.disk.isFull = false;
  if (broken.agent === undefined) world.boot(broken);
}

export function injectEvent(world: World): void {
  const machine = world.rng.pick(world.machines) as SimMachine;
  const events = world.isPlanted('ages-with-the-clock') ? WITH_WILD_CLOCKS : EVENTS;
  let drawn = world.rng.next() * events.reduce((sum, [weight]) => sum + weight, 0);
  for (const [weight, event] of events) {
    drawn -= weight;
    if (drawn >= 0) continue;
    world.trace?.(`${machine.id}: ${event.name}`);
    return event(world, machine);
  }
}
