import { monoMs, type WallMs } from '#model/ids.ts';
import type { IncidentKind } from '#model/incidents.ts';
import { createRng, type Rng } from '#model/random.ts';
import type { LeaseKey } from '../lease/types.ts';
import { createWakeQueue, type WakeQueue } from '../lease/wake-queue.ts';
import type { Precedence } from '../starts/precedence.ts';
import type { ReconcileConfig } from './config.ts';
import { type Replica, compareReplicas, createReplica, mayRun } from './replica.ts';
import { StartQueue } from './start-queue.ts';
import type { DesiredReplica, ObservedReplica, ReplicaId, ReconcileEffect } from './types.ts';

/** How many released lease keys are remembered, so that no replica is restarted under a released generation. */
const RELEASED_KEPT = 1024;

export type RuntimeKind = 'docker' | 'process';

/**
 * The mutable state of one machine's reconciliation: its replicas, leases and timers, and the current step's effects.
 * Timer names are a letter and a replica id: `p` the phase's timeout, `h` health check, `e` end report, `k` removal
 * after the end; or a letter and a lease key: `l` expiry, `r` repeat of `released`. `f` announces jobs' facts.
 */
export class ReconcileState {
  readonly replicas = new Map<ReplicaId, Replica>();
  readonly bySlot = new Map<string, Set<Replica>>();
  /** A runtime is absent until it is first listed or reported down. Replicas start only on one that is `up`. */
  readonly runtimes = new Map<RuntimeKind, { state: 'up' | 'down'; reason: string }>();
  /** Runtimes listed since the agent started. Only for these is an unseen replica known not to exist. */
  readonly listed = new Set<RuntimeKind>();
  readonly leases = new Map<string, { readonly fenceAt: number; readonly slotText: string }>();
  /** Exclusive keys that had no lease when the agent started, until a listing shows whether their replicas exist. */
  readonly inherited = new Set<string>();
  /** Keys whose deadline the supervisor enforces by freezing. Other replicas without a lease are killed. */
  readonly supervised = new Set<string>();
  readonly released = new Map<string, LeaseKey>();
  readonly timers: WakeQueue = createWakeQueue();
  readonly dirty = new Set<Replica>();
  readonly waiting = new Set<Replica>();
  /** Ended replicas whose end is committed, oldest first. */
  readonly kept = new Set<Replica>();
  /** Replicas that mount the volumes of a group's owner or a folder task, and the stops of those that wait for them. */
  readonly members = new Set<Replica>();
  /** Replicas that join the namespaces of another. */
  readonly joiners = new Set<Replica>();
  readonly heldStops: ReconcileEffect[] = [];
  /** Desired replicas for which others were evicted. */
  evicting: readonly Replica[] = [];
  readonly queue: StartQueue = new StartQueue(this);
  readonly rng: Rng;
  readonly config: ReconcileConfig;
  now = monoMs(0);
  wall = 0 as WallMs;
  /** This peer's records are known to be up to date, so a replica that they do not list may be stopped. */
  current = false;
  graces: ReadonlyMap<ReplicaId, number> | undefined;
  /** The records have been current at least once since this agent started. */
  wasCurrent = false;
  startsOut = 0;
  /** Replicas whose fact may have changed in this step. */
  readonly changed = new Set<Replica>();
  effects: ReconcileEffect[] = [];
  #order = 0;

  constructor(config: ReconcileConfig, seed: string) {
    this.config = config;
    this.rng = createRng(seed);
  }

  add(of: DesiredReplica | ObservedReplica, runtime: RuntimeKind): Replica {
    const replica = createReplica(of, runtime, this.#order++);
    this.replicas.set(replica.id, replica);
    const siblings = this.bySlot.get(replica.slotText) ?? new Set<Replica>();
    siblings.add(replica);
    this.bySlot.set(replica.slotText, siblings);
    this.touch(replica);
    return replica;
  }

  remove(replica: Replica): void {
    this.replicas.delete(replica.id);
    this.dirty.delete(replica);
    this.waiting.delete(replica);
    this.kept.delete(replica);
    this.members.delete(replica);
    this.joiners.delete(replica);
    const siblings = this.bySlot.get(replica.slotText);
    siblings?.delete(replica);
    if (siblings?.size === 0) this.bySlot.delete(replica.slotText);
    for (const prefix of ['p', 'h', 'e', 'k']) this.timers.delete(prefix + replica.id);
    this.changed.add(replica);
    // A newer replica of the slot may have waited for this one.
    for (const other of siblings ?? []) this.touch(other);
  }

  /** Marks the replica for a decision in this step, and its reported state as possibly changed. */
  touch(replica: Replica): void {
    this.dirty.add(replica);
    this.changed.add(replica);
  }

  touchSlot(replica: Replica): void {
    for (const other of this.bySlot.get(replica.slotText) ?? []) this.touch(other);
  }

  report(replica: Replica, kind: IncidentKind, reason: string): void {
    this.effects.push({ type: 'incident', incident: { ...replica.key, kind, reason } });
  }

  runtimeUp(kind: RuntimeKind): boolean {
    return this.runtimes.get(kind)?.state === 'up';
  }

  leaseValid(replica: Replica): boolean {
    const lease = this.leases.get(replica.keyText);
    return lease !== undefined && this.now < lease.fenceAt;
  }

  /** Whether a newer replica of the slot is desired here. That is conclusive even if the records are not current. */
  superseded(replica: Replica): boolean {
    if (replica.desired !== undefined) return false;
    for (const other of this.bySlot.get(replica.slotText) ?? []) {
      if (
        other.desired !== undefined &&
        compareReplicas(other.desired, { generation: replica.key.generation, specVersion: replica.specVersion }) > 0
      )
        return true;
    }
    return false;
  }

  /** The precedence of a replica that has just become desired. */
  precedenceOf(replica: Replica, desired: DesiredReplica): Precedence | undefined {
    // At a boot, the stops that the records show are long past.
    if (!this.wasCurrent || replica.phase === 'running') return undefined;
    const versions = [...(this.bySlot.get(replica.slotText) ?? [])].filter((one) => one.keyText === replica.keyText);
    const hadTurn = versions.some(({ phase, precedence }) => phase !== 'waiting' || precedence === 'immediate');
    return hadTurn ? 'immediate' : desired.precedence;
  }

  slotBusy(replica: Replica): boolean {
    for (const other of this.bySlot.get(replica.slotText) ?? []) if (other !== replica && mayRun(other)) return true;
    return false;
  }

  /** Reports that no replica runs or will run here under its key. Used for exclusive replicas and for unknown keys. */
  release({ key, keyText }: Replica): void {
    if (this.released.has(keyText)) return;
    this.released.set(keyText, key);
    for (const old of this.released.keys()) {
      if (this.released.size <= RELEASED_KEPT) break;
      this.released.delete(old);
      this.timers.delete(`r${old}`);
    }
    this.leases.delete(keyText);
    this.supervised.delete(keyText);
    this.timers.delete(`l${keyText}`);
    this.effects.push({ type: 'released', key });
    this.timers.set(`r${keyText}`, this.now + this.config.releaseRepeatMs);
  }
}
