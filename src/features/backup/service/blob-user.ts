import { backupsHeldBy, liveRoots } from '../../../core/backup/repair.ts';
import { replicatedVolumes } from '../../../core/state/replicated-volumes.ts';
import { backupOf } from '../../../model/backups.ts';
import type { BlobUser } from '../../../storage/blobs/types.ts';
import type { BackupContext } from './context.ts';
import { allStamps } from './volume-context.ts';

/** Keeps every recorded backup and branch, and the last snapshot of all data on this machine. */
export const backupBlobUser = (ctx: BackupContext, isWriting: () => boolean): BlobUser => ({
  inUse: () => ctx.peer.state().dataSets.size > 0,
  isWriting,
  snapshots: async () => {
    const { peer, local } = ctx;
    const roots = liveRoots(peer.state());
    const held = new Set(backupsHeldBy(peer.state(), peer.self).map((backup) => backup.root));
    for (const { root } of await allStamps(ctx)) if (root !== null) roots.add(root);
    // A restore in place compares the index of what a volume holds, even if that backup has been removed.
    for (const { saved, term, base = saved?.term === term ? saved.root : undefined } of replicatedVolumes
      .all(peer.state())
      .values())
      if (base !== undefined) roots.add(base);
    for (const { stamp } of await local.aside()) if (stamp.root !== null) roots.add(stamp.root);
    return { roots, held };
  },
  holdersOf: (root) => [...ctx.peer.state().dataSets.values()].flatMap((set) => backupOf(set, root)?.holders ?? []),
});
