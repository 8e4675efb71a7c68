import type { Peer } from '#core/peer/peer.ts';
import type { PeerConfig, PeerEvent } from '#core/peer/types.ts';
import { dumpState } from '#core/state/snapshot.ts';
import { NO_DEADLINE } from '#model/boot-protocol.ts';
import { logIndex, type MonoMs, monoMs, type NodeId } from '#model/ids.ts';
import type { Rng } from '#model/random.ts';
import { SimAgent } from './agent.ts';
import { SimBoot } from './boot.ts';
import { Disk, type Snapshot } from './disk.ts';
import { SimEngine } from './engine.ts';
import { frozen } from './frozen.ts';
import type { LogRules } from './log-rules.ts';
import type { Entries } from './network.ts';
import type { World } from './world.ts';
import type { MachineFault } from '#model/machine-faults.ts';

// One simulated machine: power and clock, and what lives by them: disk, boot, agent, and the runtime with its replicas.

export class Machine {
  readonly id: NodeId;
  readonly index: number;
  readonly witness: boolean;
  readonly world: World;
  readonly rng: Rng;
  readonly config: PeerConfig;
  disk: Disk;
  readonly boot: SimBoot = new SimBoot(this);
  readonly agent: SimAgent;
  readonly engine: SimEngine = new SimEngine(this);
  powered = false;
  /** Number of times it was powered on. */
  supervisors = 0;
  /** Its own clock: counts from power-on, at a rate of its own. */
  protected readonly rate: number = 1;
  protected clockFrom = 0;

  // Faults that only the campaigns in test/simulate inject. Cables and invariants allow for them.

  /** Nothing runs, not even the supervisor or the replicas. Its clock continues, and incoming messages wait. */
  frozen = false;
  thawedAt: number | undefined;
  /** World time until which the agent process stands still (GC, overload); boot goes on. */
  stalledUntil = 0;
  /** Wall clock of this machine relative to the world's, ms. */
  wallOffset = 0;
  /** What its checks report. It breaks nothing here. */
  fault: MachineFault | undefined;

  constructor(world: World, id: NodeId, witness: boolean) {
    this.world = world;
    this.index = world.machines.length;
    this.id = id;
    this.witness = witness;
    this.rng = world.rngFor(`machine/${this.index}`);
    this.config = world.config;
    this.disk = new Disk(this.index === 0 ? [id] : []);
    this.agent = new SimAgent(this);
  }

  /** The log it keeps, and the epoch that this is of: '' in a cluster that was never recovered by force. */
  get log(): LogRules {
    return this.world.invariants.log(this.epoch);
  }
  get epoch(): string {
    return '';
  }

  // ---- clock -------------------------------------------------------------------------------------------------------------

  now(): MonoMs {
    return monoMs((this.world.now - this.clockFrom) * this.rate);
  }
  /** The first instant of the world at which this machine's clock shows `at`. */
  worldTimeOf(at: number): number {
    if (at > NO_DEADLINE / 2) return at;
    let t = this.clockFrom + at / this.rate;
    while ((t - this.clockFrom) * this.rate < at) t += 1e-6;
    return t;
  }
  /** Runs at world time `at`. */
  at(at: number, run: () => void): void {
    this.world.at(at, run);
  }
  after(ms: number, run: () => void): void {
    this.at(this.world.now + ms, run);
  }
  /** How much longer its agent stands still. */
  get stallMs(): number {
    return Math.max(0, this.stalledUntil - this.world.now);
  }

  // ---- power -------------------------------------------------------------------------------------------------------------

  powerOn(): void {
    if (this.powered) return;
    this.powered = true;
    this.world.disturbed();
    this.engine.up = true;
    this.supervisors += 1;
    this.clockFrom = this.world.now - this.rng.int(1, 60_000);
    this.agent.start();
  }

  powerOff(): void {
    if (!this.powered) return;
    this.powered = false;
    this.world.disturbed();
    this.disk.cut(this.rng, this.agent.stop());
    this.supervisors += 1;
    for (const replica of [...this.replicas.values()]) this.engine.replicaGone(replica);
    this.boot.powerOff();
    this.world.network.closeAll(this, true);
  }

  /** The agent alone dies; boot restarts it. The replicas go on. */
  killAgent(restartAfterMs: number): void {
    if (!this.up) return;
    this.agent.stop();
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
  /** To the agent, if there is one. */
  post(event: PeerEvent): void {
    if (this.peer !== undefined) this.agent.take(event);
  }

  get replicas(): SimEngine['replicas'] {
    return this.engine.replicas;
  }

  // ---- serving neighbours ------------------------------------------------------------------------------------------------

  entries(from: number, to: number): Entries | undefined {
    const peer = this.peer;
    if (!peer) return undefined;
    const { commit } = peer.consensus();
    const prevTerm = peer.termAt(logIndex(from - 1));
    if (prevTerm === undefined) return undefined;
    const entries = peer.logEntries(logIndex(from), logIndex(Math.min(to, from + 256, commit + 1)));
    return { prevIndex: logIndex(from - 1), prevTerm, entries, commit, ...peer.epochField() };
  }

  snapshot(): Snapshot | undefined {
    const peer = this.peer;
    const index = peer?.state().applied;
    const term = index === undefined ? undefined : peer?.termAt(index);
    if (!peer || index === undefined || term === undefined) return undefined;
    const pairs = frozen([...dumpState(peer.state())]);
    return { index, term, membership: peer.membershipAt(index), pairs, ...peer.epochField() };
  }
}
