import type { ReplicaId } from '#core/reconcile/types.ts';
import { setNewest } from '#model/set-newest.ts';
import { INTERRUPTIONS_WINDOW_MS, type Pauses } from '#model/slowness.ts';
import type { Runtime } from '#ports/runtime.ts';

/** How many replicas' pauses are remembered for `why`, and how many of each. */
const REMEMBERED = { replicas: 256, pauses: 64 };

interface Pause {
  readonly since: number;
  readonly holders: Set<object>;
  /** The last call to the runtime. */
  readonly call: Promise<void>;
}

/** Pauses replicas for backups and keeps track of it, so that a health check can tell a pause from a failure. */
class PauseWatch {
  readonly #runtime: Runtime;
  /** Its own backup and that of a folder which it mounts may overlap. It is resumed when the last of them ends. */
  readonly #paused = new Map<ReplicaId, Pause>();
  readonly #ended = new Map<ReplicaId, readonly { readonly since: number; readonly until: number }[]>();
  readonly #blocked = new Set<{ readonly replicaId: ReplicaId }>();
  readonly #watchers = new Set<{ readonly replicaId: ReplicaId; interrupted: boolean }>();

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  /** `resume` must follow, with the same `holder`, even when this throws. */
  pause(
    replicaId: ReplicaId,
    signal: AbortSignal,
    options: { holder?: object; forMemory?: boolean } = {},
  ): Promise<void> {
    for (const watcher of this.#watchers) if (watcher.replicaId === replicaId) watcher.interrupted = true;
    const before = this.#paused.get(replicaId);
    const call = (): Promise<void> => this.#runtime.pause(replicaId, signal, options.forMemory);
    // An entry without holders is being resumed.
    const pause = before?.holders.size
      ? before
      : { since: performance.now(), holders: new Set<object>(), call: before?.call.then(call, call) ?? call() };
    pause.holders.add(options.holder ?? this);
    this.#paused.set(replicaId, pause);
    return pause.call;
  }

  /** A replica that cannot be resumed is checked again too: it really is unhealthy. */
  async resume(replicaId: ReplicaId, holder: object = this): Promise<void> {
    const { holders = new Set<object>(), since = performance.now() } = this.#paused.get(replicaId) ?? {};
    const wasHeld = holders.delete(holder);
    if (holders.size > 0) return;
    const resuming = { since, holders, call: this.#runtime.resume(replicaId) };
    this.#paused.set(replicaId, resuming);
    try {
      await resuming.call;
    } finally {
      if (this.#paused.get(replicaId) === resuming) this.#paused.delete(replicaId);
      const ended = [...(this.#ended.get(replicaId) ?? []), { since, until: performance.now() }];
      if (wasHeld) setNewest(this.#ended, replicaId, ended.slice(-REMEMBERED.pauses), REMEMBERED.replicas);
    }
  }

  /** Includes a pause that has not ended. The window is shorter after a start of the agent, or if pauses were forgotten. */
  recent(replicaId: ReplicaId): Pauses {
    const now = performance.now();
    const ended = this.#ended.get(replicaId) ?? [];
    const knownSince = ended.length < REMEMBERED.pauses ? 0 : (ended[0]?.since ?? 0);
    const from = Math.max(knownSince, now - INTERRUPTIONS_WINDOW_MS);
    const open = this.#paused.get(replicaId);
    const all = open ? [...ended, { since: open.since, until: now }] : ended;
    const lengths = all.filter(({ until }) => until > from).map(({ since, until }) => until - Math.max(since, from));
    const totalMs = lengths.reduce((sum, ms) => sum + ms, 0);
    return { windowMs: now - from, count: lengths.length, totalMs, longestMs: Math.max(0, ...lengths) };
  }

  /** Runs `work`, during which the runtime cannot check the replica. For health checks, that is the same as a pause. */
  async whileBlocked(replicaId: ReplicaId, work: () => Promise<void>): Promise<void> {
    const block = { replicaId };
    this.#blocked.add(block);
    for (const watcher of this.#watchers) if (watcher.replicaId === replicaId) watcher.interrupted = true;
    try {
      await work();
    } finally {
      this.#blocked.delete(block);
    }
  }

  isPaused(replicaId: ReplicaId): boolean {
    return this.#paused.has(replicaId) || [...this.#blocked].some((block) => block.replicaId === replicaId);
  }

  /** Runs `work`, and reports whether a pause began meanwhile. */
  async during<T>(replicaId: ReplicaId, work: () => Promise<T>): Promise<{ result: T; interrupted: boolean }> {
    const watcher = { replicaId, interrupted: false };
    this.#watchers.add(watcher);
    try {
      const result = await work();
      return { result, interrupted: watcher.interrupted };
    } finally {
      this.#watchers.delete(watcher);
    }
  }
}

const watches = new WeakMap<Runtime, PauseWatch>();

export function pausesOf(runtime: Runtime): PauseWatch {
  const watch = watches.get(runtime) ?? new PauseWatch(runtime);
  watches.set(runtime, watch);
  return watch;
}
