import { excludedFrom } from '#core/backup/exclusions.ts';
import { isAway } from '#core/state/descriptors.ts';
import { holdersWithOwn } from '#core/backup/whole-backups.ts';
import { sharedCopyMachines } from '#core/state/followers.ts';
import type { ClusterView } from '#core/master/cluster-view.ts';
import { planSuccessors } from '#core/master/successors.ts';
import { couldGoOn } from '#core/master/what-if.ts';
import { expectedBytes } from '#core/state/adoptions.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { activeVolume, type VolumeRecord } from '#core/state/replicated-volumes.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { PeerDriver } from '#driver/peer-driver.ts';
import { type DataSetId, newestBackup } from '#model/backups.ts';
import { isSmallMachine } from '#model/facts.ts';
import type { NodeId } from '#model/ids.ts';
import { DEFAULT_REPLICATION, MIN_VOLUME_BYTES, type ReplicationPolicy } from '#model/task-replication.ts';
import type { Clock } from '#ports/clock.ts';
import { type Absence, awaitedMachines, isWorthWaiting, trackAbsence } from '../core/absence.ts';
import { planCopies, siblingsOf } from '../core/plan.ts';
import type { MountSettings, MountView } from '../server/control.ts';
import type { Recoveries } from './recoveries.ts';
import { UnfinishedCopies } from './unfinished-copies.ts';

/** Volumes of one primary machine that may be resynced at a time, unless it is a small machine or has fewer cores. */
const MAX_RESYNCS = 2;
/** A machine that cannot be connected to for this long is passed over for AVOID_MS, if there is another. */
const FAILING_MS = 5000;
const AVOID_MS = 600_000;
/** A copy is moved only if the task could not have run there for this long. An engine's restart must not cause a resync. */
const UNFIT_MS = 120_000;
/** A copy is moved for room only if its task has had none there for this long. */
const NO_ROOM_MS = 10_000;
/** It is not moved back for that reason within this time. */
const NO_RETURN_MS = 1_800_000;

interface Memory {
  targets: readonly NodeId[];
  /** The last one that was known: it outlives the task's record, and a conversion back. */
  policy: ReplicationPolicy;
  readonly errorSince: Map<NodeId, number>;
  readonly avoidedUntil: Map<NodeId, number>;
  /** When the task could last have run on each machine. */
  readonly fittedAt: Map<NodeId, number>;
  unfinished?: UnfinishedCopies;
  absence?: Absence | undefined;
  noRoomSince?: number | undefined;
  /** When a copy was last free to leave each machine for lack of room. */
  readonly leftAt: Map<NodeId, number>;
}

/** Works out the settings of this machine's mounts, and remembers what the choice of copies needs over time. */
export class Planner {
  readonly #driver: PeerDriver;
  readonly #clock: Clock;
  readonly #memory = new Map<DataSetId, Memory>();
  readonly #recoveries: Recoveries;
  readonly #dataDir: string | undefined;

  constructor(driver: PeerDriver, clock: Clock, recoveries: Recoveries, dataDir?: string) {
    this.#dataDir = dataDir;
    this.#recoveries = recoveries;
    this.#driver = driver;
    this.#clock = clock;
  }

  forget(set: DataSetId): void {
    this.#memory.delete(set);
  }

  /** The server reports a resync only once it has connected. Until then, all volumes that lack a copy would begin one together. */
  #isAboutToResync(set: DataSetId, state: ClusterState): boolean {
    const { targets = [], errorSince } = this.#memory.get(set) ?? {};
    const volume = activeVolume(state, set);
    return targets.some((node) => volume?.inSync.includes(node) === false && !errorSince?.has(node));
  }

  /** `isOthersTurn`: another volume is being resynced, and copies move for room one at a time. */
  #roomFor(set: DataSetId, volume: VolumeRecord, memory: Memory, view: ClusterView, isOthersTurn: boolean) {
    const now = this.#clock.mono();
    const targetsOf = (other: string) => this.#memory.get(other as DataSetId)?.targets ?? [];
    const plan = planSuccessors(view, volume.primary, { targetsOf });
    const hasRoom = (node: NodeId): boolean => plan.hasRoom(set, node);
    const members = volume.inSync.filter((node) => node !== volume.primary);
    // A machine that restarts or is suspected is left out of the plan, but has not lost its room.
    const isAway = (node: NodeId): boolean =>
      view.condition(node).kind === 'unsure' || view.state.peers.get(node)?.maintenance !== undefined;
    const isShort = members.some(view.isAlive) && !members.some((node) => hasRoom(node) || isAway(node));
    memory.noRoomSince = isShort ? (memory.noRoomSince ?? now) : undefined;
    // A move is complete, and the copy without room is the one to drop.
    if (!isShort && members.length >= memory.policy.copies) return hasRoom;
    // One copy with room is enough for a failover.
    if (!isShort) return (node: NodeId): boolean => members.includes(node) || hasRoom(node);
    const isMoving = memory.targets.some((node) => !members.includes(node) && hasRoom(node));
    if (!isMoving && (isOthersTurn || now < (memory.noRoomSince ?? now) + NO_ROOM_MS))
      return (node: NodeId): boolean =>
        members.includes(node) || (members.length < memory.policy.copies - 1 && hasRoom(node));
    if (plan.successorOf(set) !== undefined) for (const node of members) memory.leftAt.set(node, now);
    return (node: NodeId): boolean =>
      hasRoom(node) && now > (memory.leftAt.get(node) ?? Number.NEGATIVE_INFINITY) + NO_RETURN_MS;
  }

  #awaitedBy(set: DataSetId, volume: VolumeRecord, memory: Memory, view: ClusterView, usedBytes: number): NodeId[] {
    const now = this.#clock.mono();
    const awaited = awaitedMachines(view, volume, memory.policy);
    memory.absence = trackAbsence(memory.absence, view, awaited, now);
    // A volume reports its size only once it is mounted.
    const sizeBytes = usedBytes || (newestBackup(view.state.dataSets.get(set))?.sizeBytes ?? 0);
    return memory.absence !== undefined && isWorthWaiting(memory.absence, sizeBytes, now) ? awaited : [];
  }

  /** `fallback` applies while the task has no policy. */
  settingsFor(
    set: DataSetId,
    volume: VolumeRecord,
    mounts: readonly MountView[],
    fallback?: ReplicationPolicy,
  ): MountSettings {
    const view = this.#driver.clusterView();
    const now = this.#clock.mono();
    const owner = ownerOf(view.state, set);
    const memory: Memory = this.#memory.get(set) ?? {
      targets: [],
      policy: DEFAULT_REPLICATION,
      errorSince: new Map(),
      leftAt: new Map(),
      avoidedUntil: new Map(),
      fittedAt: new Map(volume.inSync.map((node) => [node, now])),
    };
    this.#memory.set(set, memory);
    memory.policy = owner?.task.spec.replication ?? fallback ?? { ...memory.policy, ...volume.atRest, minCopies: 1 };
    const { status, damage } = mounts.find((mount) => mount.set === set) ?? {};
    if (memory.unfinished?.id !== volume.id) memory.unfinished = new UnfinishedCopies(volume.id, this.#dataDir);
    if (status !== undefined) memory.unfinished.note(volume, memory.policy.copies, status, now);
    for (const { node, state, error } of status?.copies ?? []) {
      if (error === '' || state === 'streaming') memory.errorSince.delete(node);
      else if (!memory.errorSince.has(node)) memory.errorSince.set(node, now);
      if (now - (memory.errorSince.get(node) ?? now) >= FAILING_MS) memory.avoidedUntil.set(node, now + AVOID_MS);
      if (state === 'streaming') memory.avoidedUntil.delete(node);
    }
    for (const node of [...memory.errorSince.keys(), ...memory.avoidedUntil.keys()]) {
      if (!memory.targets.includes(node) || !view.isAlive(node)) memory.errorSince.delete(node);
      // After a reboot it deserves another try, because it needs only what has changed.
      if (!view.isAlive(node) || now > (memory.avoidedUntil.get(node) ?? now)) memory.avoidedUntil.delete(node);
    }
    const slotState = owner?.slot.state;
    const move = slotState && 'move' in slotState ? slotState.move : undefined;
    const resyncing = mounts.filter(
      (mount) =>
        mount.status.copies.some(({ state }) => state === 'resyncing') ||
        (volume.active !== undefined && this.#isAboutToResync(mount.set, view.state)),
    );
    const { memoryBytes, cpus = MAX_RESYNCS } = view.facts.get(volume.primary)?.resources ?? {};
    const maxResyncs = isSmallMachine(memoryBytes) || cpus < MAX_RESYNCS ? 1 : MAX_RESYNCS;
    const isRecovering = this.#recoveries.of(set)?.hasFailedOver === true;
    const isOthersTurn = resyncing.some((mount) => mount.set !== set);
    const plan = planCopies({
      view,
      volume,
      policy: memory.policy,
      moveTo: move?.to ?? undefined,
      shared: owner ? sharedCopyMachines(view.state, owner.task) : [],
      siblings: siblingsOf(view.state, set),
      excluded: excludedFrom(view, set),
      isAway: (node) => owner !== undefined && isAway(view.state, owner.task.spec, node),
      current: memory.targets,
      failing: [...memory.avoidedUntil.keys()],
      // With too few copies the application waits, so such a volume never does.
      mayAdd:
        (resyncing.length < maxResyncs && !isRecovering) ||
        resyncing.slice(0, maxResyncs).some((mount) => mount.set === set) ||
        memory.policy.minCopies > 1 ||
        status?.copies.some(({ node, state }) => state === 'streaming' && !volume.inSync.includes(node)) === true,
      usedBytes: Math.max(status?.usedBytes ?? 0, expectedBytes(view.state, owner?.task.spec)),
      leftBytes: memory.unfinished.leftBytes,
      // The move would wait too.
      awaited: move ? [] : this.#awaitedBy(set, volume, memory, view, status?.usedBytes ?? 0),
      backupHolders: holdersWithOwn(view.state, set),
      hasLostBlocks: damage?.lost !== undefined,
      hasRoom: this.#roomFor(set, volume, memory, view, isOthersTurn),
      canRun: (node) => {
        const fits = owner === undefined || couldGoOn(view, owner.task, owner.slot, node);
        if (fits) memory.fittedAt.set(node, now);
        const isHolding = volume.inSync.includes(node) && view.state.peers.get(node)?.availability === 'active';
        return fits || (isHolding && now < (memory.fittedAt.get(node) ?? Number.NEGATIVE_INFINITY) + UNFIT_MS);
      },
    });
    memory.targets = plan.targets;
    const { revision, inSync, checkpoint } = volume;
    // The limit of a removed task is not known, and a file system cannot shrink.
    const sizeBytes = volume.atRest && !owner ? MIN_VOLUME_BYTES : (memory.policy.sizeBytes ?? null);
    return { record: { revision, inSync, checkpoint }, plan, sizeBytes };
  }
}
