import { createHash } from 'node:crypto';
import type { Collected } from '#ports/chunk-store.ts';
import { collectChunks, graceMsOf } from './garbage-collection.ts';
import type { BlobDeps, BlobUser, Collector } from './types.ts';

// A collection reads every index and lists every chunk, which is four million files for a terabyte. So it runs at once only when
// somebody has removed data. What retention releases waits until it is worth the cost.

const CHECK_MS = 10 * 60_000;
/** A chunk is safe to delete this long after its last use: its pin lasts for up to 20 minutes, which is longer than the grace period. */
const PINNED_MS = 21 * 60_000;
/** The pause after a collection, as a multiple of its duration. */
const PAUSE_FACTOR = { routine: 100, removal: 4 } as const;
/** Also finds garbage that nothing ever named and that the sample of the store's size misses. */
const MAX_PAUSE_MS = 86_400_000;
const RETRY_MS = 60_000;
/** A store that has grown by this share of its remaining space is collected without the routine pause. */
const GROWTH_SHARE = 0.1;

interface LastCollection extends Collected {
  readonly endedAt: number;
  readonly tookMs: number;
  readonly usedBytes: number;
  /** A hash of what the users listed before it began. */
  readonly names: string;
}

export function createCollector(deps: BlobDeps, users: () => readonly BlobUser[]): Collector {
  const { clock, store } = deps;
  let last: LastCollection | undefined;
  let checkAt = clock.mono() + CHECK_MS;
  let restUntil = Number.NEGATIVE_INFINITY;
  /** The latest removal, until a collection has run late enough to delete all of its chunks. */
  let removal: { readonly at: number; isCounted: boolean } | undefined;

  /** A write that began before the removal extends the grace period, and so delays this time until the write ends. */
  const ripeAt = (removedAt: number): number => removedAt + Math.max(PINNED_MS, graceMsOf(deps, users()));
  const removalDueAt = (): number =>
    removal === undefined ? Number.POSITIVE_INFINITY : Math.max(restUntil, removal.isCounted ? ripeAt(removal.at) : 0);
  const pauseEnd = ({ endedAt, tookMs }: LastCollection): number =>
    endedAt + Math.min(PAUSE_FACTOR.routine * tookMs, MAX_PAUSE_MS);

  async function isRoutineDue(signal: AbortSignal): Promise<boolean> {
    // The chunks of the last blob outlast its record.
    const hasChunks = last === undefined ? deps.hadChunks === true : last.kept > 0;
    if (!hasChunks && !users().some((user) => user.inUse())) return false;
    if (last === undefined || clock.mono() >= last.endedAt + MAX_PAUSE_MS) return true;
    const { usedBytes, availableBytes } = await store.usage(signal);
    if (clock.mono() < pauseEnd(last) && usedBytes - last.usedBytes < GROWTH_SHARE * availableBytes) return false;
    return last.deferredBytes > 0 || usedBytes !== last.usedBytes || (await namesOf(users())) !== last.names;
  }

  return {
    noteRemoval: () => {
      removal = { at: clock.mono(), isCounted: false };
    },
    isCollectionDue: async (signal) => {
      if (users().some((user) => user.isWriting?.())) return false;
      if (clock.mono() >= removalDueAt()) return true;
      if (clock.mono() < checkAt) return false;
      checkAt = clock.mono() + CHECK_MS;
      return await isRoutineDue(signal);
    },
    collect: async (signal) => {
      const [begunAt, covered] = [clock.mono(), removal];
      const isRipe = covered !== undefined && begunAt >= ripeAt(covered.at);
      let retryMs = RETRY_MS;
      try {
        const names = await namesOf(users());
        const collected = await collectChunks(deps, users(), signal);
        const { usedBytes } = await store.usage(signal);
        last = { ...collected, names, usedBytes, endedAt: clock.mono(), tookMs: clock.mono() - begunAt };
        checkAt = last.endedAt + CHECK_MS;
        retryMs = 0;
        if (covered !== undefined) covered.isCounted = true;
        if (isRipe && removal === covered) removal = undefined;
      } finally {
        restUntil = clock.mono() + Math.max(retryMs, PAUSE_FACTOR.removal * (clock.mono() - begunAt));
      }
    },
    pendingRelease: () => {
      const until = (at: number): number => Math.round(Math.max(0, at - clock.mono()));
      if (removal?.isCounted === false) return { bytes: null, inMs: until(restUntil) };
      if (last === undefined || last.deferredBytes === 0) return undefined;
      const routineAt = Math.max(checkAt, pauseEnd(last), last.endedAt + PINNED_MS);
      return { bytes: last.deferredBytes, inMs: until(removal === undefined ? routineAt : removalDueAt()) };
    },
  };
}

async function namesOf(users: readonly BlobUser[]): Promise<string> {
  const sum = createHash('sha256');
  for (const user of users) {
    const { roots = [], storedHere = [], indexes = [] } = (await user.snapshots?.()) ?? {};
    sum.update(JSON.stringify([user.chunks?.(), [...roots], [...storedHere], [...indexes]]));
  }
  return sum.digest('hex');
}
