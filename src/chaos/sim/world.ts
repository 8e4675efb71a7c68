import type { LogEntry } from '#core/consensus/types.ts';
import type { ClientResult, HostFacts, PeerConfig, PeerNotice } from '#core/peer/types.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import type { Command } from '#model/commands.ts';
import { type NodeId, nodeId, type TaskId, taskId, wallMs } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { createRng, type Rng } from '#model/random.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { RECORDS_VERSION } from '#model/wire.ts';
import { SimBackups } from './backups.ts';
import { EventHeap } from './event-heap.ts';
import { InvariantViolation } from './invariant-violation.ts';
import { Invariants } from './invariants.ts';
import { Machine } from './machine.ts';
import { Network, type NetworkOptions } from './network.ts';
import { Watch } from './watch.ts';

// A whole cluster of real peer cores on virtual time: one seed decides everything, so any run can be had again.

export interface WorldOptions {
  readonly seed: string;
  readonly machines: number;
  readonly config: PeerConfig;
  readonly network: NetworkOptions;
  /** The last machine votes and runs nothing. */
  readonly witness: boolean;
}

/** What a bystander notes, for timelines and recovery times. */
export interface WorldObserver<M extends Machine = Machine> {
  onReplicaRuns?(machine: M, replica: DesiredReplica, at: number): void;
  onFence?(machine: M, replica: DesiredReplica, frozen: boolean, at: number): void;
  onReplicaGone?(machine: M, replica: DesiredReplica, at: number): void;
  onNotice?(machine: M, notice: PeerNotice, at: number): void;
}

/** A peer may wait for this many answers of its own log at once: what one batch of the master and a few clients make. */
const MAX_ORIGINS = LIMITS.proposalsInFlight * 2;
const SUBMISSION_LIFE_MS = 86_400_000;

/** It has no machines until `populate`, so that a subclass can replace its parts first. */
export class World {
  readonly seed: string;
  readonly config: PeerConfig;
  readonly invariants: Invariants = new Invariants(this);
  readonly watch = new Watch(this);
  readonly backups: SimBackups;
  readonly network: Network;
  readonly machines: Machine[] = [];
  readonly observers = new Set<WorldObserver>();
  now = 0;
  /** Events run so far. */
  protected events = 0;
  /** Off while faults stop and the cluster is to settle. */
  faultsOn = true;
  disturbedAt = 0;
  readonly #options: WorldOptions;
  readonly #heap = new EventHeap();
  readonly #byId = new Map<NodeId, Machine>();
  readonly #replies = new Map<number, (result: ClientResult) => void>();
  readonly #appliedUpTo = new Map<NodeId, number>();
  readonly #heads = new Map<NodeId, HostFacts>();
  #requestIds = 1;

  constructor(options: WorldOptions) {
    this.#options = options;
    this.seed = options.seed;
    this.config = options.config;
    this.backups = new SimBackups(this);
    this.network = new Network(this, options.network, options.machines > options.config.membership.fullMeshPeers);
  }

  populate(): this {
    const { machines, witness } = this.#options;
    for (let i = 0; i < machines; i++) this.addMachine(witness && i === machines - 1);
    return this;
  }

  // ---- time --------------------------------------------------------------------------------------------------------------

  rngFor(name: string): Rng {
    return createRng(`${this.seed}/${name}`);
  }
  wallNow(): number {
    return 1_700_000_000_000 + Math.floor(this.now);
  }
  at(at: number, run: () => void): void {
    this.#heap.add(Math.max(at, this.now), run);
  }
  after(ms: number, run: () => void): void {
    this.#heap.add(this.now + ms, run);
  }
  /** Runs until virtual time `until`, or until `done` holds (looked at after every event). Returns whether it did. */
  run(until: number, done?: () => boolean): boolean {
    for (;;) {
      if (done?.()) return true;
      const next = this.#heap.first();
      if (next === undefined || next.at > until) {
        this.now = until;
        return done?.() ?? true;
      }
      this.#heap.removeFirst();
      this.now = next.at;
      this.events += 1;
      next.run();
    }
  }

  // ---- machines ----------------------------------------------------------------------------------------------------------

  /** Machine 0 founds the cluster; the rest know it and are admitted through any that is up. */
  addMachine(witness = false): Machine {
    const machine = this.createMachine(nodeId(`12D3Sim${String(this.machines.length).padStart(3, '0')}`), witness);
    this.machines.push(machine);
    this.#byId.set(machine.id, machine);
    return machine;
  }
  protected createMachine(id: NodeId, witness: boolean): Machine {
    return new Machine(this, id, witness);
  }
  find(id: NodeId): Machine | undefined {
    return this.#byId.get(id);
  }
  machine(id: NodeId): Machine {
    const m = this.#byId.get(id);
    if (!m) throw new Error(`no machine ${id}`);
    return m;
  }
  leader(): Machine | undefined {
    let best: Machine | undefined;
    for (const m of this.machines) {
      const view = m.peer?.consensus();
      if (view?.role === 'leader' && view.term > (best?.peer?.consensus().term ?? 0)) best = m;
    }
    return best;
  }
  hostFacts(machine: Machine): HostFacts {
    let head = this.#heads.get(machine.id);
    if (!head) {
      head = {
        name: `node${machine.index + 1}`,
        addresses: [`/sim/${machine.index}`],
        bootProbe: [`sim:${machine.index}`],
        agentVersion: 'sim',
        wireVersion: RECORDS_VERSION,
        os: 'linux',
        arch: 'x64',
        runtimes: machine.witness ? [] : ['process'],
        problems: [],
        canFence: true,
        labels: {},
        priority: 0,
        witness: machine.witness,
        images: [],
        resources: {
          cpus: 64,
          memoryBytes: 64 * 2 ** 30,
          diskBytes: 2 ** 40,
          gpus: [],
          devices: [],
          canReplicate: true,
        },
        load: {
          cpuUsage: 0.1,
          cpuFrequencyMHz: null,
          memoryUsedBytes: 0,
          diskUsedBytes: 0,
          temperatureC: null,
          battery: null,
          fansRpm: [],
          gpus: [],
        },
      };
      this.#heads.set(machine.id, head);
    }
    return machine.fault === undefined ? head : { ...head, faults: [machine.fault] };
  }
  /** Something was broken or mended: what the cluster is like from here on takes a while to show. */
  disturbed(): void {
    this.disturbedAt = this.now;
  }

  // ---- clients and bystanders --------------------------------------------------------------------------------------------

  submit(machine: Machine, spec: TaskSpec, id: TaskId = taskId(`t-${spec.name}`)): void {
    const requestId = this.request((result) => {
      if (result.ok && result.result.ok) this.invariants.acknowledged(machine.log, id, spec.name);
    });
    machine.post({
      type: 'client-submit',
      requestId,
      submission: { id, spec, nonce: id, expiresAt: wallMs(this.wallNow() + SUBMISSION_LIFE_MS), from: machine.id },
    });
  }
  propose(machine: Machine, command: Record<string, unknown>, then: (result: ClientResult) => void = () => {}): void {
    machine.post({
      type: 'client-propose',
      requestId: this.request(then),
      command: { by: machine.id, at: wallMs(this.wallNow()), ...command } as unknown as Command,
    });
  }
  /** The id of a new request, whose answer goes to `then`. */
  protected request(then: (result: ClientResult) => void): number {
    this.#replies.set(this.#requestIds, then);
    return this.#requestIds++;
  }
  replied(requestId: number, result: ClientResult): void {
    this.#replies.get(requestId)?.(result);
    this.#replies.delete(requestId);
  }
  replicaRuns(machine: Machine, replica: DesiredReplica): void {
    if (machine.witness) throw new InvariantViolation('a witness runs nothing', `${machine.id} runs ${replica.taskId}`);
    this.backups.starts(machine, replica);
    if (replica.generation.provisional !== undefined) this.invariants.provisionalStarted(machine.id, replica);
    for (const o of this.observers) o.onReplicaRuns?.(machine, replica, this.now);
  }
  replicaGone(machine: Machine, replica: DesiredReplica): void {
    this.backups.ends(machine, replica);
    for (const o of this.observers) o.onReplicaGone?.(machine, replica, this.now);
  }
  noticed(machine: Machine, notice: PeerNotice): void {
    if (notice.type === 'role' && notice.role === 'leader') {
      const peer = machine.peer;
      if (peer) machine.log.leader(machine.id, notice.term, (index) => peer.termAt(index));
      this.watch.elected(machine, notice.term);
    }
    if (notice.type === 'role' && notice.role === 'candidate') this.watch.campaigns(machine, notice.term);
    if (notice.type === 'rolled-back') this.rolledBack(machine);
    for (const o of this.observers) o.onNotice?.(machine, notice, this.now);
  }
  /** A false alarm costs a vote, and so could cost the majority. */
  protected rolledBack({ id }: Machine): void {
    throw new InvariantViolation('only a rollback is reported as one', `${id} reports one, and its disk is intact`);
  }

  // ---- checks ------------------------------------------------------------------------------------------------------------

  /** After every event of a machine: what it applied since, its commit, and its queues. */
  checked(machine: Machine): void {
    const peer = machine.peer;
    if (!peer) return;
    const view = peer.consensus();
    this.invariants.commit(machine.id, view.commit);
    const from = this.#appliedUpTo.get(machine.id) ?? 0;
    const to = peer.state().applied;
    if (to === from) return this.invariants.told();
    if (to > from)
      for (const entry of peer.logEntries((from + 1) as never, (to + 1) as never)) this.applied(machine, entry);
    this.invariants.told();
    this.#appliedUpTo.set(machine.id, to);
    this.#bounds(machine, peer.sizes());
  }
  protected applied(machine: Machine, entry: LogEntry): void {
    if (entry.index > machine.log.committedCount) this.watch.committed(machine, entry);
    machine.log.applied(machine.id, entry);
  }
  #bounds(machine: Machine, sizes: ReturnType<NonNullable<Machine['peer']>['sizes']>): void {
    const { logRetained } = this.config.consensus;
    const bound = (what: string, is: number, may: number): void => {
      if (is > may)
        throw new InvariantViolation('bounded queues', `${machine.id} holds ${is} ${what}, may hold ${may}`);
    };
    bound('submissions', sizes.pending, LIMITS.pendingSubmissions);
    bound('proposals without an answer', sizes.proposals, MAX_ORIGINS);
    bound('reads without an answer', sizes.reads, LIMITS.rpcInFlight);
    bound('waiting clients', sizes.clients, LIMITS.rpcInFlight);
    bound('log entries', sizes.log, logRetained * 1.25 + LIMITS.proposalsInFlight);
    bound('decisions in flight', sizes.decisions, LIMITS.proposalsInFlight);
  }
  /** A snapshot, or another epoch, took it to `index`. */
  jumped(machine: Machine, index: number): void {
    this.#appliedUpTo.set(machine.id, index);
  }
}
