import { isPinnedReference } from '../../../model/image-pin.ts';
import { canRun, platformInConfig } from '../../../model/platform.ts';
import { wrongPlatform } from './image-tags.ts';
import type { ChunkId } from '../../../model/backups.ts';
import { unreadableChunk } from '../../../model/chunk-id.ts';
import { TaskOrgError, toTaskOrgError } from '../../../model/errors.ts';
import { normalizeImage } from '../../../model/image-reference.ts';
import { GrowingList } from '../../../model/growing-list.ts';
import type { MonoMs, NodeId } from '../../../model/ids.ts';
import { LIMITS } from '../../../model/limits.ts';
import { hashText, rendezvousScore } from '../../../model/rendezvous.ts';
import type { Peer } from '../../../core/peer/peer.ts';
import type { Clock } from '../../../ports/clock.ts';
import { blocksOf, type ImageStore, type ImageOutline } from '../../../ports/images.ts';
import type { Log } from '../../../ports/log.ts';
import type { Transport } from '../../../ports/transport.ts';
import { slices } from '../../../storage/transfer/chunk-exchange.ts';
import { fetchBlocks } from './fetch-blocks.ts';
import {
  type ComingImage,
  type CountedLayer,
  createImageExchange,
  type ImageExchange,
  KEEP_BLOCKS_MS,
} from './image-exchange.ts';
import { emulatedPlatforms } from '../../../adapters/host/emulation.ts';

// Brings images here from the machines that have them. README.md beside this file has the order of things.

/** Nobody waits longer for an image, whatever its size. */
const TRANSFER_MS = 3_600_000;
/** A percentage travels to whoever asked for the image, on another machine maybe: no oftener than people can read. */
const TELL_MS = 250;
/** Images whose blocks are here at once. */
const MAX_PACKED = 64;
/** Further attempts of one transfer after a block was found damaged here. */
const DAMAGED_BLOCK_RETRIES = 4;

/** What is done about an image, in a few words for people: `fetching image 40 %`. */
export type OnProgress = (words: string, percent: number) => void;

export interface ImageFetcher {
  readonly exchange: ImageExchange;
  /** Resolves when the image is here. Many who want one image share its transfer; it is called off when the last has left. Throws image_missing. */
  bring(reference: string, signal: AbortSignal, onProgress?: OnProgress): Promise<void>;
  stop(): Promise<void>;
}

interface Transfer {
  readonly done: Promise<void>;
  readonly callOff: AbortController;
  readonly watchers: Set<OnProgress>;
  waiting: number;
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
  readonly imageStore: ImageStore;
  readonly clock: Clock;
  readonly log: Log;
  /** Asked where no machine of the cluster has an image. */
  readonly registry: 'never' | 'fallback';
  /** An image has come: others should hear of it. */
  readonly onArrived: () => void;
}): ImageFetcher {
  const { peer, transport, imageStore, clock, log } = deps;
  const closing = new AbortController();
  const transfers = new Map<string, Transfer>();
  /** By the engine's id. */
  const packs = new Map<string, Pack>();
  let inUse = 0;
  let cancelClear: (() => void) | undefined;

  /** Keeps the blocks while `work` goes on, and for a while after it. */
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
            .catch((error: unknown) => log.warn({ error: String(error) }, 'image blocks stay'));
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

  /** Taken out of the engine once, for all who ask; its blocks are given away as soon as they are here. */
  function pack(reference: string, id: string): Pack {
    const image = Promise.withResolvers<ImageOutline>();
    const blocks = new GrowingList<ChunkId>();
    const started: Pack = { image: image.promise, blocks };
    const watcher = { onOutline: image.resolve, onBlocks: (some: readonly ChunkId[]) => blocks.add(some) };
    // Not the caller's signal: the next one may wait for it as well.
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

  const opened = async ({ image, blocks }: Pack): Promise<ComingImage> => ({ image: await image, blocks });

  const packed = (reference: string, signal: AbortSignal): Promise<ComingImage> =>
    using(async () => {
      const id = await imageStore.find(reference, signal);
      if (id === undefined) throw new TaskOrgError('image_missing', `the image ${reference} is not on this machine`);
      const known = packs.get(id);
      if (known !== undefined && (await missingOf(known.blocks.items, signal)).length === 0) return opened(known);
      // One whose blocks were damaged on disk, and set aside, is taken out of the engine once more.
      const newer = packs.get(id);
      if (newer !== undefined && newer !== known) return opened(newer);
      if (packs.size >= MAX_PACKED) packs.clear();
      const begun = pack(reference, id);
      packs.set(id, begun);
      return opened(begun);
    });
  const exchange = createImageExchange({ transport, imageStore, clock, log, packed, using });

  /** Who has the image and can be asked; everybody finds the same one first, so that it is taken out of one engine only. */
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
    const told = untried.find((id) =>
      peer
        .facts()
        .get(id)
        ?.images.some((one) => normalizeImage(one) === image),
    );
    if (told !== undefined) return told;
    const answers = await Promise.all(untried.map((id) => exchange.isThere(image, id, signal)));
    return untried.find((_, i) => answers[i]);
  }

  /** Those that are not here, as they become known; `onHere` is told how many others there were. */
  async function* lacking(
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

  async function fetchFrom(holder: NodeId, image: string, tell: OnProgress, signal: AbortSignal): Promise<void> {
    tell('waiting for the image', 0);
    const begun = clock.mono();
    const { image: wanted, blocks, others } = await exchange.describe(image, holder, signal);
    const describedAt = clock.mono();
    const platform = platformInConfig(new TextDecoder().decode(wanted.config));
    if (!canRun(process.arch, platform) && !emulatedPlatforms().includes(platform))
      throw wrongPlatform(image, [{ platform }], process.arch);
    const present = await imageStore.prepare(wanted, signal);
    const skipped = countBlocks(wanted.layers.slice(0, present));
    const total = countBlocks(wanted.layers) - skipped;
    let came = 0;
    let toldAt = Number.NEGATIVE_INFINITY;
    const onHere = (count: number): void => {
      came += count;
      if (count === 0 || (clock.mono() - toldAt < TELL_MS && came < total)) return;
      toldAt = clock.mono();
      const percent = Math.floor((came / total) * 100);
      tell(`fetching image ${percent} %`, percent);
    };
    let fetchedAt = clock.mono();
    // The engine takes what is there while the rest is on its way.
    await together(signal, [
      async (both) => {
        const missing = lacking(blocks.from(skipped, both), onHere, both);
        const gathering = { self: peer.self, blocks: missing, whole: holder, others, onBlock: () => onHere(1) };
        await fetchBlocks({ exchange, clock }, gathering, both);
        fetchedAt = clock.mono();
        tell('loading image', 100);
      },
      (both) => imageStore.load(image, wanted, present, blocks.from(skipped, both), both),
    ]);
    const id = await imageStore.find(image, signal);
    // Without the lowest layers it is no source: then the engine is asked for it.
    if (id !== undefined && present === 0) packs.set(id, { image: Promise.resolve(wanted), blocks });
    const took = {
      describeMs: describedAt - begun,
      fetchMs: fetchedAt - describedAt,
      loadMs: clock.mono() - fetchedAt,
    };
    log.info({ image, from: holder, blocks: total, layersHere: present, ...took }, 'image fetched');
  }

  async function transfer(image: string, tell: OnProgress, signal: AbortSignal): Promise<void> {
    if ((await imageStore.find(image, signal)) !== undefined) return;
    // An engine knows such a name from registries only.
    const travels = !image.includes('@');
    if (!travels && deps.registry === 'never')
      throw new TaskOrgError('image_missing', `the image ${image} is not on this machine`, {
        hint: 'images named by a digest do not travel between machines: name it by a tag, or set images.registry: fallback',
      });
    const tried = new Set<NodeId>();
    let failure: unknown;
    let retries = 0;
    while (travels) {
      // Looked up each time: whoever fetched it meanwhile has it, too.
      const holder = await nextHolder(image, tried, signal);
      if (holder === undefined) break;
      tried.add(holder);
      try {
        return await fetchFrom(holder, image, tell, signal);
      } catch (error) {
        signal.throwIfAborted();
        failure = error;
        log.warn({ image, from: holder, error: String(error) }, 'the image did not come from there');
        if (toTaskOrgError(error).code === 'disk_full') break;
        // A block was damaged on this disk and has been set aside: the holder is not at fault.
        if (unreadableChunk(error) !== undefined && ++retries <= DAMAGED_BLOCK_RETRIES) tried.delete(holder);
      }
    }
    if (deps.registry === 'fallback' && !isPinnedReference(image) && toTaskOrgError(failure).code !== 'disk_full') {
      tell('pulling image from its registry', 0);
      return await imageStore.pull(image, signal, (percent) => tell(`pulling image ${percent} %`, percent));
    }
    if (failure !== undefined) throw failure;
    throw new TaskOrgError('image_missing', `no machine in reach has the image ${image}`, {
      hint: `load it on any one of them: docker load, or docker pull ${image}`,
    });
  }

  function begin(image: string): Transfer {
    const callOff = new AbortController();
    const signal = AbortSignal.any([callOff.signal, closing.signal, AbortSignal.timeout(TRANSFER_MS)]);
    const watchers = new Set<OnProgress>();
    const tell: OnProgress = (words, percent) => {
      started.last = [words, percent];
      for (const watcher of watchers) watcher(words, percent);
    };
    const done = Promise.resolve()
      .then(() => using(() => transfer(image, tell, signal)))
      .then(deps.onArrived)
      .finally(() => transfers.get(image) === started && transfers.delete(image));
    done.catch(() => {});
    const started: Transfer = { done, callOff, watchers, waiting: 0, last: undefined };
    transfers.set(image, started);
    return started;
  }

  async function bring(reference: string, signal: AbortSignal, onProgress: OnProgress = () => {}): Promise<void> {
    const image = normalizeImage(reference);
    signal.throwIfAborted();
    const shared = transfers.get(image) ?? begin(image);
    shared.waiting++;
    // One for each who waits, though two may pass the same function.
    const watcher: OnProgress = (words, percent) => onProgress(words, percent);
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
      if (--shared.waiting === 0) {
        shared.callOff.abort(new TaskOrgError('aborted', 'the image transfer was cancelled', { retryable: true }));
        if (transfers.get(image) === shared) transfers.delete(image);
      }
    }
  }

  return {
    exchange,
    bring,
    stop: async () => {
      closing.abort();
      cancelClear?.();
      await Promise.allSettled([...transfers.values()].map(({ done }) => done));
      await imageStore.close();
    },
  };
}

/** The first that fails ends the others; resolves or rejects when all have ended. */
async function together(
  signal: AbortSignal,
  works: readonly ((signal: AbortSignal) => Promise<void>)[],
): Promise<void> {
  const failed = new AbortController();
  const both = AbortSignal.any([signal, failed.signal]);
  await Promise.allSettled(
    works.map((work) =>
      // What comes after the first says only that it was ended.
      work(both).catch((error: unknown) => failed.abort(error)),
    ),
  );
  if (failed.signal.aborted) throw failed.signal.reason;
}
