import { fencedWithinMs } from '#core/lease/terms.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dependentsOf } from '#core/state/groups.ts';
import { activeVolume, reusableVolume, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import { type DataSetId, partsOfDataSet } from '#model/backups.ts';
import type { TaskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import { stopTimeMs } from '#model/task-hooks.ts';
import { assignedTo, markSaved } from '../core/commands.ts';
import type { MountView } from '../server/control.ts';
import type { AtRest } from './at-rest.ts';
import type { ReplicationContext } from './context.ts';
import { createDamageReporter } from './damage-reports.ts';
import { Restarts } from './restarts.ts';
import { parseReplicaId } from '#core/reconcile/replica-id.ts';
import { hostsOf } from '#model/task-mounts.ts';
import { RecordChanges } from '#services/cluster-changes.ts';
import { killReplica } from './kill-replica.ts';

// Brings this machine's mounts in line with the records. Level-triggered, and only ever run on records that have been current.

const STALLED_MS = 2000;
/** The users of a stalled volume that is no longer wanted here are killed this long after their stop grace. */
const KILL_AFTER_GRACE_MS = 1000;
/** The supervisor gets this long to send the signal before the volume is aborted. */
const ABORT_AFTER_KILL_MS = 900;
/** A task leaves a machine whose disk has taken no writes for this long, if another copy is in sync. */
const DISK_ERROR_MS = 3000;
const RETRY_MS = 500;
const SHUTDOWN_CLOSE_MS = 5000;
const DEFAULT_GRACE_MS = 10_000;
/** While a volume has all its copies and the records stay the same, its copies are chosen again this often, to follow the machines' facts. */
const REPLAN_MS = 10_000;
/** Changes of other records than its own come in bursts, as at every deployment. They are followed this often. */
const FOLLOW_OTHERS_MS = 1000;

/** For a replica of a task that uses the mount. Every slot of a dependent does, but only one of the task that has the data. */
function mayMount(state: ClusterState, set: DataSetId, replica: { taskId: TaskId; slot: number }): boolean {
  const { taskName, slot } = partsOfDataSet(set);
  const spec = state.tasks.get(replica.taskId)?.spec;
  return replica.slot === slot || (spec !== undefined && hostsOf(spec).includes(taskName));
}

/** When a plan was made, and from which records. */
interface PlanBasis {
  readonly at: number;
  readonly records: number;
  readonly volume: VolumeRecord;
  readonly task: TaskRecord | undefined;
}

function isCurrent(plan: PlanBasis | undefined, now: PlanBasis): boolean {
  if (plan?.volume !== now.volume || plan.task !== now.task) return false;
  return now.at < plan.at + (plan.records === now.records ? REPLAN_MS : FOLLOW_OTHERS_MS);
}

class Tracked {
  /** The tasks that use the mount, and their longest stop grace. Remembered, because their records may be removed first. */
  readonly users = new Set<TaskId>();
  readonly runtimes = new Set<'docker' | 'process'>();
  graceMs = DEFAULT_GRACE_MS;
  unwantedSince: number | undefined;
  killedAt: number | undefined;
  diskErrorSince: number | undefined;
  sent = '';
  /** Set if the last plan asked for no change. */
  fulfilled: PlanBasis | undefined;
  /** No other action is begun before this time. */
  busyUntil = 0;
}

export class MountReconciler {
  readonly restarts: Restarts;
  readonly #ctx: ReplicationContext;
  readonly #atRest: AtRest;
  readonly #reportDamage: ReturnType<typeof createDamageReporter>;
  readonly #tracked = new Map<string, Tracked>();
  readonly #records = new RecordChanges();

  constructor(ctx: ReplicationContext, atRest: AtRest) {
    this.#ctx = ctx;
    this.#atRest = atRest;
    this.restarts = new Restarts(ctx);
    this.#reportDamage = createDamageReporter(ctx);
  }

  run(): void {
    const { link, prepared, clock } = this.#ctx;
    if (!link.isSettled) return;
    for (const [set, { until }] of prepared) if (clock.mono() > until) prepared.delete(set);
    for (const mountId of this.#tracked.keys())
      if (!link.mounts.some((mount) => mount.mountId === mountId)) this.#tracked.delete(mountId);
    for (const mount of link.mounts) this.#reconcile(mount, this.#track(mount));
    this.restarts.run();
  }

  /** Before the machine shuts down. Its own unmount would wait for copies that cannot be reached or dropped without the agent. */
  async closeUnused(): Promise<void> {
    const { link, mounter } = this.#ctx;
    const unused = link.mounts.filter(
      (mount) => !this.#isInUse(mount, mounter.recordOf(mount.set), this.#track(mount)),
    );
    const close = (mountId: string, force: boolean) =>
      unlessAborted(link.call('close', { mountId, force }), AbortSignal.timeout(SHUTDOWN_CLOSE_MS));
    await Promise.allSettled(unused.map(({ mountId }) => close(mountId, false).catch(() => close(mountId, true))));
  }

  #track({ set, mountId }: MountView): Tracked {
    const tracked = this.#tracked.get(mountId) ?? new Tracked();
    this.#tracked.set(mountId, tracked);
    const state = this.#ctx.driver.peer.state();
    const owner = ownerOf(state, set)?.task;
    const tasks = owner === undefined ? [] : [owner, ...dependentsOf(state, owner.spec.name)];
    for (const { id, spec } of tasks) {
      tracked.users.add(id);
      tracked.runtimes.add(spec.runtime);
    }
    if (tasks.length > 0) tracked.graceMs = Math.max(...tasks.map(({ spec }) => stopTimeMs(spec)));
    return tracked;
  }

  #reconcile(mount: MountView, tracked: Tracked): void {
    const { driver, mounter, link, clock, starting, prepared, log } = this.#ctx;
    const { set, mountId, phase, term } = mount;
    const state = driver.peer.state();
    const volume = mounter.recordOf(set);
    const holder = assignedTo(state, set);
    const abort = (reason: string): void => {
      // After a hand-over it is closing until the engine lets go of it.
      if (tracked.sent !== reason && phase !== 'closing') log.warn({ set, reason }, 'a replicated volume is aborted');
      tracked.sent = reason;
      link.send('close', { mountId, force: true });
    };
    const isElsewhere = holder !== undefined && holder !== driver.peer.self;
    if (isElsewhere && this.#ctx.lastStates.save(set) !== undefined) return;
    // In both cases the lease of the replica here has ended, so nothing that runs can see an error.
    if (isElsewhere) return abort('the task runs elsewhere');
    if (volume !== undefined && volume.mountId !== mountId) return abort('it has another primary');
    const isUsed =
      volume?.active !== undefined || ownerOf(state, set)?.task.spec.replication !== undefined || prepared.has(set);
    const isWanted = holder !== undefined && (starting.has(set) || (volume !== undefined && isUsed));
    // The last machine to shut down keeps its slots, and has no majority that could drop the absent copies.
    const isStaying = (isWanted || volume?.atRest !== undefined) && !driver.peer.isStoppingTasks();
    tracked.unwantedSince = isStaying ? undefined : (tracked.unwantedSince ?? clock.mono());
    const unwantedMs = clock.mono() - (tracked.unwantedSince ?? Number.POSITIVE_INFINITY);
    const isStuck = mount.status.stalledMs > STALLED_MS && unwantedMs > tracked.graceMs + KILL_AFTER_GRACE_MS;
    // The stop may still wait for a backup that hangs on this volume. Without the kill, the task would see the abort's I/O errors.
    if (isStuck && tracked.killedAt === undefined) this.#killUsers(mount, tracked);
    tracked.killedAt = isStuck ? (tracked.killedAt ?? clock.mono()) : undefined;
    // A killed process that waits for a flush ends only when the flush does.
    if (tracked.killedAt !== undefined && clock.mono() - tracked.killedAt > ABORT_AFTER_KILL_MS)
      return abort('its task has stopped, and its last writes cannot be completed');
    if (volume?.term === term) {
      this.#update(mount, volume, tracked);
      this.#reportDamage(mount, volume);
    }
    if (clock.mono() < tracked.busyUntil || phase === 'closing') return;
    if (phase === 'orphaned' && volume !== undefined)
      this.#act(mount, tracked, 'resume', mounter.resume(mount, this.#ctx.closing));
    else if (volume?.atRest !== undefined && !starting.has(set)) {
      const step = this.#atRest.nextStep(mount);
      if (step !== undefined) this.#act(mount, tracked, 'unmount', step);
    } else if (!isWanted && !this.#isInUse(mount, volume, tracked))
      this.#act(mount, tracked, 'unmount', this.#unmount(mount));
    else if (isWanted && volume !== undefined) this.#leaveFailingDisk(mount, volume, tracked);
  }

  #killUsers({ set }: MountView, { users }: Tracked): void {
    const { driver, supervisor } = this.#ctx;
    for (const replicaId of supervisor.registered().keys()) {
      const replica = parseReplicaId(replicaId);
      if (replica === undefined || !users.has(replica.taskId)) continue;
      if (mayMount(driver.peer.state(), set, replica)) killReplica(this.#ctx, replicaId);
    }
  }

  #update(mount: MountView, volume: VolumeRecord, tracked: Tracked): void {
    const { set, term } = mount;
    const { driver, mounter, link, prepared, clock } = this.#ctx;
    const state = driver.peer.state();
    const basis = { at: clock.mono(), records: this.#records.count(state), volume, task: ownerOf(state, set)?.task };
    const isHealthy = this.#isHealthy(mount, volume);
    if (isHealthy && isCurrent(tracked.fulfilled, basis)) return;
    const update = { set, term, ...mounter.planner.settingsFor(set, volume, link.mounts, prepared.get(set)?.policy) };
    if (JSON.stringify(update) !== tracked.sent) link.send('update', update);
    tracked.sent = JSON.stringify(update);
    const { copies, targets } = update.plan;
    const isFulfilled =
      isHealthy && volume.inSync.length === copies && targets.every((node) => volume.inSync.includes(node));
    tracked.fulfilled = isFulfilled ? basis : undefined;
  }

  #isHealthy({ phase, status, damage }: MountView, { active, inSync }: VolumeRecord): boolean {
    const view = this.#ctx.driver.clusterView();
    if (phase !== 'mounted' || active === undefined || damage?.lost !== undefined) return false;
    return (
      status.copies.every(({ state }) => state === 'streaming') &&
      inSync.every((node) => view.condition(node).kind === 'ok')
    );
  }

  /**
   * A slot that is not about to run elsewhere gets a last backup, also if its replica failed or was killed. So does one whose data a
   * rollback has replaced: after another mount, that backup would have to read every file.
   */
  async #unmount({ set, id, mountId, term }: MountView): Promise<void> {
    const { driver, link, mounter, data, closing, log } = this.#ctx;
    const isAtRest = (): boolean => {
      const owner = ownerOf(driver.peer.state(), set);
      return owner?.task.desired !== 'running' || ['finished', 'failed'].includes(owner.slot.state.kind);
    };
    const used = (isAtRest() && activeVolume(driver.peer.state(), set)) || reusableVolume(driver.peer.state(), set);
    const saving = used?.id === id && used.active !== undefined ? data.save(set, closing) : undefined;
    const root = await saving?.catch(
      (error: unknown) => void log.warn({ set, error: String(error) }, 'the last backup of a replicated volume failed'),
    );
    if (assignedTo(driver.peer.state(), set) === driver.peer.self && saving !== undefined) return;
    await link.call('close', { mountId, force: false });
    if (root !== undefined) await mounter.commit(set, markSaved, { set, id, term, root }, () => true);
  }

  #act({ set }: MountView, tracked: Tracked, action: string, work: Promise<unknown>): void {
    const { clock, log, closing } = this.#ctx;
    tracked.busyUntil = Number.POSITIVE_INFINITY;
    work
      .catch(
        (error: unknown) =>
          closing.aborted ||
          log.warn({ set, action, error: String(error) }, 'work on a replicated volume failed; retrying'),
      )
      .finally(() => {
        tracked.busyUntil = clock.mono() + RETRY_MS;
      });
  }

  /** A replica is present until its last backup has been taken. */
  #isInUse(
    { set }: MountView,
    volume: VolumeRecord | undefined,
    { users, runtimes, unwantedSince = 0, graceMs }: Tracked,
  ): boolean {
    const { driver, starting, readers, clock } = this.#ctx;
    if (starting.has(set) || [...readers].some((reader) => reader.set === set)) return true;
    // It was being filled, or is mounted at rest, so no replica has used it.
    if (volume !== undefined && (volume.active === undefined || volume.atRest !== undefined)) return false;
    const { tasks } = driver.peer.state();
    const fencedMs = fencedWithinMs(driver.peer.state(), driver.peer.self);
    // A runtime that has not answered may run a replica that this agent has not seen, until that is fenced.
    const answering = driver.peer.facts().get(driver.peer.self)?.runtimes ?? [];
    const mayHideOne = runtimes.size === 0 || [...runtimes].some((kind) => !answering.includes(kind));
    if (mayHideOne && clock.mono() < unwantedSince + graceMs + fencedMs) return true;
    const isUser = (id: TaskId, slot: number): boolean =>
      // After a restart of the agent, a replica whose task has been removed could be anybody's.
      tasks.has(id)
        ? users.has(id) && mayMount(driver.peer.state(), set, { taskId: id, slot })
        : users.has(id) || users.size === 0;
    return driver.peer
      .replicas()
      .some((c) => isUser(c.taskId, c.slot) && !['stopped', 'finished', 'failed'].includes(c.state));
  }

  #leaveFailingDisk(mount: MountView, volume: VolumeRecord, tracked: Tracked): void {
    const { driver, clock, log } = this.#ctx;
    tracked.diskErrorSince = mount.hasDiskError ? (tracked.diskErrorSince ?? clock.mono()) : undefined;
    const owner = ownerOf(driver.peer.state(), mount.set);
    if (owner?.slot.state.kind !== 'assigned' || volume.active === undefined) return;
    const { self } = driver.peer;
    const move = {
      type: 'slot.move',
      by: self,
      at: clock.wall(),
      taskId: owner.task.id,
      slot: owner.slot.slot,
    } as const;
    const wanted = owner.slot.state.move;
    // The disk has recovered before another machine could take the task.
    if (wanted?.diskError && !mount.hasDiskError)
      this.#act(mount, tracked, 'move', driver.propose({ ...move, to: self }));
    if (wanted !== undefined || clock.mono() - (tracked.diskErrorSince ?? Number.POSITIVE_INFINITY) < DISK_ERROR_MS)
      return;
    const view = driver.clusterView();
    if (!volume.inSync.some((node) => node !== volume.primary && view.isAlive(node))) return;
    log.error({ set: mount.set, error: mount.status.error }, 'a task moves to another copy of its volumes');
    this.#act(mount, tracked, 'move', driver.propose({ ...move, to: null, diskError: true }));
  }
}
