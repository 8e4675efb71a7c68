import { dataKey } from '#core/state/keys.ts';
import { trashedData } from '#core/state/trash.ts';
import { type DataSetId, type DataSetRecord, newestBackup } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import type { NoticeBus } from '#services/api/context.ts';
import type { BackupContext } from './context.ts';

// Notices when somebody removes data, on whichever machine, so that its chunks are collected without the usual pause.

const PREFIX = dataKey('' as DataSetId);

const recordsOf = (set: DataSetRecord | undefined) => [...(set?.backups ?? []), ...(set?.branches ?? [])];

/** Retention does not count: it removes backups only together with recording a new one. */
function isRemoval(before: DataSetRecord, after: DataSetRecord | undefined, self: NodeId): boolean {
  if (after === undefined) return true;
  const isStoredHere = (set: DataSetRecord): boolean => recordsOf(set).some(({ holders }) => holders.includes(self));
  if (isStoredHere(before) && !isStoredHere(after)) return true;
  return newestBackup(before)?.root === newestBackup(after)?.root && recordsOf(after).length < recordsOf(before).length;
}

export function watchRemovals(
  notices: Pick<NoticeBus, 'subscribe'>,
  { peer, blobs }: Pick<BackupContext, 'peer'> & { readonly blobs: Pick<BackupContext['blobs'], 'noteRemoval'> },
): void {
  const seen = new Map(peer.state().dataSets);
  let trashedSets = trashedData.all(peer.state()).size;
  notices.subscribe((notice) => {
    if (notice.type !== 'records-changed') return;
    const { dataSets } = peer.state();
    const { size } = trashedData.all(peer.state());
    if (size < trashedSets) blobs.noteRemoval();
    trashedSets = size;
    const changed =
      notice.keys === 'all'
        ? [...seen.keys(), ...dataSets.keys()]
        : notice.keys.flatMap((key) => (key.startsWith(PREFIX) ? (key.slice(PREFIX.length) as DataSetId) : []));
    for (const id of changed) {
      const [before, after] = [seen.get(id), dataSets.get(id)];
      if (before !== undefined && isRemoval(before, after, peer.self)) blobs.noteRemoval();
      if (after === undefined) seen.delete(id);
      else seen.set(id, after);
    }
  });
}
