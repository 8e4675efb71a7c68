import { inParallel } from '#driver/in-parallel.ts';
import type { Catalog, Pack, Place } from './catalog.ts';
import { type CheckedEntry, checkEntry, type Key } from './entries.ts';
import { REQUESTS_AT_ONCE } from './objects.ts';

/** Entries are read in batches of this size, with one request for each run of neighbours in a pack. */
const BATCH_BYTES = 8 * 1024 * 1024;
const BATCH_ENTRIES = 4096;
const BATCHES_AT_ONCE = 4;
/** Reading over a gap is cheaper than another request, up to this size and to BATCH_BYTES of gaps in a batch. */
const GAP_BYTES = 512 * 1024;
/** How often a batch lists the packs again, because a pruner may have moved its entries. */
const REFRESHES = 3;
/** Wrong bytes may be the fault of the connection, so they are read once more. */
const READS = 2;

export interface ReadResult {
  readonly key: Key;
  /** Undefined if no pack has an intact copy. */
  readonly entry: CheckedEntry | undefined;
}

/** Reads and checks entries, in the order of their keys. Marks each pack that returns wrong bytes twice as damaged. */
export async function* readEntries(catalog: Catalog, keys: Iterable<Key>): AsyncGenerator<ReadResult> {
  const ahead: Promise<readonly ReadResult[]>[] = [];
  try {
    for (const batch of batchesOf(catalog, keys)) {
      const reading = readBatch(catalog, batch);
      reading.catch(() => {}); // Thrown when its turn comes.
      ahead.push(reading);
      if (ahead.length === BATCHES_AT_ONCE) yield* await (ahead.shift() as typeof reading);
    }
    for (let next = ahead.shift(); next !== undefined; next = ahead.shift()) yield* await next;
  } finally {
    await Promise.allSettled(ahead);
  }
}

function* batchesOf(catalog: Catalog, keys: Iterable<Key>): Generator<readonly Key[]> {
  let batch: Key[] = [];
  let bytes = 0;
  for (const key of keys) {
    batch.push(key);
    // An entry that only a trailer names may have any size.
    bytes += catalog.places(key)[0]?.length ?? BATCH_BYTES / 16;
    if (bytes < BATCH_BYTES && batch.length < BATCH_ENTRIES) continue;
    yield batch;
    batch = [];
    bytes = 0;
  }
  if (batch.length > 0) yield batch;
}

async function readBatch(catalog: Catalog, keys: readonly Key[]): Promise<readonly ReadResult[]> {
  const wanted = keys.map((key) => ({ key, entry: undefined as CheckedEntry | undefined, tried: new Set<Pack>() }));
  const untried = () =>
    wanted.flatMap((want) => {
      const place = want.entry ? undefined : catalog.places(want.key).find(({ pack }) => !want.tried.has(pack));
      return place === undefined ? [] : [{ ...place, want }];
    });
  let hasVanished = false;
  for (let refreshes = 0; wanted.some(({ entry }) => entry === undefined);) {
    if (untried().length === 0) await catalog.searchFurther();
    const places = untried();
    if (places.length === 0) {
      if (!hasVanished || refreshes++ === REFRESHES) break;
      hasVanished = false;
      await catalog.refresh();
    }
    await inParallel(runsOf(places), REQUESTS_AT_ONCE, async ({ pack, offset, length, members }) => {
      for (const { want } of members) want.tried.add(pack);
      for (let reads = 0; reads < READS; reads++) {
        const bytes = await catalog.objects.read(pack.name, { offset, length });
        hasVanished ||= bytes === undefined;
        if (bytes === undefined) return;
        for (const { want, offset: at, length: size } of members)
          want.entry ??= checkEntry(want.key, bytes.subarray(at - offset, at - offset + size));
        if (members.every(({ want }) => want.entry !== undefined)) return;
      }
      pack.isDamaged = true;
    });
  }
  return wanted;
}

function runsOf<P extends Place>(places: P[]) {
  const runs: { pack: Pack; offset: number; length: number; members: P[] }[] = [];
  let gapBytes = 0;
  for (const place of places.sort((a, b) => a.pack.number - b.pack.number || a.offset - b.offset)) {
    const { pack, offset, length } = place;
    const run = runs.at(-1);
    const gap = run?.pack === pack ? Math.max(0, offset - run.offset - run.length) : Number.POSITIVE_INFINITY;
    if (run === undefined || gap > Math.min(GAP_BYTES, BATCH_BYTES - gapBytes)) {
      runs.push({ pack, offset, length, members: [place] });
      continue;
    }
    gapBytes += gap;
    run.length = offset + length - run.offset;
    run.members.push(place);
  }
  return runs;
}
