import { logHasReached } from '#model/cluster-version.ts';
import type { NodeId } from '#model/ids.ts';
import { putPeer, putTask, withSlot } from './change.ts';
import type { Change, ClusterState } from './types.ts';

/** From this version on, a slot waits for a machine that has shut down without saving the slot's data. */
export const SHUTDOWN_WAIT_VERSION = 15;

/** Whether the machine has announced a shutdown, and has not returned since. */
export const isShuttingDown = (state: ClusterState, node: NodeId): boolean =>
  state.peers.get(node)?.maintenance === 'shutdown';

/** Call when a machine's shutdown ends. The slots that are still assigned to it will run there again, and write. */
export function forgetSavedAtShutdown(change: Change, node: NodeId): void {
  for (const { taskId, slot: index } of [...(change.state.assignments.get(node)?.values() ?? [])]) {
    const task = change.state.tasks.get(taskId);
    const record = task?.slots[index];
    if (task === undefined || record?.saved === undefined) continue;
    const { saved: _saved, ...slot } = record;
    putTask(change, task, withSlot(task, slot));
  }
}

/** An operator no longer expects the machine back from its shutdown. From now on it counts as failed. */
export function abandonShutdown(change: Change, node: NodeId): void {
  const peer = change.state.peers.get(node);
  if (peer?.maintenance !== 'shutdown' || !logHasReached(change.state, SHUTDOWN_WAIT_VERSION)) return;
  const { maintenance: _maintenance, ...record } = peer;
  putPeer(change, record);
  forgetSavedAtShutdown(change, node);
}
