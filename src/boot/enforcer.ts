import { BOOT_TIME_ERROR_MS } from '#adapters/clock/boot-time.ts';
import type { KillTarget } from '#model/boot-protocol.ts';
import type { Log } from '#ports/log.ts';
import { type RegistryEntry, mayFreeze, type Registry } from './registry.ts';

/** Timers stop during suspend while lease time runs on, so deadlines are checked at least this often. */
const LONGEST_WAIT_MS = 100;
const RETRY_MS = 20;
/** A dead replica is killed again until it is forgotten: a start may have been pending in the engine. */
const SWEEP_AGAIN_MS = 250;
/** A thaw is repeated for this long: the guard may still be acting on the deadline from before the renewal. */
const THAW_AGAIN_MS = 5_000;

export interface EnforcerDependencies {
  readonly registry: Registry;
  /** Time since the machine booted, including suspend; never ahead of the true value. */
  readonly nowMs: () => number;
  /** Kills; true when nothing is left. `isRepeat`: the replica was proven dead before. */
  readonly kill: (target: KillTarget, isRepeat: boolean) => Promise<boolean>;
  /** False when the target cannot be frozen. */
  readonly freeze: (target: KillTarget) => boolean;
  readonly thaw: (target: KillTarget) => void;
  /** Every process of the replica is reaped. */
  readonly onKilled: (replicaId: string, atMs: number) => void;
  readonly log: Log;
}

/**
 * Enforces leases in the supervisor, whatever the agent does. A replica that must never run twice (exclusive) is fenced
 * at its lease deadline minus the stop allowance: frozen until renewal, or killed if it cannot be frozen. Clock error
 * counts against the replica. Once a kill has begun, the replica stays condemned until registered again.
 */
export class Enforcer {
  readonly #deps: EnforcerDependencies;
  /** Replicas being killed, each with its latest attempt. */
  readonly #sweeping = new Map<string, Promise<unknown>>();
  readonly #frozen = new Set<string>();
  /** Recently thawed replicas, and until when the thaw is repeated. */
  readonly #thawing = new Map<string, number>();
  #timer: NodeJS.Timeout | undefined;
  #stopped = false;

  constructor(deps: EnforcerDependencies) {
    this.#deps = deps;
  }

  /** Fences or thaws every replica as needed, and schedules the next check. Call when the registry has changed. */
  look(): void {
    if (this.#stopped) return;
    clearTimeout(this.#timer);
    this.#timer = undefined;
    const { registry } = this.#deps;
    for (const ids of [this.#frozen, this.#thawing])
      for (const replicaId of ids.keys()) if (registry.get(replicaId)?.condemned !== false) ids.delete(replicaId);
    const now = this.#now();
    let waitMs = Number.POSITIVE_INFINITY;
    for (const replica of registry.all()) {
      const fenceAt = registry.fenceAtMs(replica);
      if (fenceAt === undefined || this.#sweeping.has(replica.copyId)) continue;
      if (!this.#isDue(replica, now)) this.#unfence(replica, now);
      else if (!this.#freeze(replica) && fenceAt <= now) void this.#sweep(replica);
      waitMs = Math.min(waitMs, LONGEST_WAIT_MS, fenceAt > now ? fenceAt - now : LONGEST_WAIT_MS);
    }
    if (waitMs < Number.POSITIVE_INFINITY) this.#timer = setTimeout(() => this.look(), Math.max(1, waitMs));
  }

  /** Whether the replica must not run now. */
  isFenced(replica: RegistryEntry): boolean {
    return (replica.exclusive && replica.deadlineMs === null) || this.#isDue(replica, this.#now());
  }

  /** The only place that thaws a live replica: not while it is fenced, and not while a backup has it paused. */
  thawIfAllowed(replicaId: string): void {
    const replica = this.#deps.registry.get(replicaId);
    if (replica === undefined || replica.pausedBy || this.isFenced(replica)) return;
    for (const target of replica.targets) this.#deps.thaw(target);
    // This process may have stalled between the check and the thaw.
    if (this.isFenced(replica)) this.#freeze(replica);
  }

  /** Deferred, so that logging cannot delay the signals to replicas that are due. */
  #log(level: 'info' | 'warn', fields: Record<string, unknown>, message: string): void {
    setImmediate(() => this.#deps.log[level](fields, message));
  }

  #now(): number {
    return this.#deps.nowMs() + BOOT_TIME_ERROR_MS;
  }

  /** A renewal counts only once the guard script has it too, or the guard would freeze what this process thaws. */
  #isDue(replica: RegistryEntry, now: number): boolean {
    const { registry } = this.#deps;
    const fenceAt = registry.fenceAtMs(replica);
    return fenceAt !== undefined && Math.min(fenceAt, registry.publishedFenceAtMs(replica.copyId) ?? fenceAt) <= now;
  }

  /** Repeated at every check, in case another program has thawed the cgroup. */
  #freeze(replica: RegistryEntry): boolean {
    const { copyId: replicaId, deadlineMs } = replica;
    if (!mayFreeze(replica) || !replica.targets.every(this.#deps.freeze)) return false;
    if (!this.#frozen.has(replicaId))
      this.#log('warn', { copyId: replicaId, deadlineMs }, 'lease expired: replica frozen');
    this.#frozen.add(replicaId);
    return true;
  }

  #unfence({ copyId: replicaId, deadlineMs }: RegistryEntry, now: number): void {
    if (deadlineMs !== null && this.#frozen.delete(replicaId)) {
      this.#log('info', { copyId: replicaId, deadlineMs }, 'lease renewed: replica thawed');
      this.#thawing.set(replicaId, now + THAW_AGAIN_MS);
    }
    const until = this.#thawing.get(replicaId);
    if (until === undefined) return;
    if (until <= now) this.#thawing.delete(replicaId);
    this.thawIfAllowed(replicaId);
  }

  async #sweep(due: RegistryEntry): Promise<void> {
    const { registry, kill, nowMs } = this.#deps;
    const { copyId: replicaId } = due;
    this.#sweeping.set(replicaId, Promise.resolve());
    registry.update(replicaId, { condemned: true });
    this.#log('info', { copyId: replicaId, deadlineMs: due.deadlineMs, exclusive: due.exclusive }, 'killing a replica');
    let hasWarned = false;
    try {
      for (;;) {
        const replica = registry.get(replicaId);
        // The replica was removed, or registered again under the same id.
        if (this.#stopped || replica === undefined || !replica.condemned) return;
        const kills = Promise.allSettled(replica.targets.map((target) => kill(target, replica.killedAtMs !== null)));
        this.#sweeping.set(replicaId, kills);
        const failure = (await kills).find((result) => result.status === 'rejected' || !result.value);
        if (failure !== undefined && !hasWarned) {
          hasWarned = true;
          const error = failure.status === 'rejected' ? String(failure.reason) : 'a process may still be alive';
          this.#log('warn', { copyId: replicaId, error }, 'a replica could not be killed; retrying');
        }
        const current = registry.get(replicaId);
        if (current?.condemned === true && failure === undefined && current.killedAtMs === null) {
          const atMs = nowMs() + BOOT_TIME_ERROR_MS;
          registry.update(replicaId, { killedAtMs: atMs });
          this.#log('info', { copyId: replicaId, atMs }, 'a replica is dead');
          this.#deps.onKilled(replicaId, atMs);
        }
        // All dead replicas are due at the same moment, and so share one search for their cgroups.
        const pauseMs = failure === undefined ? SWEEP_AGAIN_MS - (performance.now() % SWEEP_AGAIN_MS) : 0;
        await new Promise((resolve) => setTimeout(resolve, Math.max(pauseMs, RETRY_MS)).unref());
      }
    } finally {
      this.#sweeping.delete(replicaId);
      // If the id was registered again meanwhile, its new deadline must be enforced.
      this.look();
    }
  }

  /** Resolves when the current attempt to kill this replica, if any, has ended. */
  async killing(replicaId: string): Promise<void> {
    await this.#sweeping.get(replicaId);
  }

  stop(): void {
    this.#stopped = true;
    clearTimeout(this.#timer);
  }
}
