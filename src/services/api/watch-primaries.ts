import { activeVolume, hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import type { DataSetId } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import type { ApiContext } from './context.ts';
import { nodeName } from './views.ts';

/**
 * Call this before a stop, and what it returns after `saveLastWrites`. That throws refused if a replicated volume's machine has failed in
 * between. The other copy has the last writes, and a backup gets them once the task has started there.
 */
export function watchPrimaries({ driver: { peer } }: ApiContext, sets: readonly DataSetId[]): () => void {
  const isAlive = (node: NodeId): boolean => node === peer.self || peer.members().get(node)?.status === 'alive';
  const watched = sets.filter((set) => {
    const volume = activeVolume(peer.state(), set);
    return volume !== undefined && isAlive(volume.primary);
  });
  return () => {
    for (const set of watched.filter((one) => hasUnsavedWrites(peer.state(), one))) {
      const volume = activeVolume(peer.state(), set);
      if (volume === undefined || isAlive(volume.primary) || !volume.inSync.some(isAlive)) continue;
      throw new TaskOrgError(
        'refused',
        `nothing was changed, because ${nodeName(peer, volume.primary)} failed before the last writes of ${set} were backed up`,
        { hint: 'the task starts with them on another machine; then run the command again' },
      );
    }
  };
}
