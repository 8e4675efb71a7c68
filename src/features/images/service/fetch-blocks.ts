import type { ChunkId } from '../../../model/backups.ts';
import { TaskOrgError } from '../../../model/errors.ts';
import type { MonoMs, NodeId } from '../../../model/ids.ts';
import { hashText, rendezvousScore } from '../../../model/rendezvous.ts';
import type { Clock } from '../../../ports/clock.ts';
import type { ImageExchange } from './image-exchange.ts';

// Blocks from many sources at once. One has them all; others fetch the same image at the same time. Each takes its own part of the image
// from the first one, and the other parts from each other: what one machine has to give hardly grows with the number of those who want it.

/** In one stream: small enough that a source that dies sets nobody back. */
const BLOCKS_AT_ONCE = 8;
const STREAMS_FROM_WHOLE = 2;
/** Before somebody who had nothing new is asked again. */
const ASK_AGAIN_MS = 250;
/** When one of the others has given nothing for so long, its part is taken from the one that has all. */
const PATIENCE_MS = 5_000;

export interface BlockFetch {
  readonly self: NodeId;
  /** As they become known, in the order in which they are wanted. */
  readonly blocks: AsyncIterable<readonly ChunkId[]>;
  /** Has all of them. */
  readonly whole: NodeId;
  /** May have some. */
  readonly others: readonly NodeId[];
  readonly onBlock: (id: ChunkId) => void;
}

/** Resolves when all are here. Rejects when the one that has them all fails; what came by then stays. */
export async function fetchBlocks(
  deps: { readonly exchange: Pick<ImageExchange, 'take'>; readonly clock: Clock },
  { self, blocks, whole, others, onBlock }: BlockFetch,
  signal: AbortSignal,
): Promise<void> {
  const { exchange, clock } = deps;
  const partOf = partsOf([self, ...others]);
  /** Nobody is bringing these. Each with whose part it is. */
  const open = new Map<ChunkId, NodeId>();
  let isListed = false;
  let underWay = 0;
  const begunAt = clock.mono();
  const gaveAt = new Map<NodeId, number>();
  /** Whether a block is to be taken from the one that has all. */
  const isForUs = (id: ChunkId): boolean => {
    const node = open.get(id) ?? self;
    return node === self || clock.mono() - (gaveAt.get(node) ?? begunAt) >= PATIENCE_MS;
  };
  const over = new AbortController();
  const until = AbortSignal.any([signal, over.signal]);
  let wake = Promise.withResolvers<void>();
  const changed = (): void => {
    wake.resolve();
    wake = Promise.withResolvers<void>();
  };
  const isDone = (): boolean => isListed && open.size === 0 && underWay === 0;

  async function list(): Promise<void> {
    for await (const some of blocks) {
      for (const id of some) open.set(id, partOf(id));
      changed();
    }
    isListed = true;
    changed();
  }

  /** Aborted when nothing is heard for too long: what a machine was asked for that has lost power is asked of nobody else meanwhile. */
  function patience(): { readonly signal: AbortSignal; readonly heard: () => void; readonly end: () => void } {
    const lost = new AbortController();
    const giveUp = (): void =>
      lost.abort(new TaskOrgError('unreachable', 'a source has fallen silent', { retryable: true }));
    let end = (): void => {};
    const heard = (): void => {
      end();
      end = clock.at((clock.mono() + PATIENCE_MS) as MonoMs, giveUp);
    };
    heard();
    return { signal: lost.signal, heard, end: () => end() };
  }

  /** Takes them off the list; those that did not come are put back. How many came. */
  async function bring(ids: readonly ChunkId[], source: NodeId): Promise<number> {
    const missing = new Set(ids);
    for (const id of ids) open.delete(id);
    underWay++;
    const waiting = source === whole ? undefined : patience();
    const came = (id: ChunkId): void => {
      waiting?.heard();
      if (missing.delete(id)) onBlock(id);
    };
    try {
      await exchange.take(ids, source, came, waiting ? AbortSignal.any([until, waiting.signal]) : until);
    } finally {
      waiting?.end();
      underWay--;
      for (const id of missing) open.set(id, partOf(id));
      changed();
    }
    return ids.length - missing.size;
  }

  async function fromWhole(): Promise<void> {
    while (!isDone()) {
      until.throwIfAborted();
      const ids = first(open.keys(), BLOCKS_AT_ONCE, isForUs);
      if (ids.length > 0) {
        if ((await bring(ids, whole)) < ids.length)
          throw new TaskOrgError('not_found', 'a source lacks blocks that it advertised');
      } else await Promise.race([wake.promise, pause(clock, ASK_AGAIN_MS, until)]);
    }
  }

  /** Ends without a word when it fails: the others go on. */
  async function fromOther(source: NodeId): Promise<void> {
    while (!isDone()) {
      until.throwIfAborted();
      // Its own part it has first. Of the others it gives what it has by then.
      const part = first(open.keys(), BLOCKS_AT_ONCE, (id) => open.get(id) === source);
      const ids = part.length > 0 ? part : first(open.keys(), BLOCKS_AT_ONCE);
      if (ids.length > 0 && (await bring(ids, source)) > 0) gaveAt.set(source, clock.mono());
      else await pause(clock, ASK_AGAIN_MS, until);
    }
  }

  const abandoned = Promise.withResolvers<never>();
  const onAbort = (): void => abandoned.reject(signal.reason);
  signal.addEventListener('abort', onAbort, { once: true });
  const helping = others
    .filter((id) => id !== self && id !== whole)
    .map((id) => fromOther(id).catch(() => gaveAt.set(id, Number.NEGATIVE_INFINITY)));
  try {
    signal.throwIfAborted();
    await Promise.race([
      abandoned.promise,
      Promise.all([list(), ...Array.from({ length: STREAMS_FROM_WHOLE }, fromWhole)]),
    ]);
  } finally {
    signal.removeEventListener('abort', onAbort);
    over.abort(new TaskOrgError('aborted', 'the blocks are here, or come from elsewhere'));
    changed();
    await Promise.all(helping);
  }
}

/** Who takes a block from the one that has all: everybody finds the same, and each has about as many. */
function partsOf(nodes: readonly NodeId[]): (id: ChunkId) => NodeId {
  const hashes = [...new Set(nodes)].map((node) => [node, hashText(node)] as const);
  return (id) => {
    const key = hashText(id);
    let best: readonly [node: NodeId, score: number] = [nodes[0] as NodeId, -1];
    for (const [node, hash] of hashes) {
      const score = rendezvousScore(hash, key);
      if (score > best[1]) best = [node, score];
    }
    return best[0];
  };
}

function first<T>(all: Iterable<T>, count: number, isGood: (one: T) => boolean = () => true): readonly T[] {
  const some: T[] = [];
  for (const one of all) {
    if (some.length >= count) break;
    if (isGood(one)) some.push(one);
  }
  return some;
}

function pause(clock: Clock, ms: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) return resolve();
    const cancel = clock.at((clock.mono() + ms) as MonoMs, () => resolve());
    signal.addEventListener(
      'abort',
      () => {
        cancel();
        resolve();
      },
      { once: true },
    );
  });
}
