import { formatReplicaId, parseReplicaId } from '#core/reconcile/replica-id.ts';
import type { ReplicaId } from '#core/reconcile/types.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { tasksWith } from '#core/state/groups.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import type { ClusterState } from '#core/state/types.ts';
import { pollUntil } from '#driver/retry.ts';
import type { DataSetId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { requiredGrants } from '#model/host-access.ts';
import type { TaskRecord } from '#model/records.ts';
import { type UnflushedProgram, unflushedProgramOf } from '#model/unflushed-programs.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { ContainerAccess } from '#ports/container-access.ts';
import type { FeatureContext } from '#features/context.ts';
import { hostsOf } from '#model/task-mounts.ts';
import { assignedTo } from '../core/commands.ts';
import type { MountView } from '../server/control.ts';
import type { Mounter } from './mounter.ts';
import type { ServerLink } from './server-link.ts';

// Keeps the last state of a replica that was cut off and replaced, if its program acknowledges writes without a flush. The volume is
// detached from its copies, the replica stops without a network, and the copy becomes a branch. ../README.md has the safety argument.

/** The successor's primary drops an absent member after 3 s. */
const DROP_MS = 6000;
const POLL_MS = 50;
/** For each request to the engine or the volume server. */
const CALL_MS = 5000;
const SET_ASIDE_MS = 60_000;
const LONGEST_GRACE_MS = 60_000;

interface Context extends Pick<FeatureContext, 'driver' | 'supervisor' | 'runtime' | 'clock' | 'log'> {
  readonly link: ServerLink;
  readonly mounter: Mounter;
  readonly closing: AbortSignal;
}

interface Replaced {
  readonly replicaId: ReplicaId;
  readonly program: UnflushedProgram;
}

/** Whether its network and its volumes are all that connects the task's container to anything else. */
function canBeIsolated(state: ClusterState, { spec }: TaskRecord): boolean {
  const hasCompanions =
    hostsOf(spec).length > 0 ||
    spec.runsWith !== undefined ||
    (['group', 'runsWith', 'folder'] as const).some((link) => tasksWith(state, link).has(spec.name));
  // NET_ADMIN needs no grant, and could bring its network up again.
  const ways = [requiredGrants(spec), spec.capAdd, spec.shares, spec.devices, spec.deviceRequests, spec.tmpfsVolumes];
  return !hasCompanions && !spec.managed && spec.namespaces === undefined && ways.every((list) => !list?.length);
}

export class LastStates {
  readonly #ctx: Context;
  /** By mount: the work in progress. */
  readonly #work = new Map<string, Promise<void>>();
  /** By mount: the replica that was tried last. A mount can outlast it, if the task restarts on this machine. */
  readonly #tried = new Map<string, ReplicaId>();

  constructor(ctx: Context) {
    this.#ctx = ctx;
  }

  /**
   * Begins the work if it is due, and returns it while it lasts. It never rejects. Meanwhile the replica must not be killed, its mount
   * not be aborted, and no primary be given the copy.
   */
  save(set: DataSetId): Promise<void> | undefined {
    const { link, mounter, log } = this.#ctx;
    for (const mountId of this.#tried.keys())
      if (!link.mounts.some((one) => one.mountId === mountId)) this.#tried.delete(mountId);
    const mount = mounter.mountOf(set);
    if (mount === undefined) return undefined;
    const { mountId } = mount;
    if (this.#work.has(mountId)) return this.#work.get(mountId);
    const replaced = this.#replacedOn(mount);
    if (replaced === undefined || this.#tried.get(mountId) === replaced.replicaId) return undefined;
    this.#tried.set(mountId, replaced.replicaId);
    const work = this.#save(mount, replaced)
      .catch((error: unknown) => log.warn({ set, error: String(error) }, "a replaced replica's last state is lost"))
      .finally(() => this.#work.delete(mountId));
    this.#work.set(mountId, work);
    return work;
  }

  /** The replica on this mount, if its program does not flush and the slot has been taken from it. */
  #replacedOn({ set, phase }: MountView): Replaced | undefined {
    const { driver, supervisor } = this.#ctx;
    const owner = ownerOf(driver.peer.state(), set);
    if (owner === undefined || phase !== 'mounted') return undefined;
    const { task, slot } = owner;
    const { runtime, image, command, args } = task.spec;
    const isElsewhere = slot.state.kind === 'assigned' && slot.state.node !== driver.peer.self;
    const isLost = slot.state.kind === 'closed' && slot.state.move === undefined && task.desired === 'running';
    if (!(isElsewhere || isLost) || runtime !== 'docker') return undefined;
    const program = unflushedProgramOf(image, command, args);
    if (program === undefined) return undefined;
    const replicas = [...supervisor.registered().keys()].flatMap((id) => parseReplicaId(id) ?? []);
    const replica = replicas.find((one) => one.taskId === task.id && one.slot === slot.slot);
    return replica && { replicaId: formatReplicaId(replica), program };
  }

  async #save(mount: MountView, { replicaId, program }: Replaced): Promise<void> {
    const { runtime, link, log } = this.#ctx;
    const { set, mountId } = mount;
    const container = await runtime('docker')?.access?.(replicaId, this.#within(CALL_MS));
    if (container?.isHalted() !== true) return;
    await this.#untilDropped(mount);
    await unlessAborted(link.call('detach', { mountId }), this.#within(CALL_MS));
    if (program.savesOnStop)
      await this.#stopInIsolation(set, replicaId, container).catch((error: unknown) =>
        log.warn({ set, error: String(error) }, 'a replaced replica cannot save what it has in memory'),
      );
    if (await unlessAborted(link.call('setAside', { mountId }), this.#within(SET_ASIDE_MS)))
      log.warn({ set }, "a replaced replica's last state is set aside");
  }

  /** Throws unless the slot runs elsewhere, and its volume does not need this machine's copy. */
  async #untilDropped({ set, id }: MountView): Promise<void> {
    const { driver, clock, closing } = this.#ctx;
    const { self } = driver.peer;
    const holder = () => assignedTo(driver.peer.state(), set);
    const isDropped = (): boolean => {
      const volume = activeVolume(driver.peer.state(), set);
      if (volume?.id !== id || volume.inSync.includes(self) || volume.damage !== undefined) return false;
      return holder() !== undefined && holder() !== self;
    };
    await pollUntil(() => isDropped() || holder() === self, {
      everyMs: POLL_MS,
      timeoutMs: DROP_MS,
      clock,
      signal: closing,
    });
    if (!isDropped()) throw new TaskOrgError('refused', "the volume still needs this machine's copy");
  }

  async #stopInIsolation(set: DataSetId, replicaId: ReplicaId, container: ContainerAccess): Promise<void> {
    const { driver, supervisor } = this.#ctx;
    const state = driver.peer.state();
    const task = ownerOf(state, set)?.task;
    if (task === undefined || task.specVersion !== parseReplicaId(replicaId)?.specVersion)
      throw new TaskOrgError('refused', 'its task has changed since it started');
    if (!canBeIsolated(state, task))
      throw new TaskOrgError('refused', 'it can reach more than its network and volumes');
    const isolated = await container.isolate(this.#within(CALL_MS));
    supervisor.forget(replicaId);
    if (!(await isolated.stop(task.spec.stopSignal, Math.min(task.spec.stopGraceMs, LONGEST_GRACE_MS))))
      throw new TaskOrgError('refused', 'it did not exit within its stop grace');
  }

  #within(ms: number): AbortSignal {
    return AbortSignal.any([this.#ctx.closing, AbortSignal.timeout(ms)]);
  }
}
