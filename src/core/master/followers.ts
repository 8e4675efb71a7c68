import { dataSetOf } from '#model/backups.ts';
import type { Command } from '#model/commands.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import type { PlacementRequest } from '../scheduling/types.ts';
import { followersByLeader, leaderOf, sharedCopyMachines, staysWithMachine } from '../state/followers.ts';
import { folderSetOf, tieOf } from '../state/folder-sets.ts';
import { tasksWith } from '../state/groups.ts';
import { activeVolume } from '../state/replicated-volumes.ts';
import type { ClusterState } from '../state/types.ts';
import type { MasterState, Pass } from './master-state.ts';
import type { MasterContext } from './types.ts';

// Keeps tasks with `runsWith`, and those of a folder set, on the machine of their leader: it is placed first, and they are placed or moved after it.

export const machineOf = (slot: SlotRecord | undefined): NodeId | undefined =>
  slot?.state.kind === 'assigned' ? slot.state.node : undefined;
export const moveOf = (slot: SlotRecord | undefined) => (slot?.state.kind === 'assigned' ? slot.state.move : undefined);

const holdsFolder = (state: ClusterState, id: TaskId): boolean =>
  tasksWith(state, 'folder').has(state.tasks.get(id)?.spec.name ?? '');

/** Marks the followers of every marked task. Those whose leader has stopped or is gone are marked once more. */
export function markFollowers(master: MasterState, { state }: MasterContext): void {
  const before = master.followers;
  master.followers = followersByLeader(state);
  // A folder set may be able to move once one of its tasks has changed or left it.
  for (const [leader, followers] of [...before, ...master.followers])
    if (followers.some(({ id }) => master.dirtyTasks.has(id)) && holdsFolder(state, leader))
      master.dirtyTasks.add(leader);
  for (const [leader, followers] of [...before, ...master.followers])
    if (master.dirtyTasks.has(leader) || !master.followers.has(leader))
      for (const { id } of followers) master.dirtyTasks.add(id);
}

/** The leader whose next machine a follower's slot has to wait for. */
export function awaitedLeader({ master, ctx, now }: Pass, task: TaskRecord, slot: SlotRecord): string | undefined {
  const leader = leaderOf(ctx.state, task);
  if (leader === undefined) return undefined;
  const isUp = (id: NodeId): boolean => master.condition(ctx, id, now).kind === 'ok';
  const stays = holdsFolder(ctx.state, leader.id) ? tieOf(ctx.state, task, isUp) : staysWithMachine(ctx.state, task);
  if (stays) return undefined;
  const node = machineOf(leader.slots[0]);
  const isSettled = node !== undefined && node !== machineOf(slot) && isUp(node);
  return isSettled ? undefined : leader.spec.name;
}

/** A follower prefers its leader's machine, and a leader one that has its followers or their replicated data. */
export function preferredMachine(
  { master, ctx, now }: Pick<Pass, 'master' | 'ctx' | 'now'>,
  task: TaskRecord,
  slot: SlotRecord,
): PlacementRequest['target'] {
  const { state } = ctx;
  const leader = leaderOf(state, task);
  const followers = master.followers.get(task.id);
  if ((leader ?? followers) === undefined) return undefined;
  const isUp = (node: NodeId): boolean => master.condition(ctx, node, now).kind === 'ok';
  const isInSet = folderSetOf(state, task) !== undefined;
  // The leader of a folder set is placed together with the whole set.
  if (isInSet ? leader === undefined : staysWithMachine(state, task)) return undefined;
  const tied = isInSet ? tieOf(state, task, isUp)?.node : undefined;
  if (tied !== undefined) return { to: tied, from: tied, must: true };
  const slotState = slot.state;
  const move = 'move' in slotState ? slotState.move : undefined;
  const from = 'node' in slotState && (slotState.kind === 'assigned' || move) ? slotState.node : undefined;
  if (leader !== undefined) {
    const to = machineOf(leader.slots[0]);
    // A follower that can stay where it is moves only to its leader, if need be after a copy was made there.
    return (
      to && { to, from: from ?? to, must: slotState.kind === 'assigned' && isUp(slotState.node), keepsPin: isInSet }
    );
  }
  if (move?.to) return undefined;
  const to = [
    ...(followers ?? []).flatMap(({ slots }) => machineOf(slots[0]) ?? []),
    ...sharedCopyMachines(state, task),
  ].find((node) => node !== from && isUp(node) && state.peers.get(node)?.availability === 'active');
  return to && { to, from: from ?? to, must: false };
}

/** A volume gets a new copy only from where it is mounted, and a follower does not mount it without its leader. */
function lacksCopyOn(state: ClusterState, { spec, slots }: TaskRecord, node: NodeId): boolean {
  const volume = activeVolume(state, dataSetOf(spec.name, 0));
  return volume !== undefined && volume.primary !== machineOf(slots[0]) && !volume.inSync.includes(node);
}

export type Move = Omit<Extract<Command, { type: 'slot.move' }>, 'by' | 'at'>;

export const moveTo = ({ id }: TaskRecord, slot: number, to: NodeId | null): Move => ({
  type: 'slot.move',
  taskId: id,
  slot,
  to,
});

/** The moves that bring leaders and followers together outside folder sets. No task is moved away from data that would stay behind. */
export function reunitingMoves(state: ClusterState, isAlive: (node: NodeId) => boolean): Move[] {
  const takesTasks = (node: NodeId | undefined): node is NodeId =>
    node !== undefined && isAlive(node) && state.peers.get(node)?.availability === 'active';
  return [...followersByLeader(state)].flatMap(([id, followers]) => {
    const leader = state.tasks.get(id);
    if (leader !== undefined && folderSetOf(state, leader) !== undefined) return [];
    const home = machineOf(leader?.slots[0]);
    if (leader === undefined || !takesTasks(home) || moveOf(leader.slots[0]) !== undefined) return [];
    const fixed = followers.filter((one) => staysWithMachine(state, one) || lacksCopyOn(state, one, home));
    if (!staysWithMachine(state, leader)) {
      const required = fixed.map(({ slots }) => machineOf(slots[0])).find(takesTasks);
      if (required !== undefined && required !== home) return moveTo(leader, 0, required);
      // A follower was asked to leave, by an operator or because its disk fails.
      const leaving = followers.flatMap(({ slots }) => slots).find((one) => machineOf(one) === home && moveOf(one));
      const to = moveOf(leaving)?.to;
      if (required === undefined && to !== undefined && (to === null || takesTasks(to))) return moveTo(leader, 0, to);
    }
    return followers
      .filter((one) => !fixed.includes(one))
      .flatMap((follower) =>
        follower.slots
          .filter((slot) => (machineOf(slot) ?? home) !== home && moveOf(slot)?.to !== home)
          .map(({ slot }) => moveTo(follower, slot, home)),
      );
  });
}
