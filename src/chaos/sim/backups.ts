import { isDataToHandOver, type OwedSlot, owedAfter, unsavedAfterShutdown } from '#core/backup/hand-over.ts';
import { recordSaved } from '#core/backup/record-saved.ts';
import { type DataStamp, canReuseLocalData, isSameReplica } from '#core/backup/start.ts';
import { formatReplicaId } from '#core/reconcile/replica-id.ts';
import { epochIdOf } from '#core/state/epoch-id.ts';
import type { ReplicaId, DesiredReplica } from '#core/reconcile/types.ts';
import { backupOf, type ChunkId, type DataSetId, dataSetOf, newestBackup, type TakenBackup } from '#model/backups.ts';
import { sameGeneration } from '#model/generation.ts';
import { wallMs } from '#model/ids.ts';
import type { Rng } from '#model/random.ts';
import { HandOverRule } from './hand-over-rule.ts';
import type { Machine } from './machine.ts';
import type { World } from './world.ts';

// The data of simulated replicas: it lies on its machine, outlives it, grows while a replica runs, and is backed up now and then.

interface SimulatedData extends DataStamp {
  readonly set: DataSetId;
  readonly slot: number;
  root: ChunkId | null;
  parent: ChunkId | null;
  sequence: number;
}

/** Share of replicas that write once more as they stop. */
const LAST_WORDS = 0.5;
/** Planned moves whose last backup fails. */
const FAILED_HAND_OVERS = 0.25;

export class SimBackups {
  /** The machines on which the last backup of every move and shutdown fails. */
  readonly failingOn = new Set<Machine>();
  readonly #world: World;
  readonly #rng: Rng;
  readonly #rule: HandOverRule;
  /** `MACHINE/SET` */
  readonly #localData = new Map<string, SimulatedData>();

  protected readonly canReuse: typeof canReuseLocalData = canReuseLocalData;

  constructor(world: World) {
    this.#world = world;
    this.#rng = world.rngFor('backups');
    this.#rule = new HandOverRule(world);
    world.invariants.onCommitted = (command, state) => this.#rule.committed(command, state);
  }

  starts(machine: Machine, replica: DesiredReplica): void {
    if (replica.spec.backup === undefined) return;
    const { taskId, slot, generation, base } = replica;
    const set = dataSetOf(replica.spec.name, slot);
    const key = `${machine.id}/${set}`;
    const old = this.#localData.get(key);
    const epochId = epochIdOf(machine.peer?.state().cluster, generation.epoch);
    const stays = old !== undefined && this.canReuse(replica, epochId, old);
    const isSame = stays && isSameReplica(replica, epochId, old);
    if (old !== undefined && !stays) this.#commit(machine, old);
    const root = stays ? old.root : (base?.root ?? null);
    // The same replica once more goes on with what it wrote, whatever was committed beside it.
    if (!isSame) this.#world.invariants.data.begins(machine.id, replica, root, stays);
    const parent = isSame ? old.parent : (base?.root ?? null);
    const local: SimulatedData = {
      taskId,
      slot,
      set,
      generation,
      epochId,
      root,
      parent,
      settled: true,
      sequence: isSame ? old.sequence : 0,
    };
    this.#localData.set(key, local);
    this.#rule.started(machine.id, replica);
    this.#later(machine, replica, local);
  }

  ends(machine: Machine, replica: DesiredReplica): void {
    const local = this.#dataOn(machine, replica);
    if (local === undefined || !sameGeneration(local.generation, replica.generation)) return;
    this.#rule.ended(machine.id, replica);
    if (machine.up && this.#world.faultsOn && this.#rng.next() < LAST_WORDS) this.#take(machine, local);
  }

  /** The state of the replica's data on its machine. */
  rootOf(machine: Machine, replica: DesiredReplica): ChunkId | null {
    return this.#dataOn(machine, replica)?.root ?? null;
  }

  /** The replica writes something that no backup has yet. */
  writes(machine: Machine, replica: DesiredReplica): void {
    const local = this.#dataOn(machine, replica);
    if (local !== undefined) this.#snapshot(machine, local);
  }

  /** The last backup of a run that exited with 0. */
  completes(machine: Machine, replica: DesiredReplica, then: (result: 'recorded' | 'failed') => void): void {
    const local = this.#dataOn(machine, replica);
    const backup = local && this.#lastOf(machine, local);
    if (local === undefined || backup === undefined) return then('recorded');
    const { taskId, slot, set } = local;
    this.#world.propose(machine, { type: 'backup.commit', taskId, slot, set, backup }, (result) => {
      const newest = newestBackup(machine.peer?.state().dataSets.get(set));
      then(result.ok && newest?.root === backup.root ? 'recorded' : 'failed');
    });
  }

  #dataOn(machine: Machine, { spec, slot }: DesiredReplica): SimulatedData | undefined {
    return this.#localData.get(`${machine.id}/${dataSetOf(spec.name, slot)}`);
  }

  /** After a replica has ended. `then`: at once, unless its slot is moved or its machine shuts down. */
  handOver(machine: Machine, replicaId: ReplicaId, then: () => void): void {
    const { peer } = machine;
    if (peer === undefined || this.failingOn.has(machine)) return then();
    const owed = owedAfter(peer, replicaId);
    if (owed === undefined) return this.#saveAtShutdown(machine, unsavedAfterShutdown(peer, replicaId), then);
    if (this.#world.faultsOn && this.#rng.next() < FAILED_HAND_OVERS) return then();
    const { set, task, slot } = owed;
    const { generation } = slot;
    const local = this.#localData.get(`${machine.id}/${set}`);
    const last =
      local !== undefined && isDataToHandOver(peer.state(), task, slot, local)
        ? this.#snapshot(machine, local)
        : undefined;
    const backup = last && { backup: { ...last, generation } };
    const release = { type: 'slot.release', taskId: task.id, slot: slot.slot, generation, reason: 'moved', ...backup };
    this.#world.propose(machine, release, then);
  }

  #saveAtShutdown(machine: Machine, unsaved: OwedSlot | undefined, then: () => void): void {
    if (unsaved === undefined) return then();
    const { set, task } = unsaved;
    const { slot, generation } = unsaved.slot;
    const saved = { type: 'feature', name: recordSaved.name, body: { taskId: task.id, slot, generation } };
    const report = (): void => this.#world.propose(machine, saved, then);
    const local = this.#localData.get(`${machine.id}/${set}`);
    const backup = local && sameGeneration(local.generation, generation) && this.#snapshot(machine, local);
    if (!backup) return report();
    this.#world.propose(machine, { type: 'backup.commit', taskId: task.id, slot, set, backup }, (result) =>
      result.ok && result.result.ok ? report() : then(),
    );
  }

  #later(machine: Machine, replica: DesiredReplica, local: SimulatedData): void {
    const everyMs = replica.spec.backup?.everyMs ?? 0;
    machine.after(everyMs * (0.5 + this.#rng.next()), () => {
      const runs =
        machine.replicas.has(formatReplicaId(replica)) && this.#localData.get(`${machine.id}/${local.set}`) === local;
      if (!runs) return;
      // While the cluster settles nothing new is said, so that it can be seen whole.
      if (machine.up && this.#world.faultsOn) this.#take(machine, local);
      this.#later(machine, replica, local);
    });
  }

  #take(machine: Machine, local: SimulatedData): void {
    this.#snapshot(machine, local);
    this.#commit(machine, local);
  }

  #snapshot(machine: Machine, local: SimulatedData): TakenBackup | undefined {
    // As the agent does: the last one may have been recorded though nobody heard the answer.
    if (local.root !== null && backupOf(machine.peer?.state().dataSets.get(local.set), local.root) !== undefined)
      local.parent = local.root;
    local.root = this.#world.invariants.data.snapshot(local.root);
    local.sequence += 1;
    this.#rule.snapshotTaken(machine.id, local, local.root);
    return this.#lastOf(machine, local);
  }

  #lastOf(machine: Machine, { generation, epochId, sequence, parent, root }: SimulatedData): TakenBackup | undefined {
    if (root === null || sequence === 0) return undefined;
    return {
      root,
      generation,
      sequence,
      ...(epochId === '' ? {} : { epochId }),
      parent,
      at: wallMs(this.#world.wallNow()),
      source: machine.id,
      holders: [machine.id],
      files: 1,
      sizeBytes: 1,
      newBytes: 1,
    };
  }

  #commit(machine: Machine, local: SimulatedData): void {
    const { taskId, slot, set, root } = local;
    const backup = this.#lastOf(machine, local);
    if (backup === undefined) return;
    this.#world.propose(machine, { type: 'backup.commit', taskId, slot, set, backup }, (result) => {
      if (result.ok && result.result.ok) local.parent = root;
    });
  }
}
