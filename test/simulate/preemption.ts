import { owedHere } from '#core/backup/hand-over.ts';
import { leaseText } from '#core/lease/keys.ts';
import type { LeaseKey } from '#core/lease/types.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import type { ClusterState } from '#core/state/types.ts';
import { tasksOn } from '#features/compute/jobs/core.ts';
import type { Command } from '#model/commands.ts';
import type { NodeId } from '#model/ids.ts';
import type { Rng } from '#model/random.ts';
import type { TaskRecord } from '#model/records.ts';
import { makeSpec } from './campaign.ts';
import { formCluster } from '#chaos/sim/setup.ts';
import { makeWorld, type World } from './world/world.ts';
import { healAll, injectFault } from './faults.ts';
import { InvariantViolation } from '#chaos/sim/invariant-violation.ts';
import { SimJobs } from '#chaos/sim/jobs.ts';
import { checkRecords } from './settled.ts';

// Services and jobs that want more cores than there are, under the campaign's faults and invariants. It is a workload of its own,
// because the campaign demands that every task runs.

const CORES = 64;
const MACHINES = 4;
const SERVICES = 14;
const FAULTS_IN_A_ROW = 6;
/** Longer than a fault that was scheduled ahead, and a chain of hand-overs after it. */
const SETTLE_MS = 60_000;
const QUIET_MS = 10_000;
const HAND_OVER_RETRY_MS = 10_000;

const cores = (tasks: readonly TaskRecord[]): number => tasks.reduce((sum, { spec }) => sum + spec.cpus, 0);
const rank = ({ spec }: TaskRecord): number => (spec.job === undefined ? spec.priority : Number.NEGATIVE_INFINITY);

class EvictionRules {
  evictions = 0;
  serviceAssignments = 0;
  /** By the assignment that evicted them. */
  readonly #victims = new Map<string, readonly LeaseKey[]>();
  /** As last assigned: the task of a job is removed by its eviction. */
  readonly #tasks = new Map<string, TaskRecord>();

  constructor(world: World) {
    const others = world.invariants.onCommitted;
    world.invariants.onCommitted = (command, state) => {
      others(command, state);
      if (command.type === 'slot.assign') this.#assigned(command, state);
      for (const task of state.tasks.values()) this.#tasks.set(task.id, task);
    };
    world.observers.add({
      onReplicaRuns: (machine, replica) => {
        const victims = this.#victims.get(leaseText(replica))?.map(leaseText);
        for (const { desired } of machine.replicas.values())
          if (victims?.includes(leaseText(desired)))
            throw new InvariantViolation('room is free before it is used', `${replica.taskId}, ${desired.taskId}`);
      },
    });
  }

  #assigned(command: Extract<Command, { type: 'slot.assign' }>, state: ClusterState): void {
    const task = state.tasks.get(command.taskId) as TaskRecord;
    if (task.spec.job === undefined) this.serviceAssignments++;
    if (command.evicts === undefined) return;
    this.evictions++;
    this.#victims.set(leaseText(command), command.evicts);
    const used = cores(tasksOn(state, command.node));
    if (used > CORES) throw new InvariantViolation('an eviction makes room', `${task.id}: ${used} cores`);
    for (const { taskId } of command.evicts)
      if (rank(this.#tasks.get(taskId) as TaskRecord) >= rank(task))
        throw new InvariantViolation('only a lower priority yields', `${taskId} to ${task.id}`);
  }
}

/** Once the faults have stopped, a service runs, or has no room even without all that ranks below it. */
function checkSettled(world: World): void {
  const state = world.leader()?.peer?.state();
  if (state === undefined) throw new InvariantViolation('progress', 'no leader');
  for (const task of state.tasks.values()) {
    const slotState = task.slots[0]?.state;
    if (task.spec.job !== undefined) continue;
    const hasRoom = (node: NodeId): boolean =>
      cores([task, ...tasksOn(state, node).filter((other) => rank(other) >= rank(task))]) <= CORES;
    const isRight =
      slotState?.kind === 'assigned'
        ? [...world.machine(slotState.node).replicas.values()].some(({ desired }) => desired.taskId === task.id)
        : ![...state.peers.keys()].some(hasRoom);
    if (!isRight) {
      const reason = world.leader()?.peer?.waiting().get(task.id)?.reason;
      throw new InvariantViolation('progress', `${task.id} is ${slotState?.kind} and does not run: ${reason}`);
    }
  }
}

/** As the agent does. A victim has no room to resume where it was, so only this ends a failed hand-over. */
function retryHandOvers(world: World): void {
  for (const machine of world.machines.filter(({ up, frozen }) => up && !frozen)) {
    const { peer } = machine;
    for (const key of peer?.state().closedSlots.values() ?? []) {
      const slot = peer && owedHere(peer, key)?.slot;
      const replicas = [...(peer?.replicas() ?? []), ...[...machine.replicas.values()].map(({ desired }) => desired)];
      if (slot === undefined || replicas.some(({ taskId }) => taskId === key.taskId)) continue;
      const generation = slot.grewFrom ?? slot.generation;
      world.backups.handOver(machine, formatReplicaId({ ...key, generation, specVersion: 1 }), () => {});
    }
  }
  world.after(HAND_OVER_RETRY_MS, () => retryHandOvers(world));
}

/** Submits a service, and removes another once there are enough. */
function changeServices(world: World, rng: Rng, name: string): void {
  const at = rng.pick(world.machines.filter(({ up }) => up));
  if (at === undefined) return;
  const services = [...(at.peer?.state().tasks.values() ?? [])].filter(({ spec }) => spec.job === undefined);
  const old = services.length >= SERVICES ? rng.pick(services) : undefined;
  if (old !== undefined) world.propose(at, { type: 'task.remove', taskId: old.id });
  const spec = makeSpec(name, rng.next() < 0.5, 1, rng.next() < 0.5 ? '10s' : 'off');
  world.submit(at, { ...spec, cpus: 8 * rng.int(1, 4), priority: rng.int(-2, 2) });
}

/** Throws InvariantViolation. */
export async function runPreemption(
  seed: string,
  seconds: number,
): Promise<{ evictions: number; evictedJobs: number }> {
  const world = makeWorld(seed, MACHINES, { traced: false });
  const rng = world.rngFor('preemption');
  const rules = new EvictionRules(world);
  const jobs = new SimJobs(world);
  formCluster(world);
  retryHandOvers(world);
  let submitted = 0;
  while (world.now < seconds * 1000) {
    world.faultsOn = true;
    for (let i = 0; i < FAULTS_IN_A_ROW; i++) {
      const job = { name: `job${submitted++}`, cpus: 8, command: `sleep ${rng.int(5, 40)}`, lossRetries: 100 };
      await jobs.submit(job);
      for (let n = 0; n < 2; n++) changeServices(world, rng, `task${submitted++}`);
      injectFault(world, rng, { joining: 0, favour: [] });
      world.run(world.now + rng.int(2000, 10_000));
    }
    healAll(world);
    world.run(world.now + SETTLE_MS);
    const before = rules.serviceAssignments;
    world.run(world.now + QUIET_MS);
    if (rules.serviceAssignments > before) throw new InvariantViolation('evictions end', `not at ${world.now}`);
    checkSettled(world);
  }
  checkRecords(world);
  const all = await jobs.list();
  const failed = all.find(({ state }) => state === 'failed' || state === 'cancelled');
  if (failed) throw new InvariantViolation('an eviction fails no job', `${failed.name}: ${failed.reason}`);
  const evictedJobs = all.filter(({ history }) => history.some(({ reason }) => reason.includes('yielded'))).length;
  return { evictions: rules.evictions, evictedJobs };
}
