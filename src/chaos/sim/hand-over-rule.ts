import { leaseText, slotRecord, slotText } from '#core/lease/keys.ts';
import type { LeaseKey } from '#core/lease/types.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type ChunkId, type DataSetId, dataSetOf } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import type { NodeId } from '#model/ids.ts';
import { InvariantViolation } from './invariant-violation.ts';
import type { World } from './world.ts';

// A planned move loses no write. A simulated replica writes until the instant it ends, so only a snapshot taken after that has
// all its writes. The rule has two halves: a hand-over commits such a snapshot, and a moved slot leaves a healthy machine only
// after its hand-over. (That the next replica starts from the newest backup is a rule of data-history.ts.)

const RULE = 'a planned move loses no write';
/** A machine that the master has considered alive for this long was not lost when the master decided. */
const HEALTHY_MS = 10_000;

export class HandOverRule {
  readonly #world: World;
  /** By machine and lease: the first snapshot with all of the replica's writes, or why there is none. */
  readonly #writes = new Map<string, ChunkId | 'running' | 'unsaved'>();
  /** By slot: the machine that has yet to hand it over. */
  readonly #owed = new Map<string, { readonly node: NodeId; readonly isEvacuated: boolean }>();

  constructor(world: World) {
    this.#world = world;
  }

  started(node: NodeId, key: LeaseKey): void {
    this.#writes.set(`${node} ${leaseText(key)}`, 'running');
  }
  ended(node: NodeId, key: LeaseKey): void {
    this.#writes.set(`${node} ${leaseText(key)}`, 'unsaved');
  }
  snapshotTaken(node: NodeId, key: LeaseKey, root: ChunkId): void {
    const name = `${node} ${leaseText(key)}`;
    if (this.#writes.get(name) === 'unsaved') this.#writes.set(name, root);
  }

  /** `state`: with the command applied. A forced recovery may lose writes, and reuses generations: nothing is checked after one. */
  committed(command: Command, state: ClusterState): void {
    const task = 'taskId' in command ? state.tasks.get(command.taskId) : undefined;
    if (task?.spec.backup === undefined || state.cluster?.parents !== undefined) return;
    if (command.type === 'slot.release') this.#released(command, dataSetOf(task.spec.name, command.slot), state);
    if (command.type === 'slot.assign') this.#assigned(command, dataSetOf(task.spec.name, command.slot), state);
    for (const { slot, state: slotState } of task.slots) {
      const name = slotText({ taskId: task.id, slot });
      if (slotState.kind === 'closed' && slotState.move !== undefined && !slotState.released)
        this.#owed.set(name, { node: slotState.node, isEvacuated: slotState.evacuate === true });
      else this.#owed.delete(name);
    }
  }

  #released(release: LeaseKey & { by: NodeId }, set: DataSetId, state: ClusterState): void {
    const generation = slotRecord(state, release)?.grewFrom ?? release.generation;
    const last = this.#writes.get(`${release.by} ${leaseText({ ...release, generation })}`);
    if (last === undefined) return;
    const newest = state.dataSets.get(set)?.backups.at(-1)?.root ?? null;
    if (last === 'running' || last === 'unsaved' || !this.#world.invariants.data.descends(newest, last))
      throw new InvariantViolation(
        RULE,
        `${leaseText(release)} is handed over with ${newest}; its last writes: ${last}`,
      );
  }

  #assigned(assign: Extract<Command, { type: 'slot.assign' }>, set: DataSetId, state: ClusterState): void {
    const { node: source, isEvacuated } = this.#owed.get(slotText(assign)) ?? {};
    if (source === undefined || source === assign.node) return;
    // An in-sync copy has every acknowledged write, so a machine with a faulty disk is not waited for.
    if (isEvacuated && activeVolume(state, set)?.inSync.includes(assign.node)) return;
    // A `keep` task that also ran on the other side of a partition: one side's writes become a branch.
    if (assign.adopts !== undefined) return;
    const master = this.#world.machine(assign.by);
    const seen = master.peer?.members().get(source);
    // A slow disk or an election can delay the commit long after the decision.
    const decidedAt = master.now() - Math.max(0, this.#world.wallNow() + master.wallOffset - assign.at);
    if (source === assign.by || (seen?.status === 'alive' && decidedAt - seen.since > HEALTHY_MS))
      throw new InvariantViolation(
        RULE,
        `${slotText(assign)} goes to ${assign.node} before ${source} has handed it over`,
      );
  }
}
