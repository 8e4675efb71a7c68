import type { ReplicaId } from '../core/reconcile/types.ts';
import type { Runtime } from '../ports/runtime.ts';

/** Pauses replicas for backups and keeps track of it, so that a health check can tell a pause from a failure. */
class PauseWatch {
  readonly #runtime: Runtime;
  readonly #paused = new Set<ReplicaId>();
  readonly #watchers = new Set<{ readonly copyId: ReplicaId; interrupted: boolean }>();

  constructor(runtime: Runtime) {
    this.#runtime = runtime;
  }

  /** `resume` must follow, even when this throws. */
  pause(copyId: ReplicaId, signal: AbortSignal, forMemory?: boolean): Promise<void> {
    this.#paused.add(copyId);
    for (const watcher of this.#watchers) if (watcher.copyId === copyId) watcher.interrupted = true;
    return this.#runtime.pause(copyId, signal, forMemory);
  }

  /** A replica that cannot be resumed is checked again too: it really is unhealthy. */
  async resume(copyId: ReplicaId): Promise<void> {
    try {
      await this.#runtime.resume(copyId);
    } finally {
      this.#paused.delete(copyId);
    }
  }

  isPaused(copyId: ReplicaId): boolean {
    return this.#paused.has(copyId);
  }

  /** Runs `work`, and tells whether a pause began meanwhile. */
  async during<T>(copyId: ReplicaId, work: () => Promise<T>): Promise<{ result: T; interrupted: boolean }> {
    const watcher = { copyId, interrupted: false };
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
