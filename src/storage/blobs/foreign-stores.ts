import { mkdir, mkdtemp, rm } from 'node:fs/promises';
import { availableParallelism } from 'node:os';
import { join } from 'node:path';
import type { ChunkFilesOptions } from '../chunks/chunk-files.ts';
import { openChunkStore } from '../chunks/chunk-store.ts';
import { openImageStore } from '../images/image-store.ts';
import { openDirectoryTrees } from '../snapshots/directory-trees.ts';
import type { PeerSettings } from '../../model/config-schema.ts';
import type { BackupApiContext } from '../../features/backup/routes/context.ts';

/** Stores for what comes out of an export, below `scratchDir`, which is emptied at every start of the agent. */
export function createForeignStores(scratchDir: string, settings: PeerSettings['data']): BackupApiContext['foreign'] {
  const optionsFor = async (dataKeys: readonly Uint8Array[]): Promise<ChunkFilesOptions> => {
    await mkdir(scratchDir, { recursive: true, mode: 0o700 });
    return {
      dir: join(await mkdtemp(join(scratchDir, 'f-')), 'chunks'),
      dataKeys,
      quotaBytes: settings.quotaBytes || null,
      ballastBytes: settings.keepFreeBytes || null,
      isCache: true,
    };
  };
  const remove = ({ dir }: ChunkFilesOptions): Promise<void> => rm(join(dir, '..'), { recursive: true, force: true });
  return {
    chunks: async (dataKeys) => {
      const chunks = await optionsFor(dataKeys);
      const store = openChunkStore(chunks);
      const dir = join(chunks.dir, '..', 'trees');
      const trees = openDirectoryTrees({ dir, chunks, captures: 1, restorers: availableParallelism() });
      const close = async (): Promise<void> => {
        await Promise.all([trees.close(), store.close()]);
        await remove(chunks);
      };
      return { store, trees, close };
    },
    images: async (dataKeys) => {
      const blocks = await optionsFor(dataKeys);
      const imageStore = openImageStore({ blocks });
      return {
        prepare: (image, signal) => imageStore.prepare(image, signal),
        accept: (some, signal) => imageStore.accept(some, signal),
        load: (...given) => imageStore.load(...given),
        close: async () => {
          await imageStore.close();
          await remove(blocks);
        },
      };
    },
  };
}
