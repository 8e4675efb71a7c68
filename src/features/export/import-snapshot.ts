import type { BackupRecord, ChunkId } from '../../model/backups.ts';
import type { Frame } from '../../model/framing.ts';
import type { TaskRecord } from '../../model/records.ts';
import { takeChunks } from '../../storage/transfer/chunk-exchange.ts';
import type { ForeignChunks } from '../../storage/blobs/open-blobs.ts';
import type { BackupService } from '../backup/service.ts';

/**
 * Imports another cluster's snapshot as the data of a stopped slot: restores it, then captures it again under this
 * cluster's key. `chunks` must contain every chunk below `root`.
 */
export async function importSnapshot(
  importFiles: BackupService['importFiles'],
  { store, trees }: ForeignChunks,
  to: { readonly task: TaskRecord; readonly slot: number; readonly root: ChunkId },
  chunks: AsyncIterable<Frame>,
  signal: AbortSignal,
): Promise<Pick<BackupRecord, 'root' | 'files' | 'sizeBytes'>> {
  await takeChunks(store, chunks, signal);
  const names = await trees.parts(to.root, signal);
  const change = async (parts: Parameters<typeof trees.restore>[1]): Promise<void> => {
    await trees.restore(to.root, parts, signal);
  };
  return await importFiles(to.task, to.slot, { onNewest: false, names, change }, signal);
}
