import { isPinnedReference } from '#model/image-pin.ts';
import { canRun, platformInConfig } from '#model/platform.ts';
import type { ChunkId } from '#model/backups.ts';
import { unreadableChunk } from '#model/chunk-id.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import { normalizeImage } from '#model/image-reference.ts';
import { GrowingList } from '#model/growing-list.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { hashText, rendezvousScore } from '#model/rendezvous.ts';
import type { Peer } from '#core/peer/peer.ts';
import type { Clock } from '#ports/clock.ts';
import { blocksOf, type ImageStore, type ImageOutline } from '#ports/images.ts';
import type { Log } from '#ports/log.ts';
import type { Transport } from '#ports/transport.ts';
import type { FastConnections } from '#services/fast/fast-connections.ts';
import { slices } from '#storage/transfer/chunk-exchange.ts';
import { wrongPlatform } from './choose-pins.ts';
import { fetchBlocks } from './fetch-blocks.ts';
import {
  type StreamingImage,
  type CountedLayer,
  createImageExchange,
  type ImageExchange,
  KEEP_BLOCKS_MS,
} from './image-exchange.ts';
import { emulatedPlatforms } from '#adapters/host/emulation.ts';

// Fetches images from the machines that have them. README.md describes the steps.

const TRANSFER_MS = 3_600_000;
/** Minimum time between progress reports, which may be forwarded to another machine. */
const PROGRESS_MS = 250;
/** The most exported images whose block lists are remembered. */
const MAX_PACKED = 64;
/** How often one transfer is retried after a block was found damaged on the local disk. */
const DAMAGED_BLOCK_RETRIES = 4;

/** Receives a short status for people, such as `fetching image 40 %`. */
export type OnTransfer = (words: string, percent: number) => void;

export interface ImageFetcher {
  readonly exchange: ImageExchange;
  /** Callers share one transfer, which is cancelled when the last of them aborts. `platform` is for a pull. Throws image_missing. */
  bring(reference: string, signal: AbortSignal, onProgress?: OnTransfer, platform?: string): Promise<void>;
  /** Loads the first image of a `docker save` archive under this tag, and under no other. */
  receive(reference: string, archive: AsyncIterable<Uint8Array>, signal: AbortSignal): Promise<void>;
  stop(): Promise<void>;
}

interface Transfer {
  readonly done: Promise<void>;
  readonly cancel: AbortController;
  readonly watchers: Set<OnTransfer>;
  last: readonly [string, number] | undefined;
}

interface Pack {
  readonly image: Promise<ImageOutline>;
  readonly blocks: GrowingList<ChunkId>;
}

const countBlocks = (layers: readonly CountedLayer[]): number =>
  layers.reduce((sum, { blockCount }) => sum + blockCount, 0);

export function createImageFetcher(deps: {
  readonly peer: Peer;
  readonly transport: Transport;
  readonly fast: Pick<FastConnections, 'connect' | 'expect'>;
  readonly imageStore: ImageStore;
  readonly clock: Clock;
  readonly log: Log;
  /** Whether to pull from the registry when no machine of the cluster can supply an image. */
  readonly registry: 'never' | 'fallback';
  /** Called when an image has arrived, so that other machines can be told. */
  readonly onArrived: () => void;
  readonly onPulled?: (reference: string, signal: AbortSignal) => Promise<void>;
}): ImageFetcher {
  const { peer, transport, imageStore, clock, log } = deps;
  const closing = new AbortController();
  const transfers = new Map<string, Transfer>();
  /** Keyed by the engine's image id. */
  const packs = new Map<string, Pack>();
  let inUse = 0;
  let cancelClear: (() => void) | undefined;

  /** Keeps the cached blocks while `work` runs and for KEEP_BLOCKS_MS afterwards. */
  async function using<T>(work: () => Promise<T>): Promise<T> {
    inUse++;
    cancelClear?.();
    try {
      return await work();
    } finally {
      inUse--;
      if (inUse === 0 && !closing.signal.aborted)
        cancelClear = clock.at((clock.mono() + KEEP_BLOCKS_MS) as MonoMs, () => {
          packs.clear();
          imageStore
            .clear(closing.signal)
            .catch((error: unknown) => log.warn({ error: String(error) }, 'cached image blocks could not be removed'));
        });
    }
  }

  async function missingOf(blocks: readonly ChunkId[], signal: AbortSignal): Promise<readonly ChunkId[]> {
    const missing: ChunkId[] = [];
    for (const some of slices(blocks, LIMITS.chunkIdsPerCall)) {
      const here = await imageStore.has(some, signal);
      missing.push(...some.filter((_, i) => here[i] !== true));
    }
    return missing;
  }

  /** Exports the image from the engine once for all requesters. Each block can be served as soon as it is stored. */
  function pack(reference: string, id: string): Pack {
    const image = Promise.withResolvers<ImageOutline>();
    const blocks = new GrowingList<ChunkId>();
    const started: Pack = { image: image.promise, blocks };
    const watcher = { onOutline: image.resolve, onBlocks: (some: readonly ChunkId[]) => blocks.add(some) };
    // Not the caller's signal, because later callers share this export.
    const limited = AbortSignal.any([closing.signal, AbortSignal.timeout(TRANSFER_MS)]);
    using(() => imageStore.pack(reference, limited, watcher)).then(
      (packed) => {
        image.resolve(packed);
        blocks.add(blocksOf(packed, 0).slice(blocks.items.length));
        blocks.end();
      },
      (error: unknown) => {
        if (packs.get(id) === started) packs.delete(id);
        image.reject(error);
        blocks.end(error);
      },
    );
    image.promise.catch(() => {});
    return started;
  }

  const opened = async ({ image, blocks }: Pack): Promise<StreamingImage> => ({ image: await image, blocks });

  const packed = (reference: string, signal: AbortSignal): Promise<StreamingImage> =>
    using(async () => {
      const id = await imageStore.find(reference, signal);
      if (id === undefined) throw new TaskOrgError('image_missing', `the image ${reference} is not on this machine`);
      const known = packs.get(id);
      if (known !== undefined && (await missingOf(known.blocks.items, signal)).length === 0) return opened(known);
      // Export again if blocks were damaged and set aside, unless a concurrent call has already started to.
      const newer = packs.get(id);
      if (newer !== undefined && newer !== known) return opened(newer);
      if (packs.size >= MAX_PACKED) packs.clear();
      const begun = pack(reference, id);
      packs.set(id, begun);
      return opened(begun);
    });
  const exchange = createImageExchange({ transport, fast: deps.fast, imageStore, clock, log, packed, using });

  /** A connected peer that has the image. All machines use the same order, so only one engine has to export it. */
  async function nextHolder(
    image: string,
    tried: ReadonlySet<NodeId>,
    signal: AbortSignal,
  ): Promise<NodeId | undefined> {
    const key = hashText(image);
    const untried = transport
      .connected()
      .filter((id) => !tried.has(id))
      .sort((a, b) => rendezvousScore(hashText(b), key) - rendezvousScore(hashText(a), key));
    const advertised = untried.find((id) =>
      peer
        .facts()
        .get(id)
        ?.images.some((one) => normalizeImage(one) === image),
    );
    if (advertised !== undefined) return advertised;
    const answers = await Promise.all(untried.map((id) => exchange.hasImage(image, id, signal)));
    return untried.find((_, i) => answers[i]);
  }

  /** Yields the blocks that are not stored locally, as their ids arrive. `onHere` gets the count of the rest. */
  async function* missingBlocks(
    blocks: AsyncIterable<readonly ChunkId[]>,
    onHere: (count: number) => void,
    signal: AbortSignal,
  ): AsyncGenerator<readonly ChunkId[], void, undefined> {
    const listed = new Set<ChunkId>();
    for await (const some of blocks) {
      const fresh = [...new Set(some)].filter((id) => !listed.has(id));
      for (const id of fresh) listed.add(id);
      const missing = await missingOf(fresh, signal);
      onHere(some.length - missing.length);
      yield missing;
    }
  }

  async function fetchFrom(holder: NodeId, image: string, report: OnTransfer, signal: AbortSignal): Promise<void> {
    report('waiting for the image', 0);
    const begun = clock.mono();
    const { image: wanted, blocks, others } = await exchange.describe(image, holder, signal);
    const describedAt = clock.mono();
    const platform = platformInConfig(new TextDecoder().decode(wanted.config));
    if (!canRun(process.arch, platform) && !emulatedPlatforms().includes(platform))
      throw wrongPlatform(image, [{ platform }], process.arch);
    const present = await imageStore.prepare(wanted, signal);
    const skipped = countBlocks(wanted.layers.slice(0, present));
    const total = countBlocks(wanted.layers) - skipped;
    let arrived = 0;
    let reportedAt = Number.NEGATIVE_INFINITY;
    const onHere = (count: number): void => {
      arrived += count;
      if (count === 0 || (clock.mono() - reportedAt < PROGRESS_MS && arrived < total)) return;
      reportedAt = clock.mono();
      const percent = Math.floor((arrived / total) * 100);
      report(`fetching image ${percent} %`, percent);
    };
    let fetchedAt = clock.mono();
    // The engine loads the blocks that have arrived while the rest are being fetched.
    await together(signal, [
      async (both) => {
        const missing = missingBlocks(blocks.from(skipped, both), onHere, both);
        const request = { self: peer.self, blocks: missing, holder, others, onBlock: () => onHere(1) };
        await fetchBlocks({ exchange, clock }, request, both);
        fetchedAt = clock.mono();
        report('loading image', 100);
      },
      (both) => imageStore.load(image, wanted, present, blocks.from(skipped, both), both),
    ]);
    const id = await imageStore.find(image, signal);
    // The cached blocks can serve other peers only if no layer was skipped. Otherwise a request needs an export.
    if (id !== undefined && present === 0) packs.set(id, { image: Promise.resolve(wanted), blocks });
    const took = {
      describeMs: describedAt - begun,
      fetchMs: fetchedAt - describedAt,
      loadMs: clock.mono() - fetchedAt,
    };
    log.info({ image, from: holder, blocks: total, layersHere: present, ...took }, 'image fetched');
  }

  async function transfer(image: string, report: OnTransfer, signal: AbortSignal, platform?: string): Promise<void> {
    if ((await imageStore.find(image, signal)) !== undefined) return;
    // An engine resolves a digest reference only for images that it pulled from a registry.
    const isTransferable = !image.includes('@');
    if (!isTransferable && deps.registry === 'never')
      throw new TaskOrgError('image_missing', `the image ${image} is not on this machine`, {
        hint: 'images named by a digest do not travel between machines: name it by a tag, or set images.registry: fallback',
      });
    const tried = new Set<NodeId>();
    let failure: unknown;
    let retries = 0;
    while (isTransferable) {
      // Looked up on every attempt, because more machines may have fetched the image since.
      const holder = await nextHolder(image, tried, signal);
      if (holder === undefined) break;
      tried.add(holder);
      try {
        return await fetchFrom(holder, image, report, signal);
      } catch (error) {
        signal.throwIfAborted();
        failure = error;
        log.warn({ image, from: holder, error: String(error) }, 'fetching an image from a peer failed');
        if (toTaskOrgError(error).code === 'disk_full') break;
        // A block was damaged on this disk and has been set aside: the holder is not at fault.
        if (unreadableChunk(error) !== undefined && ++retries <= DAMAGED_BLOCK_RETRIES) tried.delete(holder);
      }
    }
    if (deps.registry === 'fallback' && !isPinnedReference(image) && toTaskOrgError(failure).code !== 'disk_full') {
      report('pulling image from its registry', 0);
      await imageStore.pull(image, signal, (percent) => report(`pulling image ${percent} %`, percent), platform);
      return await deps.onPulled?.(image, signal);
    }
    if (failure !== undefined) throw failure;
    throw new TaskOrgError('image_missing', `no machine in reach has the image ${image}`, {
      hint: `load it on any one of them: docker load, or docker pull ${image}`,
    });
  }

  function begin(image: string, platform: string | undefined): Transfer {
    const cancel = new AbortController();
    const signal = AbortSignal.any([cancel.signal, closing.signal, AbortSignal.timeout(TRANSFER_MS)]);
    const watchers = new Set<OnTransfer>();
    const report: OnTransfer = (words, percent) => {
      started.last = [words, percent];
      for (const watcher of watchers) watcher(words, percent);
    };
    const done = Promise.resolve()
      .then(() => using(() => transfer(image, report, signal, platform)))
      .then(deps.onArrived)
      .finally(() => transfers.get(image) === started && transfers.delete(image));
    done.catch(() => {});
    const started: Transfer = { done, cancel, watchers, last: undefined };
    transfers.set(image, started);
    return started;
  }

  async function bring(
    reference: string,
    signal: AbortSignal,
    onProgress: OnTransfer = () => {},
    platform?: string,
  ): Promise<void> {
    const image = normalizeImage(reference);
    signal.throwIfAborted();
    const shared = transfers.get(image) ?? begin(image, platform);
    // A distinct function per caller, because two callers may pass the same one.
    const watcher: OnTransfer = (words, percent) => onProgress(words, percent);
    shared.watchers.add(watcher);
    if (shared.last !== undefined) watcher(...shared.last);
    const left = Promise.withResolvers<never>();
    const onAbort = (): void => left.reject(signal.reason);
    signal.addEventListener('abort', onAbort, { once: true });
    try {
      await Promise.race([shared.done, left.promise]);
    } finally {
      signal.removeEventListener('abort', onAbort);
      shared.watchers.delete(watcher);
      if (shared.watchers.size === 0) {
        shared.cancel.abort(new TaskOrgError('aborted', 'the image transfer was cancelled', { retryable: true }));
        if (transfers.get(image) === shared) transfers.delete(image);
      }
    }
  }

  return {
    exchange,
    bring,
    receive: (reference, archive, signal) =>
      using(async () => {
        const image = await imageStore.packArchive(archive, signal);
        const present = await imageStore.prepare(image, signal);
        await imageStore.load(reference, image, present, [blocksOf(image, present)], signal);
        deps.onArrived();
      }),
    stop: async () => {
      closing.abort();
      cancelClear?.();
      await Promise.allSettled([...transfers.values()].map(({ done }) => done));
      await imageStore.close();
    },
  };
}

/** Runs all of `works` concurrently. The first failure aborts the others. Settles when all have ended. */
async function together(
  signal: AbortSignal,
  works: readonly ((signal: AbortSignal) => Promise<void>)[],
): Promise<void> {
  const failed = new AbortController();
  const both = AbortSignal.any([signal, failed.signal]);
  await Promise.allSettled(
    works.map((work) =>
      // Only the first error is kept. Later ones are caused by the abort.
      work(both).catch((error: unknown) => failed.abort(error)),
    ),
  );
  if (failed.signal.aborted) throw failed.signal.reason;
}
