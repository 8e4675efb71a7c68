import { mkdir, mkdtemp, rm } from 'node:fs/promises';
import { availableParallelism } from 'node:os';
import { join } from 'node:path';
import type { ChunkFilesOptions } from '../chunks/chunk-files.ts';
import { openChunkStore } from '../chunks/chunk-store.ts';
import { openImageStore } from '../images/image-store.ts';
import { openDirectoryTrees } from '../snapshots/directory-trees.ts';
import type { PeerSettings } from '../../model/config-schema.ts';
import type { ChunkStore } from '../../ports/chunk-store.ts';
import type { DataTrees } from '../../ports/data-trees.ts';
import type { ImageStore } from '../../ports/images.ts';

/** A temporary chunk store that uses another cluster's data keys. */
export interface ForeignChunks {
  readonly store: Pick<ChunkStore, 'accept' | 'flush'>;
  readonly trees: Pick<DataTrees, 'parts' | 'restore'>;
  /** Also deletes the chunks. */
  close(): Promise<void>;
}

/** Opens empty temporary stores that use another cluster's data keys. Closing one deletes it. */
export interface ForeignStores {
  chunks(dataKeys: readonly Uint8Array[]): Promise<ForeignChunks>;
  images(dataKeys: readonly Uint8Array[]): Promise<Pick<ImageStore, 'prepare' | 'accept' | 'load' | 'close'>>;
}

/** Stores for what comes out of an export, below `scratchDir`, which is emptied at every start of the agent. */
export function createForeignStores(scratchDir: string, settings: PeerSettings['data']): ForeignStores {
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
