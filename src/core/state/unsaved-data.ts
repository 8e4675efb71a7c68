import { dataSetOf } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { NodeId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';
import { PROTECTION_VERSION } from '#model/task-replication.ts';
import { shortId } from '#model/terminal-text.ts';
import { lastHolder } from './apply-slots.ts';
import { dataLocation, dataSetLocation } from './data-location.ts';
import { isReplicationOff, mayOwnLastingData, ownsLastingVolumes } from './default-protection.ts';
import { peerName } from './peer-name.ts';
import { jobOf } from './preemption.ts';
import { replicatedVolumes } from './replicated-volumes.ts';
import { isShuttingDown, SHUTDOWN_WAIT_VERSION } from './shutdown.ts';
import type { ClusterState, TaskSlot } from './types.ts';

// Volumes that are not replicated have their newest writes on one machine. Unless the owner has chosen a failover from a backup,
// the slot continues only there, or after a hand-over with a final backup. That choice is about failures, so a shutdown never
// costs writes either way.

/** Whether the slot must not go back to a backup, or start without its volumes. */
export function keepsEveryWrite(state: ClusterState, task: TaskRecord, slot: number): boolean {
  const { name, backup, replication } = task.spec;
  if (replication === undefined ? !ownsLastingVolumes(state, task) : !clusterSupports(state, PROTECTION_VERSION))
    return false;
  const set = dataSetOf(name, slot);
  const data = dataSetLocation(state, set);
  if (data.kind === 'replicated') return false;
  if (replication === undefined)
    return !isReplicationOff(state, task.spec) || (backup !== undefined && data.newest === undefined);
  // The volume is being filled. Only a conversion fills it from anything newer than a backup.
  const { active, base } = replicatedVolumes.get(state, set) ?? {};
  return active === undefined && base === undefined && task.update !== undefined;
}

/** Whether the task has data that a shutdown of its machine would leave behind, unless a final backup succeeds. */
export function waitsAfterShutdown(state: ClusterState, task: TaskRecord): boolean {
  const { backup, replication, onNodeLoss } = task.spec;
  if (replication !== undefined || onNodeLoss === 'wait') return false;
  if (backup === undefined) return ownsLastingVolumes(state, task);
  return (
    mayOwnLastingData(task.spec) && clusterSupports(state, SHUTDOWN_WAIT_VERSION) && jobOf(state, task.id) === undefined
  );
}

/** The machine that the slot depends on, because it may have writes that no other machine has. */
export function machineWithUnsavedData(state: ClusterState, { task, slot }: TaskSlot): NodeId | undefined {
  if (slot.saved) return undefined;
  const waitsAlways = keepsEveryWrite(state, task, slot.slot);
  // An evacuation answers a failure, even if the faulty machine is then switched off.
  const isEvacuated = slot.state.kind === 'closed' && slot.state.evacuate === true;
  if (!waitsAlways && (isEvacuated || !waitsAfterShutdown(state, task))) return undefined;
  // With a forced recovery the operator has decided to continue without the missing machines.
  if (slot.generation.epoch < (state.cluster?.epoch ?? 0)) return undefined;
  const hasBackups = task.spec.backup !== undefined;
  // Without backups, only `migrate --without-data` moves it.
  if (slot.state.kind === 'closed' && (hasBackups ? slot.state.released : slot.state.move)) return undefined;
  const node = hasBackups ? dataLocation(state, task, slot).places?.ranLast : lastHolder(task, slot);
  if (node === undefined || !state.peers.has(node)) return undefined;
  return waitsAlways || isShuttingDown(state, node) ? node : undefined;
}

/** Why the slot waits for `node`, and how to continue without it. */
export function describeUnsavedData(
  state: ClusterState,
  { task, slot }: TaskSlot,
  node: NodeId,
): { problem: string; next: string } {
  const { name, replicas } = task.spec;
  const machine = peerName(state, node);
  const set = dataSetOf(name, slot.slot);
  const newest = task.spec.backup && dataSetLocation(state, set).newest;
  if (newest === undefined)
    return {
      problem: `waits for ${machine}, which has the only copy of its volumes`,
      next: `to start without them: task-org node rm ${machine}`,
    };
  const time = `${new Date(newest.at).toISOString().slice(0, 19)}Z`;
  const why = isShuttingDown(state, node)
    ? 'which shut down without a last backup'
    : 'because its volumes are not replicated';
  const restore = `task-org restore ${replicas > 1 ? set : name} --backup ${shortId(newest.root)}`;
  return {
    problem: `waits for ${machine}, ${why}`,
    next: `to go on from the last backup, without what was written after ${time}: ${restore}`,
  };
}
