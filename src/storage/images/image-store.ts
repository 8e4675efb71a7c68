import { pullImage } from '../../adapters/docker/images/registry.ts';
import type { ChunkId } from '../../model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '../../model/errors.ts';
import type { StoredBytes, StoredForms } from '../../ports/chunk-store.ts';
import type { ArrivedChunk, DirectKey, WantedChunks } from '../../ports/direct-chunks.ts';
import type { Handover } from '../../ports/fast-route.ts';
import {
  blocksIn,
  blocksOf,
  type BlockStream,
  type ImageStore,
  type ImageOutline,
  type LocalImage,
  type PackedImage,
  type PackingWatcher,
} from '../../ports/images.ts';
import { type Log, SILENT_LOG } from '../../ports/log.ts';
import { toTransferable } from '../chunks/transfer-buffers.ts';
import { WorkerLink } from '../../adapters/worker/worker-link.ts';
import { EngineApi, imageMissing } from '../../adapters/docker/engine-api.ts';
import { type InspectedImage, inspectImage, listImages } from '../../adapters/docker/images/engine-images.ts';
import { flushImages } from '../../adapters/docker/images/flush-images.ts';
import type { ImageStoreOptions, ImageWorkerMethods } from './image-worker.ts';
import type { ClusterLogin } from '../../adapters/docker/images/registry-credentials.ts';

/** The worker thread starts with the first image transfer. */
export const openImageStore = (options: ImageStoreOptions, log: Log = SILENT_LOG, login?: ClusterLogin): ImageStore =>
  new ImageStoreOnWorker(options, log, login);

class ImageStoreOnWorker implements ImageStore {
  /** For quick queries from the main thread. */
  readonly #api: EngineApi;
  readonly #worker: WorkerLink<ImageWorkerMethods>;
  readonly #log: Log;
  readonly #login: ClusterLogin | undefined;
  #loads = 0;

  constructor(options: ImageStoreOptions, log: Log, login: ClusterLogin | undefined) {
    this.#login = login;
    this.#log = log;
    this.#api = new EngineApi(options.socketPath);
    this.#worker = new WorkerLink({ role: 'images', options });
  }

  list(signal: AbortSignal): Promise<readonly LocalImage[]> {
    return listImages(this.#api, signal);
  }

  async find(reference: string, signal: AbortSignal): Promise<string | undefined> {
    return (await inspectImage(this.#api, reference, signal))?.Id;
  }

  async pack(
    reference: string,
    signal: AbortSignal,
    watcher: PackingWatcher = { onOutline: () => {}, onBlocks: () => {} },
  ): Promise<PackedImage> {
    const image = await inspectImage(this.#api, reference, signal);
    if (image === undefined) throw imageMissing(reference);
    const reported: ChunkId[] = [];
    let hasManifest = false;
    const onOutline = (outline: ImageOutline): void => {
      hasManifest = outline.manifest !== undefined;
      watcher.onOutline(outline);
    };
    const onBlocks = (blocks: readonly ChunkId[]): void => {
      reported.push(...blocks);
      watcher.onBlocks(blocks);
    };
    try {
      return await this.#readStored(image, { onOutline, onBlocks }, signal);
    } catch (error) {
      const { code, message } = toTaskOrgError(error);
      // Once a manifest was announced, peers expect containerd's layers, and the plain tars from `save` would not match it.
      if (code === 'aborted' || code === 'disk_full' || hasManifest) throw error;
      this.#log.info({ image: reference, error: message }, 'cannot read the image from disk; using docker save');
    }
    const saved = await this.#worker.call('save', reference, signal);
    const blocks = blocksOf(saved, 0);
    if (reported.some((id, i) => id !== blocks[i]))
      throw new TaskOrgError(
        'runtime_failed',
        `the Docker Engine exported ${reference} with other layers than it stores`,
      );
    if (reported.length === 0) watcher.onOutline(saved);
    watcher.onBlocks(blocks.slice(reported.length));
    return saved;
  }

  async #readStored(image: InspectedImage, watcher: PackingWatcher, signal: AbortSignal): Promise<PackedImage> {
    let outline: ImageOutline | undefined;
    const blocks: ChunkId[] = [];
    for await (const item of this.#worker.stream('readStored', image, signal)) {
      if ('layers' in item) watcher.onOutline((outline = item));
      else {
        blocks.push(...item);
        watcher.onBlocks(item);
      }
    }
    if (outline === undefined) throw new TaskOrgError('internal', 'an image without an outline');
    let at = 0;
    const next = (sizeBytes: number): readonly ChunkId[] => blocks.slice(at, (at += blocksIn(sizeBytes)));
    return { ...outline, layers: outline.layers.map((layer) => ({ ...layer, blocks: next(layer.sizeBytes) })) };
  }

  async packArchive(archive: AsyncIterable<Uint8Array>, signal: AbortSignal): Promise<PackedImage> {
    const key = ++this.#loads;
    const over = new AbortController();
    const until = AbortSignal.any([signal, over.signal]);
    const feed = async (): Promise<void> => {
      for await (const bytes of archive) await this.#worker.call('addBytes', { key, bytes }, until);
      await this.#worker.call('addBytes', { key }, until);
    };
    return (await Promise.all([this.#worker.call('readArchive', key, until), feed()]).finally(() => over.abort()))[0];
  }

  prepare(image: ImageOutline, signal: AbortSignal): Promise<number> {
    return this.#worker.call('prepare', image, signal);
  }

  async load(
    reference: string,
    image: ImageOutline,
    present: number,
    blocks: BlockStream,
    signal: AbortSignal,
  ): Promise<void> {
    const key = ++this.#loads;
    const over = new AbortController();
    const until = AbortSignal.any([signal, over.signal]);
    const loading = this.#worker.call('load', { key, reference, image, present }, until);
    this.#addBlocks(key, blocks, until).catch((error: unknown) => over.abort(error));
    try {
      await loading;
    } catch (error) {
      // If the block list failed, that error is the cause.
      throw over.signal.aborted ? over.signal.reason : error;
    } finally {
      over.abort();
    }
    await this.#flush(reference, signal);
  }

  /** The image is usable even if this fails, as it does for a peer that may not open the engine's directory. */
  async #flush(image: string, signal: AbortSignal): Promise<void> {
    await flushImages(this.#api, signal).catch((error: unknown) =>
      this.#log.warn({ image, error: String(error) }, 'could not flush a new image to disk'),
    );
  }

  async #addBlocks(key: number, blockIds: BlockStream, signal: AbortSignal): Promise<void> {
    for await (const blocks of blockIds)
      if (blocks.length > 0) await this.#worker.call('addBlocks', { key, blocks }, signal);
    await this.#worker.call('addBlocks', { key, blocks: [] }, signal);
  }

  async pull(reference: string, signal: AbortSignal, onPercent?: (percent: number) => void): Promise<void> {
    await pullImage(this.#api, reference, signal, onPercent, this.#login);
    await this.#flush(reference, signal);
  }

  has(blocks: readonly ChunkId[], signal: AbortSignal): Promise<readonly boolean[]> {
    return this.#worker.call('has', blocks, signal);
  }

  accept(blocks: readonly StoredBytes[], signal: AbortSignal): Promise<void> {
    const { own, buffers } = toTransferable(blocks);
    return this.#worker.call('accept', own, signal, buffers);
  }

  raw(ids: readonly ChunkId[], maxBytes: number, signal: AbortSignal): Promise<StoredForms> {
    return this.#worker.call('raw', { ids, maxBytes }, signal);
  }

  offerDirect(signal: AbortSignal): Promise<DirectKey> {
    return this.#worker.call('offerDirect', undefined, signal);
  }

  takeConnection(handover: Handover, signal: AbortSignal): Promise<boolean> {
    return this.#worker.call('takeConnection', handover, signal);
  }

  fetchDirect(wanted: WantedChunks, signal: AbortSignal): AsyncIterable<readonly ArrivedChunk[]> {
    return this.#worker.stream('fetchDirect', wanted, signal);
  }

  clear(signal: AbortSignal): Promise<void> {
    return this.#worker.call('clear', undefined, signal);
  }

  close(): Promise<void> {
    return this.#worker.close();
  }
}
