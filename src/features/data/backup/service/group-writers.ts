import { setTimeout as delay } from 'node:timers/promises';
import { fencedWithinMs } from '#core/lease/terms.ts';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { dependentsOf } from '#core/state/groups.ts';
import { pausesOf } from '#driver/pause-watch.ts';
import type { ReplicaFact } from '#model/facts.ts';
import type { TaskId } from '#model/ids.ts';
import { hostsOf } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { Runtime } from '#ports/runtime.ts';
import type { BackupContext } from './context.ts';

// The members of a group write to their owner's volumes, and the users of a folder task to its volumes, so snapshots and restores have
// to account for them. Below, both are the members of `group`, which is the name of the task that has the volumes.

const POLL_MS = 20;
const LIST_TIMEOUT_MS = 10_000;

type Context = Pick<BackupContext, 'peer' | 'runtime' | 'clock'>;

export interface Pausable {
  readonly replicaId: ReplicaId;
  readonly runtime: Runtime;
}

export type Pauses = Record<'pause' | 'resume', () => Promise<void>>;

interface Turn {
  readonly group: string;
  readonly kind: 'start' | 'snapshot';
  readonly done: Promise<void>;
}

/** A replica that has exited is `stopping` while it waits for its last backup. */
const mayWrite = ({ state, exitCode }: ReplicaFact): boolean =>
  state === 'starting' || state === 'running' || (state === 'stopping' && exitCode === null);

const mayWriteTo = ({ group, volumes }: TaskSpec, host: string): boolean =>
  group === host || volumes.some(({ from, readOnly }) => from === host && !readOnly);

class GroupWriters {
  readonly #ctx: Context;
  readonly #turns = new Set<Turn>();
  /** Members that this agent started. Kept here because a member that is being removed no longer has a record. */
  readonly #started = new Map<TaskId, TaskSpec>();

  constructor(ctx: Context) {
    this.#ctx = ctx;
  }

  /** Starts a member, but never during a snapshot, which would not pause it. */
  start<T>(id: TaskId, spec: TaskSpec, signal: AbortSignal, work: () => Promise<T>): Promise<T> {
    const hosts = hostsOf(spec);
    if (hosts.length > 0) this.#started.set(id, spec);
    const inTurns = ([host, ...rest]: readonly string[]): Promise<T> =>
      host === undefined ? work() : this.#inTurn(host, 'start', signal, () => inTurns(rest));
    return inTurns(hosts.filter((host) => mayWriteTo(spec, host)));
  }

  /** Runs `work` with the members that are running here and may write. No member starts until it ends. */
  snapshot<T>(group: string, signal: AbortSignal, work: (members: Pausable[]) => Promise<T>): Promise<T> {
    return this.#inTurn(group, 'snapshot', signal, async () => {
      const members = this.#members(group, mayWriteTo);
      const running: Pausable[] = [];
      for (const runtime of this.#runtimes(members))
        for (const replica of await runtime.list(AbortSignal.any([signal, AbortSignal.timeout(LIST_TIMEOUT_MS)])))
          if (replica.running && members.has(replica.taskId)) running.push({ replicaId: replica.replicaId, runtime });
      return await work(running);
    });
  }

  /** Waits until no member runs here. If a runtime is unresponsive and may hide one, waits for lease expiry. */
  async untilStopped(group: string, signal: AbortSignal): Promise<void> {
    const { peer, clock } = this.#ctx;
    const members = this.#members(group);
    if (members.size === 0) return;
    const fencedAt = clock.mono() + fencedWithinMs(peer.state(), peer.self);
    const isSilent = ({ kind }: Runtime): boolean => !peer.facts().get(peer.self)?.runtimes.includes(kind);
    while (
      peer.replicas().some((c) => members.has(c.taskId) && mayWrite(c)) ||
      (clock.mono() < fencedAt && this.#runtimes(members).some(isSilent))
    )
      await delay(POLL_MS, undefined, { signal });
  }

  /** Members that may have a replica here: all that were ever assigned, and removed ones still stopping. */
  #members(
    group: string,
    counts = (spec: TaskSpec, host: string) => hostsOf(spec).includes(host),
  ): Map<TaskId, Runtime['kind']> {
    const { peer } = this.#ctx;
    const recorded = dependentsOf(peer.state(), group).filter(
      ({ spec, slots }) => counts(spec, group) && slots.some((s) => s.generation.g > 0),
    );
    const members = new Map(recorded.map(({ id, spec }) => [id, spec.runtime]));
    for (const [id, started] of this.#started) {
      const replicas = peer.replicas().filter((c) => c.taskId === id);
      if (replicas.length === 0) this.#started.delete(id);
      else if (counts(started, group) && replicas.some((c) => c.state === 'stopping')) members.set(id, started.runtime);
    }
    return members;
  }

  #runtimes(members: ReadonlyMap<TaskId, Runtime['kind']>): Runtime[] {
    return [...new Set(members.values())].flatMap((kind) => this.#ctx.runtime(kind) ?? []);
  }

  /**
   * Waits for earlier turns of the other kind in this group. Turns of the same kind run concurrently. A snapshot takes its turn only
   * once no start is in progress: a start may last as long as a `preStart` step, which may need another member to start.
   */
  async #inTurn<T>(group: string, kind: Turn['kind'], signal: AbortSignal, work: () => Promise<T>): Promise<T> {
    const others = (): Turn[] => [...this.#turns].filter((turn) => turn.group === group && turn.kind !== kind);
    while (kind === 'snapshot' && others().length > 0)
      await unlessAborted(Promise.all(others().map((other) => other.done)), signal);
    const earlier = others();
    const { promise: done, resolve } = Promise.withResolvers<void>();
    const turn = { group, kind, done };
    this.#turns.add(turn);
    try {
      if (earlier.length > 0) await unlessAborted(Promise.all(earlier.map((other) => other.done)), signal);
      return await work();
    } finally {
      this.#turns.delete(turn);
      resolve();
    }
  }
}

const byPeer = new WeakMap<Context['peer'], GroupWriters>();

export function groupWriters(ctx: Context): GroupWriters {
  const writers = byPeer.get(ctx.peer) ?? new GroupWriters(ctx);
  byPeer.set(ctx.peer, writers);
  return writers;
}

/** One pause for several replicas. Every call settles before a failure is reported, so that none stays paused. */
export function pauseTogether(replicas: readonly Pausable[], signal: AbortSignal): Pauses {
  const holder = {};
  const forAll = async (act: (replica: Pausable) => Promise<void>): Promise<void> => {
    for (const result of await Promise.allSettled(replicas.map(act)))
      if (result.status === 'rejected') throw result.reason;
  };
  return {
    pause: () => forAll(({ runtime, replicaId }) => pausesOf(runtime).pause(replicaId, signal, { holder })),
    resume: () => forAll(({ runtime, replicaId }) => pausesOf(runtime).resume(replicaId, holder)),
  };
}

/** Pauses `writer` with the members that run at that moment. They can start between two pauses, so a long snapshot delays nobody. */
export function pauseInTurn(ctx: Context, group: string, writer: Pausable, signal: AbortSignal): Pauses {
  let paused = pauseTogether([], signal);
  let endTurn = (): void => {};
  const pause = (): Promise<void> =>
    new Promise((resolve, reject) => {
      const turn = groupWriters(ctx).snapshot(group, signal, (members) => {
        paused = pauseTogether([writer, ...members], signal);
        resolve(paused.pause());
        return new Promise<void>((end) => void (endTurn = end));
      });
      turn.catch(reject);
    });
  return { pause, resume: () => paused.resume().finally(endTurn) };
}
