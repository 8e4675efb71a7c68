import type { EpochFile } from '#adapters/data-dir/epoch-file.ts';
import { firstEntry, recoveryOrder, rejoinOrder } from '#agent/epochs.ts';
import { beginningOf, NEWCOMER } from '#core/peer/epoch-log.ts';
import type { PeerOptions } from '#core/peer/options.ts';
import { type NodeId, nodeId } from '#model/ids.ts';
import { Disk } from './disk.ts';
import type { Machine } from './machine.ts';
import { FEATURE_CORES } from '#features/cores.ts';

// Which epoch of its cluster a simulated machine is of, and what its agent does about orders to begin or join one: what
// src/agent/epochs.ts and src/agent/adapters.ts do with files.

/** From the order until the agent ends, and until boot has started it again. */
const ANSWER_FIRST_MS = 200;
const AGAIN_MS = [100, 600] as const;

export class MachineEpochs {
  readonly #machine: Machine;
  /** Durable, as epoch.json is. */
  #file: EpochFile | undefined;
  #last = '';

  constructor(machine: Machine) {
    this.#machine = machine;
  }

  /** Of the log that it keeps; '' in a cluster that was never recovered. */
  get current(): string {
    const { peer } = this.#machine;
    if (peer !== undefined) this.#last = peer.epochField().epoch ?? '';
    return this.#last;
  }
  /** An order to begin an epoch or to join one is not carried out yet. */
  get pending(): boolean {
    return this.#file !== undefined && this.#file.step !== 'member';
  }

  /** Before the agent's peer is made. */
  prepare(): void {
    const file = this.#file;
    if (file?.step === 'rejoin') this.#join(file);
    else if (file?.step === 'recover') this.#begin(file);
    if (file !== undefined) this.#last = file.id;
  }

  #join(file: Extract<EpochFile, { readonly step: 'member' | 'rejoin' }>): void {
    const machine = this.#machine;
    const { world } = machine;
    world.invariants.setAside(machine.disk.pending.keys());
    machine.disk = new Disk(world, []);
    machine.disk.setUp({ ops: NEWCOMER });
    world.invariants.log(file.id).returned(machine.id);
    world.jumped(machine, 0);
    world.tally.rejoins += 1;
    this.#file = { ...file, step: 'member' };
  }

  #begin(file: Extract<EpochFile, { readonly number: number }>): void {
    const machine = this.#machine;
    const { world, disk } = machine;
    const found = disk.restore();
    const { entries, snapshot } = found.consensus;
    world.invariants.recovered(this.#last, file.id, machine.id, entries, snapshot.index);
    const { consensus: ops, state: puts, applied } = beginningOf(machine.id, file.number, found, FEATURE_CORES);
    disk.setUp({ ops, puts, applied });
    world.jumped(machine, applied);
    world.tally.recoveries += 1;
    this.#file = { ...file, step: 'lead' };
  }

  /** What the peer is told of it. */
  options(): Pick<PeerOptions, 'epoch' | 'seeds'> & { readonly lived: number } {
    const file = this.#file;
    const member = file?.step === 'member' ? file : undefined;
    const seeds = (member?.peers ?? []).map((p) => ({ id: nodeId(p.id), addresses: p.addresses }));
    return { ...(file === undefined ? {} : { epoch: file.id }), seeds, lived: member?.incarnation ?? 0 };
  }

  /** The first entry of a new epoch. */
  leads(): void {
    const machine = this.#machine;
    const entry = firstEntry(this.#file);
    if (entry === undefined) return;
    const done = (): void => {
      this.#file = { step: 'member', id: entry.epochId, incarnation: 0, peers: [] };
    };
    if (machine.peer?.state().cluster?.epochId === entry.epochId) return done();
    machine.world.propose(machine, entry, (result) => {
      if (result.ok && result.result.ok) done();
    });
  }

  /** Throws TaskOrgError where an operator would be refused. */
  recover(epochId: string, dead: readonly NodeId[]): void {
    if (this.#machine.peer === undefined) return;
    this.#file = recoveryOrder(this.#machine.peer, epochId, dead);
    this.#again();
  }
  rejoin(epochId: string): void {
    if (this.#machine.peer === undefined) return;
    this.#file = rejoinOrder(this.#machine.peer, epochId);
    this.#again();
  }
  #again(): void {
    const machine = this.#machine;
    const { life } = machine;
    machine.after(ANSWER_FIRST_MS, () => {
      if (machine.life === life) machine.restartAgent(machine.rng.int(...AGAIN_MS));
    });
  }
}
