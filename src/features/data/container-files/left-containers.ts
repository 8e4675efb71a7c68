import { hasLeftMachine, isSameService } from '#core/state/restarts.ts';
import { dataSetOf } from '#model/backups.ts';
import type { KeptContainer } from '#ports/container-layers.ts';
import { EXAMINE_MS, type FilesContext } from './context.ts';
import { awaitsStart, containerFiles, filesFor } from './core.ts';

// The stopped containers whose slot has gone to another machine. One with files is removed only if a later container has its files.

export function leftContainers({ driver: { peer }, layers }: FilesContext): KeptContainer[] {
  return (layers()?.kept() ?? []).filter(({ replica }) => hasLeftMachine(peer.state(), peer.self, replica));
}

/** Whether the slot's new machine may yet ask for the container's files. */
export function mayBeAskedFor({ driver: { peer } }: FilesContext, { replica }: KeptContainer): boolean {
  const task = peer.state().tasks.get(replica.taskId);
  const slot = task?.slots[replica.slot];
  if (task === undefined || slot === undefined || !isSameService(peer.state(), replica)) return false;
  return awaitsStart(peer.facts(), task, slot);
}

/** Removes the container or makes it a branch, unless it has the files that the slot's next container is to start with. */
export async function giveUp(ctx: FilesContext, { id, replica }: KeptContainer): Promise<void> {
  const state = ctx.driver.peer.state();
  const task = state.tasks.get(replica.taskId);
  const layers = ctx.layers();
  if (task === undefined || layers === undefined) return;
  const set = dataSetOf(task.spec.name, replica.slot);
  if (filesFor(state, set)?.container === id) return;
  const isDelivered = containerFiles.get(state, set)?.delivered.includes(id) === true;
  const found = isDelivered ? undefined : await layers.examine(id, AbortSignal.timeout(EXAMINE_MS));
  // What looks like data is a guess, so other files stay too, until the branch expires.
  await layers.release(id, found?.hasFiles ? 'branch' : 'removed');
  if (found?.dataPaths.length)
    ctx.log.warn({ set, container: id, paths: found.dataPaths }, 'a container with data is kept as a branch');
}
