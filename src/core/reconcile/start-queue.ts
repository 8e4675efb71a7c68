import type { Precedence } from '../starts/precedence.ts';
import { compareRanks, PLACES_PER_STACK, rankWithoutStack } from '../starts/start-order.ts';
import { healthCheckOf, type Replica } from './replica.ts';
import type { EventOf, ReconcileEffect, ReplicaId } from './types.ts';

// Paces starts by the machine's cores and load, as Pacemaker paces its actions. A starting replica occupies one of a few places
// until it is healthy or has stopped computing, and the others wait in order. README.md ("Paced starts") has the rules.

const MOST_PLACES = 64;
/** A replica that uses less than this share of a core, or of the machine if that is smaller, has stopped computing. */
const IDLE_SHARE = 0.05;
/** A replica is judged only once it has run this long. */
const SHORTEST_SAMPLE_MS = 150;
/** The longest that a replica keeps its place: until it runs, then without a health check, or with one. */
const LONGEST_MS = { starting: 20_000, unchecked: 10_000, checked: 60_000 } as const;
/**
 * After the queue has emptied, the last starts and then the delayed copies and backups keep the machine busy. That counts as
 * overload for at most `longestMs`, and is measured until the machine has had CPU to spare for `calmMs`.
 */
const AFTER_QUEUE = { longestMs: 120_000, calmMs: 3000 } as const;

/** A replica from its start until it is ready. */
interface WarmUp {
  /** When its start began, or went on after waiting for something. */
  since: number;
  /** Its CPU time at the latest measurement. */
  sample?: { readonly at: number; readonly cpuMs: number };
  isIdle: boolean;
  wasBlocked?: boolean;
  readonly precedence: Precedence | undefined;
}

/** The part of reconciliation's state that the queue uses. */
interface Context {
  readonly now: number;
  readonly replicas: ReadonlyMap<ReplicaId, Replica>;
  readonly changed: Set<Replica>;
  readonly effects: ReconcileEffect[];
  leaseValid(replica: Replica): boolean;
}

export class StartQueue {
  readonly #ctx: Context;
  readonly #warming = new Map<Replica, WarmUp>();
  /** Undefined until the driver has reported it, and no start is paced until then. */
  #cores: number | undefined;
  /** Undefined before the first measurement of a series of starts. */
  #places: number | undefined;
  #isMeasuring = false;
  #isBusy = false;
  /** How many places were in use at the latest measurement. */
  #holders = 0;
  #queued: ReadonlySet<Replica> = new Set();
  /** When replicas last waited for their turn on a busy machine. */
  #queuedAt = Number.NEGATIVE_INFINITY;
  /** When the machine was last busy with such replicas, or with the work that follows them. */
  crowdedAt = Number.NEGATIVE_INFINITY;

  constructor(ctx: Context) {
    this.#ctx = ctx;
  }

  waiting(): Replica[] {
    return [...this.#queued];
  }

  isQueued(replica: Replica): boolean {
    return this.#queued.has(replica);
  }

  /** Whether the driver measures the load. */
  get isPaced(): boolean {
    return this.#cores !== undefined;
  }

  /** Whether starts are keeping the machine busy. */
  get isCrowded(): boolean {
    return this.#isBusy && this.#queued.size > 0;
  }

  /** Whether the replica is still computing on a busy machine, where an early health check would only delay it. */
  isWarmingUp(replica: Replica): boolean {
    return this.#isBusy && this.#warming.get(replica)?.isIdle === false;
  }

  /** Offers `start` the replicas whose turn it is, in order. It returns false for one that it could not start. */
  admit(ready: Replica[], start: (replica: Replica) => boolean): void {
    for (const [replica, warmUp] of this.#warming) {
      if (warmUp.wasBlocked) warmUp.since = this.#ctx.now;
      warmUp.wasBlocked = this.#isBlocked(replica);
    }
    const queued = new Set<Replica>();
    const holders = ready.length === 0 ? [] : [...this.#warming.keys()].filter((one) => this.#holdsPlace(one));
    for (const replica of ready.sort(inStartOrder)) {
      const isPaced = this.isPaced && replica.spec?.job === undefined && !replica.spec?.oneOff;
      if (isPaced && this.#mustWait(replica, holders, queued)) queued.add(replica);
      else if (start(replica) && isPaced) {
        this.#warming.set(replica, { since: this.#ctx.now, isIdle: false, precedence: replica.precedence });
        holders.push(replica);
      }
    }
    for (const replica of [...queued, ...this.#queued])
      if (queued.has(replica) !== this.#queued.has(replica)) this.#ctx.changed.add(replica);
    this.#queued = queued;
    if (this.#isMeasuring || (this.#isOver() && this.#ctx.now >= this.crowdedAt + AFTER_QUEUE.calmMs)) return;
    this.#isMeasuring = true;
    this.#ctx.effects.push({ type: 'measure-load', replicaIds: [...this.#warming.keys()].map(({ id }) => id) });
  }

  /** Returns the replicas that have just stopped computing and await their first passed check. */
  onLoad({ cores, isBusy, cpuMs }: EventOf<'load'>): Replica[] {
    const { now } = this.#ctx;
    this.#cores = cores;
    this.#isMeasuring = false;
    const quiet: Replica[] = [];
    for (const [replica, warmUp] of this.#warming) {
      const wasIdle = warmUp.isIdle;
      if (this.#follow(replica, warmUp, cpuMs.get(replica.id))) this.#warming.delete(replica);
      else if (warmUp.isIdle && !wasIdle && this.#isBusy) quiet.push(replica);
    }
    const holders = [...this.#warming.keys()].filter((one) => this.#holdsPlace(one)).length;
    const isOver = this.#isOver();
    this.#isBusy = isBusy && !isOver;
    if (this.isCrowded) this.#queuedAt = now;
    if (isBusy && now < this.#queuedAt + AFTER_QUEUE.longestMs) this.crowdedAt = now;
    // If no start was at work in two measurements, the load has another cause, and these starts are cheap.
    if (isOver) this.#places = undefined;
    else if (isBusy && holders + this.#holders > 0) this.#places = Math.ceil(cores);
    else this.#places = Math.min(MOST_PLACES, 2 * Math.max(Math.ceil(cores), holders || (this.#places ?? 0)));
    this.#holders = holders;
    return quiet;
  }

  /** A start may wait for its dependency for days, and nothing is measured meanwhile. */
  #isOver(): boolean {
    return (
      this.#queued.size === 0 &&
      [...this.#warming.keys()].every((one) => one.phase === 'starting' && this.#isBlocked(one))
    );
  }

  /** Takes one measurement of a replica. Returns whether its warm-up is over. */
  #follow(replica: Replica, warmUp: WarmUp, cpuMs: number | undefined): boolean {
    const { now, replicas, effects } = this.#ctx;
    if (replicas.get(replica.id) !== replica || (replica.phase !== 'starting' && replica.phase !== 'running'))
      return true;
    if (replica.startedMono === undefined || replica.phase === 'starting' || replica.frozen) return false;
    const before = warmUp.sample ?? { at: replica.startedMono, cpuMs: 0 };
    if (now - before.at < SHORTEST_SAMPLE_MS) return false;
    warmUp.sample = { at: now, cpuMs: cpuMs ?? before.cpuMs };
    warmUp.isIdle = warmUp.sample.cpuMs - before.cpuMs < IDLE_SHARE * Math.min(1, this.#cores ?? 1) * (now - before.at);
    const isChecked = healthCheckOf(replica) !== undefined;
    const isReady = isChecked ? replica.health === 'healthy' : warmUp.isIdle;
    if (!isReady && now - replica.startedMono < LONGEST_MS[isChecked ? 'checked' : 'unchecked']) return false;
    if (cpuMs !== undefined) effects.push({ type: 'start-cost', taskId: replica.key.taskId, cpuMs: Math.round(cpuMs) });
    return true;
  }

  /** Whether its start waits for something that needs none of this machine's CPU. */
  #isBlocked(replica: Replica): boolean {
    const kind = replica.error === '' ? undefined : replica.cause?.kind;
    return (
      kind === 'dependency' ||
      kind === 'image-transfer' ||
      (replica.exclusive === true && !this.#ctx.leaseValid(replica))
    );
  }

  #holdsPlace(replica: Replica): boolean {
    const warmUp = this.#warming.get(replica);
    if (warmUp === undefined || this.#isBlocked(replica)) return false;
    if (replica.phase === 'starting') return this.#ctx.now - warmUp.since < LONGEST_MS.starting;
    return replica.phase === 'running' && replica.health !== 'healthy' && !warmUp.isIdle;
  }

  #mustWait(replica: Replica, holders: readonly Replica[], ahead: ReadonlySet<Replica>): boolean {
    if (replica.precedence === 'immediate' || this.#isAwaited(replica)) return false;
    if (replica.precedence === undefined) return ahead.size > 0 || holders.length >= this.#placesFor(replica, holders);
    const rivals = holders.filter((one) => this.#warming.get(one)?.precedence === 'evacuated');
    return [...ahead].some((one) => one.precedence) || rivals.length >= this.#placesFor(replica, rivals);
  }

  /** Whether a start that took no turn waits for this replica, as for a dependency that an edit has added. */
  #isAwaited({ spec }: Replica): boolean {
    for (const { precedence, cause } of this.#warming.keys())
      if (precedence === 'immediate' && cause?.kind === 'dependency' && cause.task === spec?.name) return true;
    return false;
  }

  #placesFor(replica: Replica, holders: readonly Replica[]): number {
    const { spec } = replica;
    const cores = Math.ceil(this.#cores ?? 1);
    // Spare CPU may only mean that the starts have not begun to compute, so a higher priority does not have to share its core.
    if (holders.some((one) => rankOf(one).priority > rankOf(replica).priority)) return cores;
    // A stack may bring several services, so fewer stacks than single tasks begin at once.
    const places = this.#places ?? (spec?.stack === undefined ? 2 : 1) * cores;
    const hasBegun = spec?.stack !== undefined && holders.some((one) => one.spec?.stack === spec.stack);
    return hasBegun ? Math.max(places, PLACES_PER_STACK) : places;
  }
}

const rankOf = ({ desired }: Replica) => desired?.startRank ?? rankWithoutStack(desired?.spec.priority ?? 0);

/** A replica that has served on this machine, and was restarted, goes before those that are new here. */
const inStartOrder = (a: Replica, b: Replica): number =>
  Number(b.hasServed) - Number(a.hasServed) || compareRanks(rankOf(a), rankOf(b)) || a.order - b.order;
