import type { BackupRecord, ChunkId } from '../../../model/backups.ts';
import type { Frame } from '../../../model/framing.ts';
import type { TaskRecord } from '../../../model/records.ts';
import type { ChunkStore } from '../../../ports/chunk-store.ts';
import type { DataTrees } from '../../../ports/data-trees.ts';
import { takeChunks } from '../../../storage/transfer/chunk-exchange.ts';
import { importFiles } from './import-files.ts';
import type { BackupContext } from './context.ts';

/** A temporary chunk store that uses another cluster's data keys. */
export interface ForeignChunks {
  readonly store: Pick<ChunkStore, 'accept' | 'flush'>;
  readonly trees: Pick<DataTrees, 'parts' | 'restore'>;
  /** Also deletes the chunks. */
  close(): Promise<void>;
}

/**
 * Imports another cluster's snapshot as the data of a stopped slot: restores it, then captures it again under this
 * cluster's key. `chunks` must contain every chunk below `root`.
 */
export async function importSnapshot(
  ctx: BackupContext,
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
  return await importFiles(ctx, to.task, to.slot, { onNewest: false, names, change }, signal);
}
