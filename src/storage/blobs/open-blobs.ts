import { existsSync } from 'node:fs';
import { rm } from 'node:fs/promises';
import { availableParallelism } from 'node:os';
import { dirname, join } from 'node:path';
import type { ClusterLogin } from '#adapters/docker/images/registry-credentials.ts';
import type { PeerSettings } from '#model/config-schema.ts';
import type { ImageStore } from '#ports/images.ts';
import type { Transport } from '#ports/transport.ts';
import type { FastConnections } from '#services/fast/fast-connections.ts';
import type { FeatureService } from '#services/feature-service.ts';
import type { ChunkFilesOptions } from '../chunks/chunk-files.ts';
import { openChunkStore } from '../chunks/chunk-store.ts';
import { layoutOf, shardsOf } from '../chunks/layout.ts';
import { watchRefusals } from '../chunks/quota.ts';
import { steadyTime } from '../chunks/steady-time.ts';
import { openImageStore } from '../images/image-store.ts';
import { SnapshotPaths } from '../paths/snapshot-paths.ts';
import { openDirectoryTrees } from '../snapshots/directory-trees.ts';
import { createChunkExchange, METHOD_DIRECT } from '../transfer/chunk-exchange.ts';
import { createDirectChannel } from '../transfer/direct-channel.ts';
import { createBlobService } from './blob-service.ts';
import { makeScratchDir } from './scratch.ts';
import { createSnapshotImports, type SnapshotImports } from './snapshot-imports.ts';
import { NEED_OF_CHUNK } from './space-keeper.ts';
import { streamCaptureWith } from './stream-capture.ts';
import type { BlobDeps, BlobService } from './types.ts';

export interface AgentBlobs extends BlobService, FeatureService {
  /** Opens the same store on a worker thread (`openChunkFiles`), which is where a feature puts and reads plain chunks. */
  readonly chunkOptions: ChunkFilesOptions;
  /** Reads and writes single paths of snapshots that need not be on this machine. */
  readonly paths: SnapshotPaths;
  /** Opens the cache of image blocks, which the caller closes. It has no holders or quota, because an engine can supply them again. */
  openImageCache(login: ClusterLogin): ImageStore;
  /** For data that is encrypted with another cluster's keys. `chunks` and `images` are temporary stores; closing one deletes it. */
  readonly foreign: {
    readonly snapshots: SnapshotImports;
    chunks(dataKeys: readonly Uint8Array[]): Promise<ForeignChunks>;
    images(dataKeys: readonly Uint8Array[]): Promise<Pick<ImageStore, 'prepare' | 'accept' | 'load' | 'close'>>;
  };
}

export type ForeignChunks = Pick<BlobDeps, 'store' | 'trees'> & { close(): Promise<void> };

/** Opens this machine's stores and empties the scratch directory. Worker threads start on first use. */
export async function openBlobs(
  deps: Pick<BlobDeps, 'peer' | 'isCurrent' | 'clock' | 'log'> & {
    readonly dataDir: string;
    readonly dataKeys: readonly Uint8Array[];
    readonly settings: PeerSettings;
    readonly transport: Transport;
    readonly fast: FastConnections;
  },
): Promise<AgentBlobs> {
  const { dataDir, dataKeys, settings, transport, clock, log } = deps;
  const limits = { quotaBytes: settings.data.quotaBytes || null, ballastBytes: settings.data.keepFreeBytes || null };
  const dir = join(dataDir, 'chunks');
  const chunkOptions = { dir, steadyMs: steadyTime(dir), dataKeys, ...limits };
  const scratchDir = join(dataDir, 'scratch');
  await rm(scratchDir, { recursive: true, force: true });
  const store = openChunkStore(chunkOptions);
  const trees = openTrees(chunkOptions);
  const direct = createDirectChannel({ ...deps, chunks: store, method: METHOD_DIRECT });
  const exchange = createChunkExchange({ transport, store, trees, clock, direct });

  async function temporary(dataKeys: readonly Uint8Array[]) {
    const parent = await makeScratchDir(scratchDir, 'f-');
    const options = { dir: join(parent, 'chunks'), dataKeys, ...limits, isCache: true };
    return { options, remove: () => rm(parent, { recursive: true, force: true }) };
  }

  const leasesFile = join(dir, 'leases.json');
  const streamCapture = streamCaptureWith(dataKeys);
  const hadChunks = existsSync(dir) && shardsOf(layoutOf(dir)).length > 0;
  const service = createBlobService({
    ...deps,
    store,
    trees,
    exchange,
    scratchDir,
    leasesFile,
    streamCapture,
    hadChunks,
    keepFreeBytes: settings.data.keepFreeBytes,
  });
  /** By use. Refusals come in bursts. */
  const makingRoom = new Set<string>();
  const refusals = watchRefusals(({ dir: storeDir, pendingBytes }) => {
    const use = storeDir === dir ? 'backup' : 'cache';
    if (!storeDir.startsWith(join(dataDir, '/')) || makingRoom.has(use)) return;
    makingRoom.add(use);
    const making = service.space.makeRoom(
      { use, bytes: NEED_OF_CHUNK.bytes + pendingBytes },
      new AbortController().signal,
    );
    void making.then(() => makingRoom.delete(use));
  });
  const imports = createSnapshotImports(chunkOptions);
  service.register(imports);
  const paths = new SnapshotPaths(service, chunkOptions);

  return {
    ...service,
    chunkOptions,
    paths,
    openImageCache: (login) => {
      const blocks = { dir: join(dataDir, 'images'), dataKeys, ...limits, quotaBytes: null };
      return openImageStore({ blocks }, log, login);
    },
    foreign: {
      snapshots: imports,
      chunks: async (keys) => {
        const { options, remove } = await temporary(keys);
        const [store, trees] = [openChunkStore(options), openTrees(options)];
        return { store, trees, close: () => Promise.all([trees.close(), store.close()]).then(remove) };
      },
      images: async (keys) => {
        const { options, remove } = await temporary(keys);
        const images = openImageStore({ blocks: options });
        return {
          prepare: (...args) => images.prepare(...args),
          accept: (...args) => images.accept(...args),
          load: (...args) => images.load(...args),
          close: () => images.close().then(remove),
        };
      },
    },
    onRequest: exchange.onRequest,
    onStream: exchange.onStream,
    stop: async () => {
      refusals.close();
      service.space.stop();
      await Promise.all([imports.close(), paths.close(), trees.close()]);
      await store.close();
    },
  };
}

const openTrees = (chunks: ChunkFilesOptions) =>
  openDirectoryTrees({
    dir: join(dirname(chunks.dir), 'trees'),
    chunks,
    captures: 1,
    restorers: availableParallelism(),
  });
