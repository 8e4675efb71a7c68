import { excludedFrom } from '#core/backup/exclusions.ts';
import { runsOn } from '#core/backup/recovery-estimate.ts';
import { backupsStoredOn, liveRoots } from '#core/backup/repair.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import { trashedData } from '#core/state/trash.ts';
import { backupOf, type ChunkId, hasBackups, newestBackup } from '#model/backups.ts';
import type { MonoMs } from '#model/ids.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import type { BlobUser } from '#storage/blobs/types.ts';
import type { BackupContext } from './context.ts';
import { allStamps, isInVolume } from './volume-context.ts';

/** Keeps every recorded backup and branch, and the last snapshot of all data on this machine. */
export const backupBlobUser = (ctx: BackupContext, writingSince: () => MonoMs | undefined): BlobUser => ({
  inUse: () => ctx.peer.state().dataSets.size > 0 || trashedData.all(ctx.peer.state()).size > 0,
  writingSince,
  snapshots: async () => {
    const { peer, local } = ctx;
    const indexOnly = await indexOnlyRoots(ctx);
    const roots = liveRoots(peer.state());
    const storedHere = new Set(backupsStoredOn(peer.state(), peer.self).map((backup) => backup.root));
    const { dataSets, tasks } = peer.state();
    for (const set of dataSets.values())
      if (excludedFrom({ state: peer.state(), facts: peer.facts() }, set.id).includes(peer.self))
        for (const { root } of [...set.backups, ...set.branches]) if (!storedHere.has(root)) roots.delete(root);
    for (const { set, taskId, root, recorded } of await allStamps(ctx)) {
      const wasRemoved = recorded && !hasBackups(dataSets.get(set)) && isOffsiteOnly(tasks.get(taskId)?.spec);
      if (root !== null && !wasRemoved) roots.add(root);
    }
    // A restore in place compares the index of what a volume holds, even if that backup has been removed.
    for (const { saved, term, base = saved?.term === term ? saved.root : undefined } of replicatedVolumes
      .all(peer.state())
      .values())
      if (base !== undefined) roots.add(base);
    for (const { stamp } of await local.aside()) if (stamp.root !== null) roots.add(stamp.root);
    const indexes = indexOnly.filter((root) => !storedHere.has(root));
    for (const root of indexes) roots.delete(root);
    return { roots, storedHere, indexes };
  },
  holdersOf: (root) =>
    [...ctx.peer.state().dataSets.values(), ...trashedData.all(ctx.peer.state()).values()].flatMap(
      (set) => backupOf(set, root)?.holders ?? [],
    ),
});

/**
 * The backups of replicated volumes. A machine that does not hold one needs only its index, unless it is restoring it. A transfer to
 * this machine has a lease or pins.
 */
async function indexOnlyRoots(ctx: BackupContext): Promise<ChunkId[]> {
  const state = ctx.peer.state();
  const restored = new Set((await ctx.local.stamps()).map(({ root }) => root));
  return [...state.dataSets.values()]
    .filter(({ id }) => isInVolume(ctx, id))
    .flatMap((set) => {
      const isRestoring = newestBackup(set)?.chosen && runsOn(state, set) === ctx.peer.self;
      return isRestoring ? [] : [...set.backups, ...set.branches];
    })
    .filter(({ root }) => !restored.has(root))
    .map(({ root }) => root);
}
