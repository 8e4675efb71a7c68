import type { PeerConfig } from '#core/peer/types.ts';
import { lastHolder } from '#core/state/apply-slots.ts';
import { overloadLeaseMs } from '#core/state/restart-leases.ts';
import { taskId } from '#model/ids.ts';
import { createRng, type Rng } from '#model/random.ts';
import { parseTaskDocument } from '#model/task-document.ts';
import { DEFAULT_REPLICATION } from '#model/task-replication.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import { SimCpu } from './world/cpu.ts';
import type { Defect } from './world/defects.ts';
import { type FaultName, healAll, injectFault } from './faults.ts';
import { InvariantViolation } from '#chaos/sim/invariant-violation.ts';
import { loseMajority } from './losses.ts';
import type { Machine } from './world/machine.ts';
import type { NatOptions } from './world/nat-network.ts';
import { keepVolumeRecords } from './replicated-tasks.ts';
import { checkRecords, unsettled } from './settled.ts';
import { injectStoreFault, pair, pullPlug } from './two-machines.ts';
import type { Tally } from './world/counters.ts';
import { DEFAULT_PEER_CONFIG, formCluster } from '#chaos/sim/setup.ts';
import { makeWorld, type World } from './world/world.ts';

// Random faults against a whole simulated cluster, with every invariant looked at after every event, and progress demanded
// whenever the faults stop. The seed alone decides the run.

/** Once the faults stop, the cluster has this long (virtual ms) to be whole again. */
export const SETTLE_MS = 10_000;
/** How far virtual time moves between two looks at whether it is. */
const LOOK_MS = 20;
/** Faults, on average, between two times that everything has to be whole. */
const FAULTS_IN_A_ROW = 6;
/** One in so many of these stretches a majority is lost for good instead, and an operator recovers by force. */
const LOSS_EVERY = 12;
/** All records are hashed and compared in every so many of these times, and at the end. */
const RECORDS_EVERY = 8;
/** Joins of a further machine, at most, where the number of machines is left to the seed, and where it is given. */
const JOINS = { mixed: 2, given: 1 };

const ROLLBACK_SHARE = 0.3;
const DEGRADED_SHARE = 0.2;
const WAITING_SHARE = 0.15;
/** In these seeds, starts cost CPU time, delay the agent and are paced. */
const SMALL_MACHINES_SHARE = 0.2;
const SMALL_MACHINE = { cores: 1, engineMs: 100, warmUpMs: 100, stallMsPerJob: 200 };

export interface CampaignOptions {
  readonly seed: string;
  /** Undefined: drawn from the seed, between 1 and 9. */
  readonly machines?: number;
  /** Simulated seconds under faults. */
  readonly seconds: number;
  readonly faultEveryMs: number;
  readonly tasks: number;
  readonly defects?: readonly Defect[];
  /** What is otherwise left to the seed: a log so short that laggards need snapshots, a witness, learners that follow the topic. */
  readonly shortLog?: boolean;
  readonly witness?: boolean;
  readonly learnersByTopic?: boolean;
  /** A majority is lost in every stretch. */
  readonly losses?: boolean;
  /** The run ends with a machine restored from a snapshot. Undefined: left to the seed. */
  readonly rollback?: boolean;
  /** Exclusive tasks with data have replicated volumes, and so short leases. */
  readonly replicated?: boolean;
  /** The share of exclusive tasks that wait for their machine, and so get unlimited leases. */
  readonly waitingShare?: number;
  /** Some machines are behind NAT; see `natOf`. */
  readonly nat?: boolean;
  /** The cluster has a tie-breaker, whose store has faults too. */
  readonly tieBreaker?: boolean;
  /** Faults that come more often than they would. */
  readonly favour?: readonly FaultName[];
}

export interface CampaignResult {
  readonly seed: string;
  readonly machines: number;
  readonly simulatedMs: number;
  readonly tally: Tally;
  readonly committed: number;
  readonly accepted: number;
  readonly exclusiveRuns: number;
  /** Exclusive replicas that ran when their frozen machine thawed, until boot's first tick; and for how long in all. */
  readonly thawed: number;
  readonly thawedMs: number;
  /** Hash over every event and effect with its time and machine: the same seed gives the same. */
  readonly trace: string;
}

export function makeSpec(name: string, exclusive: boolean, replicas = 1, backup = 'off'): TaskSpec {
  const parsed = parseTaskDocument({
    name,
    runtime: 'process',
    command: ['sim'],
    onPartition: exclusive ? 'stop' : 'keep',
    replicas,
    backup,
  });
  if (!parsed.ok) throw new Error(parsed.issues.map((i) => `${i.path}: ${i.message}`).join('; '));
  return parsed.spec;
}

export const replicated = (spec: TaskSpec): TaskSpec =>
  spec.onPartition === 'stop' && spec.backup !== undefined ? { ...spec, replication: DEFAULT_REPLICATION } : spec;

/** Shares of new tasks that take an old name, and of changes that are an operator's choice of a backup. */
const OLD_NAMES = 0.25;
const CHOICES = 0.2;
/** Entries that are kept where logs are to be short. */
const LEAST_LOG = 8;
const SIZES = [1, 2, 3, 3, 5, 5, 7, 9];

/** The founder can be dialled, and so can a quarter of the others. Some of the rest share a router. */
function natOf(seed: string, machines: number): NatOptions {
  const rng = createRng(`${seed}/nat`);
  const routers = Array.from({ length: machines + JOINS.mixed }, (_, index) =>
    index === 0 || rng.next() < 0.25 ? undefined : `router${rng.int(1, machines)}`,
  );
  return { routers, hasRelays: true };
}

/** What kind of world a seed gets. */
function worldOf(options: CampaignOptions, rng: Rng): World {
  const machines = options.machines ?? (rng.pick(SIZES) as number);
  const rough = rng.next() < 0.5;
  const shortLog = rng.next() < 0.3 || options.shortLog === true;
  const byTopic = rng.next() < 0.2 || options.learnersByTopic === true;
  const witness = rng.next() < 0.25 || options.witness === true;
  const { consensus, lease } = DEFAULT_PEER_CONFIG;
  const config: PeerConfig = {
    ...DEFAULT_PEER_CONFIG,
    consensus: {
      ...consensus,
      ...(shortLog ? { logRetained: options.shortLog === true ? LEAST_LOG : rng.int(LEAST_LOG, 64) } : {}),
      ...(byTopic ? { directLearners: 0 } : {}),
    },
    lease: options.defects?.includes('wrong-lease-arithmetic') ? { ...lease, clockRateError: -0.25 } : lease,
  };
  return makeWorld(options.seed, machines, {
    config,
    network: { delayMs: [0.2, 2], loss: rng.next() * 0.005, duplicate: rough ? 0.02 : 0, overtaken: rough ? 0.01 : 0 },
    crashBetweenEffects: 0.0000005 * rng.int(1, 10),
    clockRateError: rng.next() < 0.8 ? 0.01 : 0,
    witness: machines >= 3 && witness,
    leasesDiffer: createRng(`${options.seed}/leases`).next() < 0.1,
    defects: options.defects ?? [],
    ...(options.nat === true && { nat: natOf(options.seed, machines) }),
  });
}

export function runCampaign(options: CampaignOptions): CampaignResult {
  const rng = createRng(`${options.seed}/campaign`);
  const world = worldOf(options, rng);
  const machines = world.machines.length;
  world.faultsOn = false;
  if (createRng(`${options.seed}/cpu`).next() < SMALL_MACHINES_SHARE)
    for (const m of world.machines) m.engine.cpu = new SimCpu(m, SMALL_MACHINE);
  formCluster(world);
  const { waitingShare = WAITING_SHARE } = options;
  const waiting = createRng(`${options.seed}/waiting`);
  const adapt = (spec: TaskSpec): TaskSpec => {
    const waits = isExclusive(spec) && waiting.next() < waitingShare;
    const one: TaskSpec = waits ? { ...spec, onNodeLoss: 'wait' } : spec;
    return options.replicated ? replicated(one) : one;
  };
  keepVolumeRecords(world, DEGRADED_SHARE);
  for (let i = 0; i < options.tasks; i++)
    world.submit(
      rng.pick(world.machines.filter((m) => m.up)) as Machine,
      adapt(makeSpec(`task${i}`, i % 2 === 0, i % 5 === 4 ? 3 : 1, backupOf(rng))),
    );
  settle(world, 'the first tasks');
  if (options.tieBreaker) pair(world);
  world.faultsOn = true;

  const joining = options.machines === undefined ? JOINS.mixed : rng.next() < 0.25 ? JOINS.given : 0;
  const end = world.now + options.seconds * 1000;
  let submitted = options.tasks;
  const work = (): void => {
    const at = rng.pick(world.machines.filter((m) => m.up));
    if (at && rng.next() < 0.5) submitOne(world, rng, at, submitted++, adapt);
    else if (at && (rng.next() > CHOICES || !chooseBackup(world, rng, at))) changeOne(world, rng, at);
    if (at && waiting.next() < waitingShare / 2) toggleWaiting(world, waiting, at);
  };
  const lossAt = rng.int(2, LOSS_EVERY - 1);
  for (let round = 0; world.now < end; round++) {
    const stretch = Math.min(end, world.now + options.faultEveryMs * FAULTS_IN_A_ROW);
    if (options.losses === true || round % LOSS_EVERY === lossAt) loseMajority(world, rng, work);
    else
      while (world.now < stretch) {
        injectFault(world, rng, { joining, favour: options.favour ?? [] });
        if (options.tieBreaker && rng.next() < 0.5) injectStoreFault(world, rng);
        work();
        world.run(world.now + options.faultEveryMs * (0.5 + rng.next()));
      }
    // Faults stop, the cables are mended, the machines are back: everything must be whole within SETTLE_MS.
    healAll(world);
    settle(world, 'healing');
    if (options.tieBreaker) {
      if (rng.next() < 0.25) pullPlug(world, rng);
      healAll(world);
      pair(world);
      settle(world, 'pairing');
    }
    if (round % RECORDS_EVERY === 0 || world.now >= end) checkRecords(world);
    world.faultsOn = true;
  }
  if (options.rollback ?? rng.next() < ROLLBACK_SHARE) rollBack(world, rng, options.faultEveryMs, work);
  const { invariants, tally, trace } = world;
  const { adoptions, drops, data } = invariants;
  const { commits: backups, branches, restores, resumed } = data;
  return {
    seed: options.seed,
    machines,
    simulatedMs: world.now,
    tally: { ...tally, adoptions, drops, backups, branches, restores, resumed },
    committed: invariants.committed,
    accepted: invariants.accepted,
    exclusiveRuns: invariants.exclusiveRuns,
    thawed: invariants.thawed,
    thawedMs: Math.round(invariants.thawedMs),
    trace: trace.digest(),
  };
}

/** Every second task has data that is backed up. */
const backupOf = (rng: Rng): string => (rng.next() < 0.5 ? '10s' : 'off');

/** Now and then by a name that another task bears, or bore: it finds that one's data. */
function submitOne(world: World, rng: Rng, at: Machine, n: number, adapt: (spec: TaskSpec) => TaskSpec): void {
  const name = `task${rng.next() < OLD_NAMES ? rng.int(0, n) : n}`;
  world.submit(at, adapt(makeSpec(name, rng.next() < 0.5, 1, backupOf(rng))), taskId(`t-task${n}`));
}

/**
 * A snapshot of one disk, a stretch of faults, and its restore. The other machines are well by then: Raft promises nothing about a
 * rollback that meets further faults before anybody can detect it.
 */
function rollBack(world: World, rng: Rng, faultEveryMs: number, work: () => void): void {
  const calm = (what: string): void => {
    healAll(world);
    // Faults that were scheduled ahead still arrive, and the voters take their time to change.
    world.run(world.now + 3 * SETTLE_MS);
    settle(world, what);
  };
  calm('before a snapshot');
  if (world.machines.length < 3) return;
  const victim = rng.pick(world.machines) as Machine;
  const snapshot = victim.disk.copy();
  world.faultsOn = true;
  for (let i = rng.int(1, FAULTS_IN_A_ROW); i > 0; i--) {
    injectFault(world, rng, { joining: 0, favour: [] });
    if (rng.next() < 0.3) victim.killAgent(rng.int(100, 600));
    work();
    world.run(world.now + faultEveryMs);
  }
  calm('before a rollback');
  world.rollbacks.restore(victim, snapshot);
  world.run(world.now + rng.int(300, 15_000));
  calm('a rollback');
  const missing = world.rollbacks.unrecovered();
  if (missing !== undefined) throw new InvariantViolation('progress', `after a rollback: ${missing}`);
  checkRecords(world);
}

/**
 * The overload leases that the cluster may have to wait out, each of which is longer than SETTLE_MS. One counts if an exclusive slot
 * waits to start and last ran on that machine. With a tie-breaker all count, since one machine often carries everything.
 */
function overloadWaitsMs(world: World): number[] {
  const state = world.leader()?.peer?.state();
  if (state === undefined) return [];
  if (world.tieStore.requests > 0) return world.machines.map(({ id }) => overloadLeaseMs(state, id));
  return [...state.tasks.values()]
    .filter(({ desired, spec }) => desired === 'running' && isExclusive(spec))
    .flatMap((task) => task.slots.flatMap((slot) => (slot.state.kind === 'pending' && lastHolder(task, slot)) || []))
    .map((node) => overloadLeaseMs(state, node));
}

function settle(world: World, what: string): void {
  const since = world.now;
  let limitMs = SETTLE_MS;
  while (world.now < since + limitMs) {
    world.run(world.now + LOOK_MS);
    limitMs = Math.max(limitMs, ...overloadWaitsMs(world).map((waitMs) => SETTLE_MS + waitMs));
    if (unsettled(world) === undefined) return;
  }
  const peers = world.machines
    .map(
      (m) =>
        `${m.id}:${m.powered ? '' : 'off '}${m.peer?.consensus().role ?? 'down'}/t${m.peer?.consensus().term ?? '-'}/a${m.peer?.state().applied ?? '-'}/c${m.peer?.consensus().commit ?? '-'}`,
    )
    .join(' ');
  const waiting = [...(world.leader()?.peer?.waiting() ?? [])].map(([id, w]) => `${id}: ${w.reason}`).join('; ');
  throw new InvariantViolation(
    'progress',
    `${what}: not whole ${limitMs} ms after the faults stopped (at ${world.now}): ${unsettled(world)}; ${peers}; ${waiting}`,
  );
}

/** Lets an exclusive task wait for its machine, or fail over again. */
function toggleWaiting(world: World, rng: Rng, at: Machine): void {
  const task = rng.pick([...(at.peer?.state().tasks.values() ?? [])].filter(({ spec }) => isExclusive(spec)));
  if (task === undefined) return;
  const onNodeLoss = task.spec.onNodeLoss === 'wait' ? 'reschedule' : 'wait';
  world.propose(at, { type: 'task.update', taskId: task.id, spec: { ...task.spec, onNodeLoss } });
}

/** Removes, stops, starts or restarts some task. Keeps a few, so that there is something to fail. */
function changeOne(world: World, rng: Rng, at: Machine): void {
  const tasks = [...(at.peer?.state().tasks.keys() ?? [])];
  const taskId = rng.pick(tasks);
  const roll = rng.next();
  if (taskId === undefined) return;
  if (roll < 0.5 && tasks.length > 4) world.propose(at, { type: 'task.remove', taskId });
  else if (roll < 0.75)
    world.propose(at, {
      type: 'task.desire',
      taskId,
      desired: roll < 0.6 ? 'stopped' : 'running',
      restart: roll >= 0.68,
    });
  else world.propose(at, { type: 'slot.move', taskId, slot: 0, to: null });
}

/** An operator has a stopped task go on from some other backup or branch. False when there is none. */
function chooseBackup(world: World, rng: Rng, at: Machine): boolean {
  const state = at.peer?.state();
  const set = rng.pick([...(state?.dataSets.values() ?? [])]);
  const picked = set && rng.pick([...set.backups, ...set.branches]);
  if (set === undefined || picked === undefined) return false;
  world.propose(at, { type: 'task.desire', taskId: set.taskId, desired: 'stopped', restart: false }, () =>
    world.propose(at, { type: 'backup.choose', set: set.id, root: picked.root }, () =>
      world.propose(at, { type: 'task.desire', taskId: set.taskId, desired: 'running', restart: false }),
    ),
  );
  return true;
}
