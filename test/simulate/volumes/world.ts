import { AT_REST_VERSION } from '#core/state/resting-volumes.ts';
import { FIRST_HEADER } from '#features/data/replication/core/copy.ts';
import { PRIMARY_CONFIG, type PrimaryConfig } from '#features/data/replication/core/primary-state.ts';
import type { NodeId } from '#model/ids.ts';
import { createRng, type Rng } from '#model/random.ts';
import { EventHeap } from '#chaos/sim/event-heap.ts';
import { type Counts, NO_COUNTS } from './counts.ts';
import type { VolumeDefect } from './defects.ts';
import { GEOMETRY } from './disk.ts';
import { idOf, Machine } from './machine.ts';
import { check, Oracle } from './oracle.ts';
import { Records, type View } from './records.ts';

const POLL_MS = 250;
const LOST_AFTER_MS = 3000;
/** Without faults, the longest time for a proposal to be committed, and again for a machine to learn of it. */
export const RECORDS_MS = 30;
export const LONGEST_DELAY_MS = 10_000;

/** Time, the machines, and what stands in for Raft, the failure detector and the scheduler. */
export class World {
  readonly rng: Rng;
  readonly defect: VolumeDefect | undefined;
  readonly trace: ((who: string, what: unknown) => void) | undefined;
  readonly counts: Counts = { ...NO_COUNTS };
  readonly records: Records;
  readonly oracle = new Oracle(this);
  readonly machines: readonly Machine[];
  config: PrimaryConfig;
  readonly copies: number;
  readonly minCopies: number;
  readonly networkMs: number;
  readonly diskMs: number;
  readonly flushShare: number;
  now = 0;
  hasFaults = true;
  isApplicationBusy = true;
  noMajorityUntil = 0;
  lost: readonly NodeId[] = [];
  moveTo: NodeId | undefined;
  /** While the task is stopped: the machines that want to mount its volume for a live folder. */
  resting: readonly NodeId[] | undefined;
  pendingProposals = 0;
  readonly #heap = new EventHeap();
  #numbers = 0;

  constructor(seed: string, defect?: VolumeDefect, print?: (line: string) => void) {
    const rng = createRng(seed);
    const oneOf = (...values: number[]): number => rng.pick(values) ?? 0;
    this.rng = rng;
    this.defect = defect;
    this.trace = print && ((who, what) => print(`${this.now.toFixed(1)} ${who} ${JSON.stringify(what)}`));
    [this.copies, this.minCopies] = [rng.int(2, 3), rng.int(1, 2)];
    [this.networkMs, this.diskMs, this.flushShare] = [oneOf(1, 5, 20), oneOf(1, 5, 20), oneOf(0.05, 0.3, 0.5)];
    this.config = {
      ...{ ...PRIMARY_CONFIG, ...GEOMETRY, windowBytes: 96, flushBytes: 24, piecesInFlight: rng.int(1, 4) },
      ...{ periodMs: oneOf(50, 2000), memberWaitMs: oneOf(0, 3000), bookmarkMs: oneOf(0, 0, 50) },
      checkpointMs: oneOf(300, 3000, 30_000),
      earlyFlushAfter: oneOf(0, 1, 16),
    };
    const nodes = Array.from({ length: rng.int(3, 5) }, (_, i) => `m${i}` as NodeId);
    this.records = new Records(nodes, AT_REST_VERSION);
    this.machines = nodes.map((id) => new Machine(this, id));
    this.machines[0]?.disk.header.write(0, FIRST_HEADER);
    this.machines[0]?.disk.header.sync();
    this.trace?.('cluster', { nodes, copies: this.copies, minCopies: this.minCopies, ...this.config });
    this.#poll();
  }

  at(time: number, run: () => void): void {
    this.#heap.add(time, run);
  }
  after(delayMs: number, run: () => void): void {
    this.#heap.add(this.now + delayMs, run);
  }
  nextNumber(): number {
    return ++this.#numbers;
  }
  machine(node: NodeId): Machine {
    return this.machines.find(({ id }) => id === node) as Machine;
  }

  /** Returns whether `isDone` came true in time. */
  run(limitMs: number, isDone = (): boolean => false): boolean {
    const end = this.now + limitMs;
    while (!isDone()) {
      const event = this.#heap.first();
      this.now = Math.min(event?.at ?? end, end);
      if (event === undefined || event.at >= end) return false;
      this.#heap.removeFirst();
      event.run();
    }
    return true;
  }
  expect(what: string, limitMs: number, isDone: () => boolean): void {
    check(this.run(limitMs, isDone), 'liveness', () => `not within ${limitMs} ms: ${what}`);
  }

  #isConnected({ isOn, isolatedUntil }: Machine): boolean {
    return isOn && this.now >= isolatedUntil;
  }
  get #hasMajority(): boolean {
    const connected = this.machines.filter((machine) => this.#isConnected(machine));
    return this.now >= this.noMajorityUntil && connected.length * 2 > this.machines.length;
  }
  #delay(): number {
    const luck = this.hasFaults ? this.rng.next() : 0;
    return this.rng.next() * (luck < 0.85 ? RECORDS_MS : luck < 0.97 ? 1000 : LONGEST_DELAY_MS);
  }

  /** The command may be lost, duplicated or late, and so may the answer. */
  propose(from: Machine, name: string, fields: object, accepted?: (view: View) => void): void {
    if (!this.#isConnected(from)) return;
    const luck = this.hasFaults ? this.rng.next() : 0.5;
    for (let sent = luck < 0.1 ? 0 : luck < 0.9 ? 1 : 2; sent > 0; sent--) {
      this.pendingProposals++;
      this.after(this.#delay(), () => {
        this.pendingProposals--;
        if (!this.#hasMajority || !this.#commit(from, name, fields) || accepted === undefined) return;
        const { view } = this.records;
        if (!this.hasFaults || this.rng.next() < 0.9) this.after(this.#delay(), () => accepted(view));
      });
    }
  }

  #commit(from: Machine, name: string, fields: object): boolean {
    const { records, counts } = this;
    const before = records.volume;
    if (!records.run(from.id, name, { id: before.id, ...fields })) {
      counts.refusedCommands++;
      return false;
    }
    const growth = records.volume.inSync.length - before.inSync.length;
    if (growth !== 0) counts[name === 'replication.withdraw' ? 'withdrawn' : growth > 0 ? 'added' : 'dropped']++;
    if (name === 'replication.open-at-rest') counts.termsAtRest++;
    if (name === 'replication.edit') counts.edits++;
    this.#publish(name);
    return true;
  }

  #publish(what: string): void {
    const { view } = this.records;
    this.trace?.(what, view);
    this.oracle.checkMembers('committed');
    for (const machine of this.machines)
      this.after(this.#delay(), () => this.#isConnected(machine) && machine.learn(view));
  }

  closeSlot(): void {
    if (!this.#hasMajority || this.records.view.holder === undefined) return;
    this.records.close();
    this.#publish('slot.close');
  }

  /** The task is started again at `until`, on any member. */
  stopTask(resting: readonly NodeId[], until: number): void {
    if (!this.#hasMajority || this.resting !== undefined) return;
    this.resting = resting;
    this.records.desire('stopped');
    this.#publish('task.desire');
    this.at(until, () => {
      this.resting = undefined;
      this.records.desire('running');
      this.#publish('task.desire');
    });
  }

  #poll(): void {
    this.after(POLL_MS, () => this.#poll());
    for (const machine of this.machines) {
      if (this.#isConnected(machine)) machine.heardAt = this.now;
      if (this.rng.next() < 0.3) machine.mount?.primary?.checkAsleep();
      machine.mount?.primary?.checkReports();
    }
    if (this.#hasMajority) this.#schedule();
    const { view } = this.records;
    for (const machine of this.machines) {
      const isBehind = machine.view.index < view.index && this.#isConnected(machine);
      if (isBehind && (!this.hasFaults || this.rng.next() < 0.2)) machine.view = view;
      // A mount that has lost the slot is removed eventually.
      if (machine.view.holder !== machine.id && this.rng.next() < (this.hasFaults ? 0.01 : 0.2)) machine.unmount();
      machine.reconcile();
      if (machine.mount?.isAtRest && this.rng.next() < 0.2)
        this.propose(machine, 'replication.edit', { term: Math.max(1, machine.mount.term) });
    }
  }

  #schedule(): void {
    const { records, rng, moveTo } = this;
    this.lost = this.machines.filter(({ heardAt }) => this.now - heardAt > LOST_AFTER_MS).map(idOf);
    const { holder, volume } = records.view;
    if (this.resting !== undefined) return;
    const isMoveReady = moveTo !== undefined && moveTo !== holder && volume.inSync.includes(moveTo);
    if (holder !== undefined) {
      if (this.lost.includes(holder) || !volume.inSync.includes(holder) || isMoveReady) this.closeSlot();
      return;
    }
    const candidates = this.defect === 'stale-promoted' ? [...volume.inSync, ...volume.stale] : volume.inSync;
    const node = isMoveReady ? moveTo : rng.pick(candidates.filter((one) => !this.lost.includes(one)));
    if (isMoveReady) this.counts.moves++;
    this.moveTo = undefined;
    if (node === undefined) return;
    const isStale = !volume.inSync.includes(node);
    if (isStale && this.machine(node).disk.header.read(0).period < volume.checkpoint) return;
    if (isStale) records.forceMember(node);
    // The set may change before the assignment is committed.
    this.after(this.#delay(), () => {
      if (records.view.holder !== undefined || this.resting !== undefined || !this.#hasMajority) return;
      records.assign(node);
      this.#publish('slot.assign');
    });
  }
}
