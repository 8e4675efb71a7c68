import { join } from 'node:path';
import type { ChunkId } from '../../model/backups.ts';
import { chunkDigest } from '../../model/chunk-id.ts';
import type { Collected } from '../../ports/chunk-store.ts';
import type { StoreHost } from './host.ts';
import { codeOf, isChunkName, type Layout, pathOf, putBack, shardsOf } from './layout.ts';
import { diskBytes } from './quota.ts';

// Deletes chunks while other threads store and load. No lock: a chunk that may go is first moved aside, then its time is read once
// more. A writer who finds a chunk touches it, and looks whether it is still in its place. If it is, the touch came before the move:
// the collector sees it and puts the chunk back. If it is not, the writer stores the chunk anew. Nothing is written but names, one at a
// time in a directory that has room for it: it works on a full disk.

/** Files between two chances for others to use the thread. */
const STEP_FILES = 256;
const DAY_MS = 86_400_000;

export interface SweepRules {
  readonly isKept: (digest: Uint8Array) => boolean;
  /** Only what was last wanted before this time goes. */
  readonly beforeMs: number;
}

export function* sweep(layout: Layout, rules: SweepRules): Generator<void, Collected, undefined> {
  const { host } = layout;
  let deleted = 0;
  let freedBytes = 0;
  let kept = 0;
  let seen = 0;
  for (const shard of shardsOf(layout)) {
    for (const name of host.readdirSync(join(layout.dir, shard))) {
      if (!isChunkName(name)) continue;
      const freed = rules.isKept(chunkDigest(name)) ? undefined : sweepOne(layout, name, rules.beforeMs);
      if (freed === undefined) kept += 1;
      else {
        deleted += 1;
        freedBytes += freed;
      }
      if (++seen % STEP_FILES === 0) yield;
    }
  }
  for (const name of host.readdirSync(layout.spoiled)) {
    const stat = host.statSync(join(layout.spoiled, name), { throwIfNoEntry: false });
    // A damaged chunk is kept while nobody has sent a good one, as long as a good one would be: part of it may be all there is, and
    // its name says that it is missing.
    const isMissing = isChunkName(name) && timeOf(host, pathOf(layout, name)) === undefined;
    if (isMissing && (rules.isKept(chunkDigest(name)) || (stat?.mtimeMs ?? 0) >= rules.beforeMs)) continue;
    freedBytes += diskBytes(stat?.size ?? 0);
    host.rmSync(join(layout.spoiled, name), { force: true });
  }
  return { deleted, freedBytes, kept };
}

/** Bytes freed; undefined when it was wanted after all. */
function sweepOne(layout: Layout, id: ChunkId, beforeMs: number): number | undefined {
  const { host } = layout;
  const place = pathOf(layout, id);
  const time = timeOf(host, place);
  if (time === undefined || time >= beforeMs) {
    // Written under a clock that was wrong: from now on it ages like the others.
    if (time !== undefined && time > host.wall() + DAY_MS) {
      const now = new Date(host.wall());
      host.utimesSync(place, now, now);
    }
    return undefined;
  }
  const aside = join(layout.sweep, id);
  try {
    host.renameSync(place, aside);
    const stat = host.statSync(aside, { throwIfNoEntry: false });
    if (stat !== undefined && stat.mtimeMs < beforeMs) {
      host.rmSync(aside);
      return diskBytes(stat.size);
    }
    putBack(layout, id);
  } catch (cause) {
    // Another thread that opens the store puts back what it finds here.
    if (codeOf(cause) !== 'ENOENT') throw cause;
  }
  return undefined;
}

const timeOf = (host: StoreHost, path: string): number | undefined =>
  host.statSync(path, { throwIfNoEntry: false })?.mtimeMs;
