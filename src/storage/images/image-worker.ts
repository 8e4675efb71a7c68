import { once } from 'node:events';
import { addAbortSignal, PassThrough, type Readable } from 'node:stream';
import { rmSync, statfsSync } from 'node:fs';
import type { MessagePort } from 'node:worker_threads';
import type { ChunkId } from '#model/backups.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { GrowingList } from '#model/growing-list.ts';
import { formatBytes } from '#model/human-units.ts';
import type { StoredBytes } from '#ports/chunk-store.ts';
import type { ArrivedChunk, DirectKey, WantedChunks } from '#ports/direct-chunks.ts';
import type { Handover } from '#ports/fast-route.ts';
import type { ImageOutline, PackedImage } from '#ports/images.ts';
import { free } from '../chunks/free.ts';
import { type ChunkFilesOptions, type OpenChunkFiles, openChunkFiles } from '../chunks/chunk-files.ts';
import { storedForms } from '../chunks/transfer-buffers.ts';
import { framed } from '../chunks/unencrypted-format.ts';
import { DirectEnd } from '../transfer/direct-end.ts';
import { serve } from '#adapters/worker/serve.ts';
import { dockerClient } from '#adapters/docker/docker-client.ts';
import { EngineApi, runtimeFailed } from '#adapters/docker/engine-api.ts';
import {
  escapedReference,
  type InspectedImage,
  inspectImage,
  listImages,
} from '#adapters/docker/images/engine-images.ts';
import { imageInContainerd } from '#adapters/docker/images/content-store.ts';
import { imageDirectories, type StorageInfo, usesContainerdStore } from '#adapters/docker/images/engine-directories.ts';
import { imageArchive, layerBytes, oneByOne } from '#adapters/docker/images/image-archive.ts';
import { digestOf, manifestOf } from '#adapters/docker/images/image-manifest.ts';
import { imageInOverlay, type StoredImage, packStored } from '#adapters/docker/images/stored-image.ts';
import {
  findsImportedLayers,
  importLayer,
  removeImported,
  removeLeftovers,
} from '#adapters/docker/images/lowest-layer.ts';
import { type BlockSink, readSavedImage } from '#adapters/docker/images/saved-image.ts';
import { withoutZstdLayers } from '#adapters/docker/images/zstd-layers.ts';

/** An engine writes a whole image to disk before it sends the first byte, and reads a whole upload before it answers. */
const TRANSFER_MS = 3_600_000;
/** This many local images, newest first, are searched for layers shared with a new image. */
const MAX_INSPECTED_IMAGES = 256;
/** While an image is read, its blocks are reported in batches large enough to give every fetching peer some to request. */
const BLOCKS_PER_REPORT = 32;
/** An engine unpacks a layer beside the archive it was given, and a compressed layer unpacks to about three times its size. */
const DISK_FACTOR = { plain: 2, packed: 4 };
const SHORT_MS = 10_000;
/** Engine 28 reports this failure as progress, not as an error. */
const NOT_UNPACKED = 'Error unpacking image';

export interface ImageStoreOptions {
  /** Undefined: DOCKER_HOST, or the default socket. */
  readonly socketPath?: string;
  readonly blocks: ChunkFilesOptions;
}

export function serveImages(port: MessagePort, options: unknown): void {
  const methods = new ImageWorkerMethods(options as ImageStoreOptions);
  serve(port, methods, () => methods.close(), true);
}

interface Loading {
  readonly key: number;
  readonly reference: string;
  readonly image: ImageOutline;
  /** Lowest layers that the engine has already. */
  readonly present: number;
}

interface Info extends StorageInfo {
  /** RFC 3339. */
  readonly SystemTime?: string;
}

interface Nearest {
  readonly image: InspectedImage | undefined;
  /** The number of shared layers, counted from the lowest. */
  readonly shared: number;
}

/** The worker's side of `ImageStore`. */
export class ImageWorkerMethods {
  readonly #api: EngineApi;
  readonly #options: ChunkFilesOptions;
  /** Never flushed: only this thread uses the blocks, and they are deleted when it ends. */
  #files: OpenChunkFiles;
  readonly #direct: DirectEnd;
  readonly #blockLists = new Map<number, GrowingList<ChunkId>>();
  readonly #archives = new Map<number, PassThrough>();
  /** The engine's storage driver, set by `prepare`. */
  #driver: string | undefined;
  #leftoversRemoved: Promise<void> | undefined;
  /** Resolves when more blocks have arrived. */
  #nextBlocks = Promise.withResolvers<void>();

  constructor({ socketPath, blocks }: ImageStoreOptions) {
    this.#api = new EngineApi(socketPath);
    this.#options = { ...blocks, isCache: true, isUnencrypted: true };
    this.#files = this.#open();
    this.#direct = new DirectEnd((id) => this.#files.unverified(id));
  }

  #open(): OpenChunkFiles {
    rmSync(this.#options.dir, { recursive: true, force: true });
    return openChunkFiles(this.#options);
  }

  /**
   * Yields the outline, then the blocks in order. May throw at any point if the engine's files cannot be read; `save` is the
   * fallback.
   */
  async *readStored(
    image: InspectedImage,
    signal: AbortSignal,
  ): AsyncGenerator<ImageOutline | readonly ChunkId[], void, undefined> {
    const stored = await withoutZstdLayers(await this.#stored(image, signal, this.#images(signal)), signal);
    yield stored.outline;
    const blocks = new GrowingList<ChunkId>();
    let some: ChunkId[] = [];
    const report = (): void => {
      blocks.add(some);
      some = [];
    };
    const onBlock = (id: ChunkId): void => {
      if (some.push(id) >= BLOCKS_PER_REPORT) report();
    };
    this.#intoBlocks((sink) => packStored(stored, sink, signal, onBlock))
      .then(report)
      .then(
        () => blocks.end(),
        (error: unknown) => blocks.end(error),
      );
    yield* blocks.from(0, signal);
  }

  async #stored(
    image: InspectedImage,
    signal: AbortSignal,
    others?: AsyncIterable<InspectedImage>,
  ): Promise<StoredImage> {
    if (image.GraphDriver?.Data?.UpperDir !== undefined) return await imageInOverlay(image);
    const [contentDir = ''] = await imageDirectories(await this.#info(signal));
    return await imageInContainerd(image, contentDir, others);
  }

  /** Newest first. */
  async *#images(signal: AbortSignal): AsyncGenerator<InspectedImage, void, undefined> {
    for (const { id } of (await listImages(this.#api, signal)).slice(0, MAX_INSPECTED_IMAGES)) {
      const image = await inspectImage(this.#api, id, signal);
      if (image !== undefined) yield image;
    }
  }

  #info(signal: AbortSignal): Promise<Info> {
    return this.#engine('info', dockerClient(this.#api, { signal }).info());
  }

  /** Slower than `readStored`, but works with every engine, including a remote one. */
  async save(reference: string, signal: AbortSignal): Promise<PackedImage> {
    const image = dockerClient(this.#api, { signal, timeoutMs: TRANSFER_MS }).getImage(escapedReference(reference));
    const archive = await this.#engine(`image ${reference}`, image.get() as Promise<Readable>);
    try {
      return await this.#intoBlocks((sink) => readSavedImage(archive, sink));
    } finally {
      archive.destroy();
    }
  }

  /** Its bytes arrive through `addBytes`, under the same key. */
  async readArchive(key: number, signal: AbortSignal): Promise<PackedImage> {
    const archive = addAbortSignal(signal, new PassThrough());
    this.#archives.set(key, archive);
    try {
      return await this.#intoBlocks((sink) => readSavedImage(archive, sink));
    } catch (cause) {
      if (hasCode(cause, 'disk_full')) throw cause;
      throw new TaskOrgError('invalid_input', `expected the output of docker save: ${(cause as Error).message}`);
    } finally {
      this.#archives.delete(key);
      archive.destroy();
    }
  }

  /** Resolves when the reader takes more. No bytes end the archive. */
  async addBytes({ key, bytes }: { readonly key: number; readonly bytes?: Uint8Array }, signal: AbortSignal) {
    const archive = this.#archives.get(key);
    if (bytes === undefined) archive?.end();
    else if (archive?.write(bytes) === false) await once(archive, 'drain', { signal });
  }

  async #intoBlocks(read: (sink: BlockSink) => Promise<PackedImage>): Promise<PackedImage> {
    const files = this.#files;
    const store = async (plain: Uint8Array): Promise<ChunkId> => files.add(await framed(plain)).id;
    return await read({ store, load: (id) => files.load(id) });
  }

  async prepare(image: ImageOutline, signal: AbortSignal): Promise<number> {
    const { layers } = image;
    const info = await this.#info(signal);
    await (this.#leftoversRemoved ??= removeLeftovers(this.#api, Date.parse(info.SystemTime ?? '') - TRANSFER_MS));
    const nearest = await this.#nearest(
      layers.map(({ diffId }) => diffId),
      signal,
    );
    const inContainerd = usesContainerdStore(info);
    this.#driver = inContainerd ? undefined : info.Driver;
    const present = inContainerd ? await this.#sameBlobs(image, nearest, signal) : nearest.shared;
    const needed = manifestOf(image).layers.map(
      ({ digest, size }, i) => size * DISK_FACTOR[digest === layers[i]?.diffId ? 'plain' : 'packed'],
    );
    const neededBytes = needed.slice(present).reduce((sum, bytes) => sum + bytes, 0);
    for (const dir of await imageDirectories(info)) checkFreeSpace(dir, neededBytes);
    return present;
  }

  /** containerd needs a layer's exact blob, and may have the same layer only compressed, or compressed differently. */
  async #sameBlobs(wanted: ImageOutline, { image, shared }: Nearest, signal: AbortSignal): Promise<number> {
    if (image === undefined) return 0;
    let isExportable = true;
    const here = await this.#stored(image, signal).then(
      ({ outline }) => manifestOf(outline).layers,
      (error: unknown) => {
        isExportable = !hasCode(error, 'image_missing');
        return [];
      },
    );
    const differs = manifestOf(wanted).layers.findIndex(({ digest }, i) => i >= shared || digest !== here[i]?.digest);
    // An image whose blobs are not all here cannot be saved.
    if (differs === 0 && wanted.manifest === undefined && isExportable) await this.save(image.Id, signal);
    return differs < 0 ? wanted.layers.length : differs;
  }

  /** The local image with the longest common prefix of layers. An engine identifies a layer together with all layers below it. */
  async #nearest(diffIds: readonly string[], signal: AbortSignal): Promise<Nearest> {
    let best: Nearest = { image: undefined, shared: 0 };
    for await (const image of this.#images(signal)) {
      const layers = image.RootFS?.Layers ?? [];
      const differs = diffIds.findIndex((diffId, i) => layers[i] !== diffId);
      const shared = differs < 0 ? diffIds.length : differs;
      if (shared > best.shared) best = { image, shared };
    }
    return best;
  }

  /** The block ids arrive through `addBlocks`, under the same key. */
  async load({ key, reference, image, present }: Loading, signal: AbortSignal): Promise<void> {
    signal.addEventListener('abort', () => this.#wakeReaders(), { once: true });
    const blocks = new GrowingList<ChunkId>();
    this.#blockLists.set(key, blocks);
    const read = new Set<Uint8Array>();
    const readBlock = async (id: ChunkId): Promise<Uint8Array> => {
      const bytes = await this.#arrived(id, signal);
      read.add(bytes);
      return bytes;
    };
    const onSent = (piece: Uint8Array): void => {
      if (read.delete(piece)) free(piece);
    };
    let blockIds = oneByOne(blocks.from(0, signal));
    let imported: string | undefined;
    try {
      const [lowest] = image.layers;
      if (present === 0 && lowest !== undefined && findsImportedLayers(this.#driver)) {
        const call = { signal, timeoutMs: TRANSFER_MS };
        const tar = layerBytes(lowest, blockIds, readBlock);
        // If the import fails, the layer is loaded with the others, and that load reports any real problem.
        imported = await importLayer(this.#api, lowest.diffId, tar, onSent, call).catch(() => undefined);
        if (imported === undefined) blockIds = oneByOne(blocks.from(0, signal));
      }
      const known = imported === undefined ? present : 1;
      await this.#upload(reference, imageArchive(reference, image, known, blockIds, readBlock), onSent, signal);
      await this.#checkComplete(reference, image, signal);
    } catch (error) {
      await this.#removeBroken(reference, image);
      throw error;
    } finally {
      this.#blockLists.delete(key);
      if (imported !== undefined) await removeImported(this.#api, imported);
    }
  }

  /** An engine that uses containerd keeps the image's name even after it has rejected a layer. */
  async #removeBroken(reference: string, image: ImageOutline): Promise<void> {
    try {
      const left = await inspectImage(this.#api, reference, AbortSignal.timeout(SHORT_MS));
      if (left?.Id === digestOf(manifestOf(image).bytes)) await removeImported(this.#api, reference);
    } catch {
      // The caller reports the original error.
    }
  }

  /** Appends block ids to a running `load`. An empty list ends them. */
  addBlocks({ key, blocks }: { readonly key: number; readonly blocks: readonly ChunkId[] }): void {
    const list = this.#blockLists.get(key);
    if (blocks.length > 0) list?.add(blocks);
    else list?.end();
  }

  async #upload(
    reference: string,
    archive: AsyncIterable<Uint8Array>,
    onSent: (piece: Uint8Array) => void,
    signal: AbortSignal,
  ): Promise<void> {
    const call = { method: 'POST', path: '/images/load', query: { quiet: 1 }, signal, timeoutMs: TRANSFER_MS } as const;
    const answer = await this.#engine(`loading of ${reference}`, this.#api.upload(call, archive, onSent));
    if (answer.includes('"errorDetail"') || answer.includes(NOT_UNPACKED)) throw refused(reference, messageIn(answer));
  }

  /** Since version 28, an engine that uses containerd also accepts an image with missing layers. */
  async #checkComplete(reference: string, { layers }: ImageOutline, signal: AbortSignal): Promise<void> {
    const taken = (await inspectImage(this.#api, reference, signal))?.RootFS?.Layers ?? [];
    if (taken.length !== layers.length)
      throw refused(reference, `${taken.length} of ${layers.length} layers are there`);
  }

  /** Waits until the block is stored here. */
  async #arrived(id: ChunkId, signal: AbortSignal): Promise<Uint8Array> {
    for (; !this.#files.has(id); await this.#nextBlocks.promise) signal.throwIfAborted();
    return this.#files.load(id);
  }

  #wakeReaders(): void {
    this.#nextBlocks.resolve();
    this.#nextBlocks = Promise.withResolvers();
  }

  has(ids: readonly ChunkId[]): readonly boolean[] {
    return ids.map((id) => this.#files.has(id));
  }

  accept(blocks: readonly StoredBytes[]): void {
    try {
      for (const { id, stored } of blocks) this.#files.accept(id, stored);
    } finally {
      this.#wakeReaders();
    }
  }

  raw({ ids, maxBytes }: { readonly ids: readonly ChunkId[]; readonly maxBytes: number }) {
    return storedForms(this.#files, ids, maxBytes);
  }

  offerDirect(): DirectKey {
    return this.#direct.server.offer();
  }

  takeConnection(handover: Handover): Promise<boolean> {
    return this.#direct.server.take(handover);
  }

  fetchDirect(wanted: WantedChunks, signal: AbortSignal): AsyncGenerator<readonly ArrivedChunk[], void, undefined> {
    return this.#direct.fetch(wanted, (block) => this.accept([block]), signal);
  }

  clear(): void {
    this.#files.close();
    this.#files = this.#open();
  }

  close(): void {
    this.#direct.close();
    this.#files.close();
    rmSync(this.#options.dir, { recursive: true, force: true });
  }

  async #engine<T>(what: string, work: Promise<T>): Promise<T> {
    try {
      return await work;
    } catch (error) {
      throw runtimeFailed(error, what);
    }
  }
}

function checkFreeSpace(dir: string, neededBytes: number): void {
  let freeBytes: number;
  try {
    const disk = statfsSync(dir);
    freeBytes = disk.bavail * disk.bsize;
  } catch {
    return; // a remote engine, as in a virtual machine, reports a full disk itself
  }
  if (freeBytes < neededBytes)
    throw new TaskOrgError(
      'disk_full',
      `the image needs ${formatBytes(neededBytes)} on the engine's disk, ${formatBytes(freeBytes)} are free`,
      { hint: 'remove unused images: docker image prune' },
    );
}

const refused = (reference: string, why: string): TaskOrgError =>
  new TaskOrgError('runtime_failed', `the Docker Engine refused ${reference}: ${why}`, { retryable: true });

/** Extracts the error message from the engine's response. */
const messageIn = (answer: string): string => /"error":"((?:[^"\\]|\\.)*)"/.exec(answer)?.[1] ?? answer.slice(-500);
