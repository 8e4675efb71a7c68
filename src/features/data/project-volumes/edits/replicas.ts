import type { DesiredReplica } from '#core/reconcile/types.ts';
import { serialQueue } from '#driver/serial-queue.ts';
import { dataSetOf } from '#model/backups.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { TaskId } from '#model/ids.ts';
import { taskAt } from '#model/task-update.ts';
import type { BackupService } from '#features/data/backup/service.ts';
import type { MountContext } from '../context.ts';
import { copiedBinds, hasEdits, presentSeed } from '../core/edits.ts';
import { seedVolumes } from '../seeding.ts';

// Delivers recorded edits to the replicas that run on this machine.

const RETRY_MS = 3000;

export interface ReplicaDeps extends Pick<BackupService, 'besideBackups'> {
  withDataRoot(replica: DesiredReplica): DesiredReplica;
}

interface Progress {
  readonly inTurn: ReturnType<typeof serialQueue>;
  /** The run and the seeds of the last delivery that succeeded. */
  delivered?: string;
  /** The same for the last one that was begun. */
  begun?: string | undefined;
  problem?: string | undefined;
}

export class ReplicaEdits {
  readonly #ctx: MountContext;
  readonly #deps: ReplicaDeps;
  readonly #closing = new AbortController();
  /** By data set. */
  readonly #progress = new Map<string, Progress>();

  constructor(ctx: MountContext, deps: ReplicaDeps) {
    this.#ctx = ctx;
    this.#deps = deps;
  }

  /** Call this whenever the records or the replicas change. */
  reconcile(): void {
    const edited = this.#edited();
    for (const set of this.#progress.keys()) if (!edited.has(set)) this.#progress.delete(set);
    for (const [set, { version }] of edited) if (this.#progress.get(set)?.begun !== version) void this.#update(set);
  }

  /** Resolves once the task's replicas here have the recorded edits, and returns the problems of those that do not. */
  async flush(task: TaskId): Promise<string[]> {
    const sets = [...this.#edited()].flatMap(([set, { replica }]) => (replica.taskId === task ? set : []));
    await Promise.all(sets.map((set) => this.#update(set)));
    return sets.flatMap((set) => this.#progress.get(set)?.problem ?? []);
  }

  problems(): string[] {
    return [...this.#progress.values()].flatMap(({ problem }) => problem ?? []);
  }

  close(): void {
    this.#closing.abort();
  }

  /** By data set: the running replicas of binds with edits. One to which an update brings other seeds keeps its files until then. */
  #edited(): Map<string, { readonly replica: DesiredReplica; readonly version: string }> {
    const { peer } = this.#ctx;
    const state = peer.state();
    return new Map(
      peer.replicas().flatMap(({ taskId, slot, generation, specVersion = 1, startedAt, ...fact }) => {
        const task = state.tasks.get(taskId);
        if (fact.state !== 'running' || task === undefined) return [];
        const { spec, specVersion: wantedVersion } = taskAt(task, slot);
        if (specVersion !== wantedVersion) return [];
        const binds = copiedBinds(spec);
        const seeds = [...binds.values()].filter((seed) => hasEdits(state, seed));
        const wanted = copiedBinds(task.spec);
        if (seeds.length === 0 || binds.entries().some(([volume, seed]) => wanted.get(volume) !== seed)) return [];
        const replica = { taskId, slot, generation, specVersion, spec, exclusive: false };
        const version = [taskId, specVersion, startedAt, ...seeds.map((seed) => presentSeed(state, seed))].join();
        return [[dataSetOf(spec.name, slot), { replica, version }]];
      }),
    );
  }

  #update(set: string): Promise<void> {
    const progress = this.#progress.getOrInsertComputed(set, () => ({ inTurn: serialQueue() }));
    progress.begun = this.#edited().get(set)?.version;
    return progress.inTurn(async () => {
      const { replica, version } = this.#edited().get(set) ?? {};
      if (replica === undefined || version === undefined || progress.delivered === version) return;
      let problem: string | undefined;
      try {
        problem = await this.#deliver(set, replica);
        progress.delivered = version;
      } catch (error) {
        if (this.#closing.signal.aborted) return;
        problem = toTaskOrgError(error).message;
        progress.begun = undefined;
        setTimeout(() => this.reconcile(), RETRY_MS).unref();
      }
      progress.problem = problem && `an edited bind is not delivered to ${replica.spec.name}: ${problem}`;
    });
  }

  /** Returns why an edit was withheld. */
  #deliver(set: string, replica: DesiredReplica): Promise<string | undefined> {
    const { spec, slot } = replica;
    // A start or a restore cancels this, and waits for its end.
    return this.#deps.besideBackups(dataSetOf(spec.name, slot), this.#closing.signal, async (signal) => {
      const runtime = this.#ctx.runtime(spec.runtime);
      if (runtime === undefined || !this.#edited().has(set)) return undefined;
      const withheld = await seedVolumes(this.#ctx, this.#deps.withDataRoot(replica), runtime, signal, true);
      return withheld.length === 0 ? undefined : 'the service wrote those files when the bind was writable';
    });
  }
}
