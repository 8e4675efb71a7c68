import type { LeaseKey, RenewAckMessage } from '../../core/lease/types.ts';
import type { Peer } from '../../core/peer/peer.ts';
import type { PeerOptions } from '../../core/peer/options.ts';
import type { PeerEvent } from '../../core/peer/types.ts';
import { dumpState } from '../../core/state/snapshot.ts';
import { NO_DEADLINE } from '../../model/boot-protocol.ts';
import { logIndex, type MonoMs, monoMs, type NodeId } from '../../model/ids.ts';
import type { Rng } from '../../model/random.ts';
import { SimAgent } from './agent.ts';
import { type RunningReplica, SimBoot } from './boot.ts';
import { Disk, type Snapshot } from './disk.ts';
import { SimEngine } from './engine.ts';
import { flawedPairs, flawedSnapshot } from './flawed-disk.ts';
import { frozen } from './frozen.ts';
import type { LogRules } from './log-rules.ts';
import { MachineEpochs } from './machine-epochs.ts';
import type { World } from './world.ts';
import type { MachineFault } from '../../model/machine-faults.ts';

// One simulated machine: power and clock, and what lives by them: disk, boot, agent, and the runtime with its replicas.

export class Machine {
  readonly id: NodeId;
  readonly index: number;
  readonly witness: boolean;
  readonly world: World;
  readonly rng: Rng;
  disk: Disk;
  readonly epochs = new MachineEpochs(this);
  readonly boot: SimBoot;
  powered = false;
  /** Nothing runs, not even the supervisor or the replicas. Its clock continues, and incoming messages wait. */
  frozen = false;
  #frozenFrom = 0;
  thawedAt: number | undefined;
  readonly #asleep: (() => void)[] = [];
  /** What happens to it at the worst moment: with a batch on its way to the disk, with a replica about to start. */
  atNextWrite: (() => void) | undefined;
  atNextStart: (() => void) | undefined;
  /** Number of times it was powered on. */
  supervisors = 0;
  readonly agent: SimAgent;
  readonly engine: SimEngine;
  /** Wall clock of this machine relative to the world's, ms. */
  wallOffset = 0;
  /** How many times longer its flushes take than usual. */
  diskSlowdown = 1;
  /** Set while its disk takes no writes: those that wait. */
  #stalledWrites: (() => void)[] | undefined;
  /** What its checks report. It breaks nothing here. */
  fault: MachineFault | undefined;
  /** Its own clock: counts from power-on, at a rate of its own. */
  readonly #rate: number;
  #clockFrom = 0;

  constructor(
    world: World,
    index: number,
    id: NodeId,
    options: {
      readonly voters: readonly NodeId[];
      readonly seeds: PeerOptions['seeds'];
      readonly rate: number;
      readonly witness: boolean;
    },
  ) {
    this.world = world;
    this.index = index;
    this.id = id;
    this.witness = options.witness;
    this.rng = world.rngFor(`machine/${index}`);
    this.disk = new Disk(options.voters, { lies: world.has('fsync-lies'), full: world.has('disk-full') });
    this.boot = new SimBoot(this);
    this.agent = new SimAgent(this, options.seeds);
    this.engine = new SimEngine(this);
    this.#rate = options.rate;
  }

  /** The log it keeps, and the epoch that this is of. */
  get log(): LogRules {
    return this.world.invariants.log(this.epoch);
  }
  get epoch(): string {
    return this.epochs.current;
  }

  // ---- clock -------------------------------------------------------------------------------------------------------------

  now(): MonoMs {
    return monoMs((this.world.now - this.#clockFrom) * this.#rate);
  }
  /** The first instant of the world at which this machine's clock shows `at`. */
  worldTimeOf(at: number): number {
    if (at > NO_DEADLINE / 2) return at;
    let t = this.#clockFrom + at / this.#rate;
    while ((t - this.#clockFrom) * this.#rate < at) t += 1e-6;
    return t;
  }

  // ---- standing still ----------------------------------------------------------------------------------------------------

  /** Runs at world time `at`, or when the machine thaws, if that is later. */
  at(at: number, run: () => void): void {
    this.world.at(at, () => (this.frozen ? void this.#asleep.push(run) : run()));
  }
  after(ms: number, run: () => void): void {
    this.at(this.world.now + ms, run);
  }
  freeze(): void {
    if (!this.powered || this.frozen) return;
    this.frozen = true;
    this.#frozenFrom = this.world.now;
    for (const replica of this.replicas.values()) if (replica.interval) replica.interval.frozen = true;
  }
  thaw(): void {
    if (!this.frozen) return;
    this.frozen = false;
    this.thawedAt = this.world.now;
    this.world.disturbed();
    if (this.world.has('clock-without-suspend')) this.#clockFrom += this.world.now - this.#frozenFrom;
    for (const replica of this.replicas.values())
      if (replica.interval) this.world.invariants.runThaws(replica.interval);
    for (const run of this.#asleep.splice(0)) run();
  }

  // ---- a stalled disk ----------------------------------------------------------------------------------------------------

  stallDisk(): void {
    this.#stalledWrites ??= [];
  }
  resumeDisk(): void {
    for (const done of this.#stalledWrites ?? []) this.after(0, done);
    if (this.#stalledWrites !== undefined) this.world.disturbed();
    this.#stalledWrites = undefined;
  }
  whenDiskWrites(done: () => void): void {
    if (this.#stalledWrites === undefined) done();
    else this.#stalledWrites.push(done);
  }

  // ---- power -------------------------------------------------------------------------------------------------------------

  powerOn(): void {
    if (this.powered) return;
    this.powered = true;
    this.world.disturbed();
    this.engine.up = true;
    this.supervisors += 1;
    this.#clockFrom = this.world.now - this.rng.int(1, 60_000);
    this.agent.start();
  }

  powerOff(): void {
    if (!this.powered) return;
    this.powered = false;
    this.frozen = false;
    this.#asleep.length = 0;
    this.world.disturbed();
    const last = this.agent.stop();
    this.disk.cut(this.rng, last, { half: this.world.has('half-a-batch'), tears: this.world.has('torn-entry') });
    this.supervisors += 1;
    for (const replica of [...this.replicas.values()]) this.replicaGone(replica);
    if (!this.world.has('leases-outlive-power')) this.boot.powerOff();
    this.world.network.closeAll(this, true);
  }

  /** The agent alone dies; boot restarts it. The replicas go on. */
  killAgent(restartAfterMs: number): void {
    if (!this.up || this.frozen) return;
    this.world.tally.agentCrashes += 1;
    this.restartAgent(restartAfterMs);
  }
  restartAgent(restartAfterMs: number): void {
    this.agent.stop();
    if (this.world.has('boot-forgets')) this.boot.powerOff();
    this.world.disturbed();
    this.world.network.closeAll(this, false);
    const { life } = this;
    this.after(restartAfterMs, () => {
      if (this.powered && this.life === life && !this.up) this.agent.start();
    });
  }

  // ---- its agent and its engine ------------------------------------------------------------------------------------------

  get peer(): Peer | undefined {
    return this.agent.peer;
  }
  get up(): boolean {
    return this.peer !== undefined;
  }
  get life(): number {
    return this.agent.life;
  }
  /** To the agent, if there is one; while the machine stands still, the event waits. */
  post(event: PeerEvent): void {
    if (this.peer === undefined) return;
    if (!this.frozen) return this.agent.take(event);
    const { life } = this;
    this.#asleep.push(() => {
      if (life === this.life) this.post(event);
    });
  }

  get replicas(): SimEngine['replicas'] {
    return this.engine.replicas;
  }
  engineKill(): void {
    this.engine.kill();
  }
  engineStart(): void {
    this.engine.start();
  }
  replicaGone(replica: RunningReplica): void {
    this.engine.replicaGone(replica);
  }

  // ---- serving neighbours ------------------------------------------------------------------------------------------------

  entries(from: number, to: number): Extract<PeerEvent, { type: 'range-reply' }>['entries'] | undefined {
    const peer = this.peer;
    if (!peer) return undefined;
    const view = peer.consensus();
    const all = this.world.has('uncommitted-neighbours');
    const commit = all ? view.lastIndex : view.commit;
    const prevTerm = peer.termAt(logIndex(from - 1));
    if (prevTerm === undefined) return undefined;
    const entries = peer.logEntries(logIndex(from), logIndex(Math.min(all ? commit + 1 : to, from + 256, commit + 1)));
    return { prevIndex: logIndex(from - 1), prevTerm, entries, commit, ...peer.stamp() };
  }

  /** The voters as this machine last knew them, by its disk. */
  lastVoters(): { readonly voters: readonly NodeId[] } | undefined {
    const entry = this.disk.entries.findLast((one) => one.payload.kind === 'membership');
    return entry?.payload.kind === 'membership' ? entry.payload.membership : undefined;
  }

  /** The planted defect: every lease that was asked for. */
  remembered(ack: RenewAckMessage): readonly LeaseKey[] {
    return [...ack.acked, ...ack.refused];
  }

  snapshot(): Snapshot | undefined {
    const peer = this.peer;
    const index = peer?.state().applied;
    const term = index === undefined ? undefined : peer?.termAt(index);
    if (!peer || index === undefined || term === undefined) return undefined;
    const pairs = frozen([...dumpState(peer.state())]);
    const membership = peer.membershipAt(index);
    const dumped = { index, term, membership, pairs: flawedPairs(this.world, this, pairs), ...peer.stamp() };
    return flawedSnapshot(this.world, dumped);
  }
}
