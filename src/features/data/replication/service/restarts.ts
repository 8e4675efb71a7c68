import { parseReplicaId } from '#core/reconcile/replica-id.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { replicatedVolumes, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import type { DataSetId } from '#model/backups.ts';
import type { TaskId } from '#model/ids.ts';
import type { VolumeStatus } from '#model/volume-status.ts';
import { assignedTo, noteRestart } from '../core/commands.ts';
import type { MountView } from '../server/control.ts';
import type { ReplicationContext } from './context.ts';
import { killReplica } from './kill-replica.ts';

// Restarts a task whose volume has stopped working, where a new mount cures that.

/** No more restarts than this within the time. The latest is also reported for that long. */
const LIMIT = { restarts: 3, withinMs: 600_000 };

interface Restart {
  /** Of the volume. */
  readonly id: string;
  readonly mountId: string;
  readonly cause: string;
  readonly at: number;
}

function isCuredByMounting({ fault, awaitsGrowth, damage }: MountView, { inSync }: VolumeRecord): boolean {
  // e2fsck would wait for the lost blocks, with the task down.
  if (fault === undefined || damage === undefined || damage.lost !== undefined) return false;
  if (fault === 'full' || fault === 'no-inodes') return awaitsGrowth;
  // With another copy, the task moves there.
  return fault !== 'sync-failed' || inSync.length === 1;
}

export class Restarts {
  readonly #ctx: ReplicationContext;
  readonly #history = new Map<string, Restart[]>();

  constructor(ctx: ReplicationContext) {
    this.#ctx = ctx;
  }

  #recent(set: string): Restart[] {
    const { clock, mounter } = this.#ctx;
    const current = mounter.recordOf(set as DataSetId)?.id;
    const recent =
      this.#history.get(set)?.filter(({ id, at }) => id === current && clock.mono() - at < LIMIT.withinMs) ?? [];
    if (recent.length === 0) this.#history.delete(set);
    return recent;
  }

  /** A fault lasts only seconds if the restart cures it, so the status goes on telling of it. */
  explain(status: VolumeStatus): VolumeStatus {
    const recent = this.#recent(status.set);
    const last = recent.at(-1);
    if (last === undefined) return status;
    const limit = `the task has been restarted ${LIMIT.restarts} times in ${LIMIT.withinMs / 60_000} minutes, so the next restart waits`;
    if (status.error === '') return { ...status, error: `the task was restarted because ${last.cause}` };
    return recent.length < LIMIT.restarts ? status : { ...status, error: `${status.error}; ${limit}` };
  }

  run(): void {
    const { driver, mounter, starting, clock, log } = this.#ctx;
    const state = driver.peer.state();
    const { self } = driver.peer;
    for (const [key, volume] of replicatedVolumes.all(state)) {
      const set = key as DataSetId;
      if (volume.primary !== self || volume.active === undefined || assignedTo(state, set) !== self) continue;
      const mount = mounter.mountOf(set);
      // The server and the holder were killed together, and the replica gets only errors.
      if (mount === undefined && !starting.has(set) && this.#kill(set))
        log.error({ set }, 'a replicated volume is no longer mounted; its task is killed so that it can start again');
      if (mount?.phase !== 'mounted' || !isCuredByMounting(mount, volume)) continue;
      const recent = this.#recent(set);
      if (recent.length >= LIMIT.restarts || recent.at(-1)?.mountId === mount.mountId) continue;
      // A task that has failed by itself gets a new mount with its next start too.
      this.#kill(set);
      const cause = mount.status.error;
      this.#history.set(set, [...recent, { id: volume.id, mountId: mount.mountId, cause, at: clock.mono() }]);
      log.error({ set, cause }, 'a replicated volume has stopped working; its task is restarted');
      // A process that waits for a flush cannot be killed.
      if (mount.fault === 'sync-failed') this.#ctx.link.send('close', { mountId: mount.mountId, force: true });
      void driver.propose(noteRestart.create({ by: self, at: clock.wall() }, { set, cause }));
    }
  }

  /** False if no replica of the slot runs here. */
  #kill(set: DataSetId): boolean {
    const { driver } = this.#ctx;
    const owner = ownerOf(driver.peer.state(), set);
    const isOwners = (replica: { taskId: TaskId; slot: number } | undefined): boolean =>
      replica !== undefined && replica.taskId === owner?.task.id && replica.slot === owner.slot.slot;
    if (!driver.peer.replicas().some((replica) => isOwners(replica) && replica.state === 'running')) return false;
    for (const replicaId of this.#ctx.supervisor.registered().keys())
      if (isOwners(parseReplicaId(replicaId))) killReplica(this.#ctx, replicaId);
    return true;
  }
}
