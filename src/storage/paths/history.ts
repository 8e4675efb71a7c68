import { posix } from 'node:path';
import { isBelow } from '#model/data-paths.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { NameTest } from '#model/name-patterns.ts';
import type { TreeEntry } from '#ports/data-trees.ts';
import { PAGE_ROWS, type SnapshotView, type Version } from '#model/snapshot-paths.ts';
import { differences, isSameVersion, lookUp } from './queries.ts';
import type { SnapshotReader } from './snapshot-reader.ts';
import { type Paging, sortedPage } from './sorted-page.ts';

// Searches all snapshots of a data set, the present first. A version names the oldest backup that has it, because the latest few
// can expire within a minute.

/** A sorted listing remembers the path of each deleted entry, which takes about 15 MB for this many. */
const MAX_SORTED = 100_000;

export interface OpenSnapshot {
  readonly view: SnapshotView;
  readonly reader: SnapshotReader;
}

/** A path that was restored from the snapshot with the id `backup` after the newest backup was taken. */
export interface Restored {
  readonly path: string;
  readonly backup: string;
}

export interface Versions {
  readonly items: Version[];
  readonly total?: number;
  readonly next?: string;
  readonly warnings: string[];
}

/** Returns warnings, so that one unreadable snapshot does not hide the others. */
async function visit(
  snapshots: readonly OpenSnapshot[],
  work: (one: OpenSnapshot) => Promise<void>,
): Promise<string[]> {
  const errors: string[] = [];
  for (const one of snapshots) await work(one).catch((error: unknown) => errors.push(toTaskOrgError(error).message));
  return errors.length === 0 ? [] : [`${errors.length} of the backups could not be searched: ${errors[0]}`];
}

/** How many more entries that `latest` lacks are in `older` than in `newer`. The cost follows the changes between those two. */
async function extraGained(
  older: SnapshotReader,
  newer: SnapshotReader,
  latest: SnapshotReader,
  path: string,
): Promise<number> {
  let gained = 0;
  for await (const one of differences(older, newer, path))
    if (one.change !== 'changed' && !(await lookUp(latest, one.path))) gained += one.change === 'removed' ? 1 : -1;
  return gained;
}

export async function versions(snapshots: readonly OpenSnapshot[], path: string): Promise<Versions> {
  const items: (Version & TreeEntry)[] = [];
  let latest: SnapshotReader | undefined;
  let previous: SnapshotReader | undefined;
  let extraEntries = 0;
  const warnings = await visit(snapshots, async ({ view, reader }) => {
    const entry = await lookUp(reader, path);
    if (entry === undefined) return;
    const same =
      entry.kind === 'directory'
        ? previous && (await differences(reader, previous, path).next()).done && items.at(-1)
        : items.find((one) => isSameVersion(one, entry));
    latest ??= reader;
    if (entry.kind !== 'directory') extraEntries = 0;
    else if (previous && !same) extraEntries += await extraGained(reader, previous, latest, path);
    if (!same) items.push({ ...entry, backup: view.id, lastSeen: view, ...(extraEntries > 0 && { extraEntries }) });
    else if (view.kind === 'backup' && same.modifiedAt === entry.modifiedAt) same.backup = view.id;
    previous = reader;
  });
  return { items, warnings };
}

/** The snapshot from which an entry has been restored, if any. A restore also makes the folders above its path. */
async function sourceOf(
  entry: string,
  restored: readonly Restored[],
  snapshots: readonly OpenSnapshot[],
): Promise<{ readonly reader: SnapshotReader; readonly isAbove: boolean } | undefined> {
  for (const { path, backup } of restored) {
    if (!isBelow(entry, path) && !isBelow(path, entry)) continue;
    const reader = snapshots.find(({ view }) => view.id === backup)?.reader;
    if (reader && (await lookUp(reader, entry))) return { reader, isAbove: !isBelow(entry, path) };
  }
  return undefined;
}

/**
 * The last version of each entry below a path that the present data lacks, latest first. A folder stands for all that it
 * ever held. Each snapshot is compared with the one before it in the list, so the cost follows the changes.
 * With `paging.sort`, it returns one page in that order. What has been `restored` counts as present.
 * With `isWanted`, it lists only the names that it accepts, also those inside a deleted folder.
 */
export async function deleted(
  [present, ...others]: readonly OpenSnapshot[],
  path: string,
  paging: Paging = {},
  restored: readonly Restored[] = [],
  isWanted: NameTest = () => true,
): Promise<Versions> {
  if (present === undefined) return { items: [], warnings: [] };
  const [found, folders, unchanged] = [new Set<string>(), new Set<string>(), new Set<string>()];
  const items: Version[] = [];
  const page = paging.sort ? sortedPage<Version>(paging) : { add: items.push.bind(items), result: () => ({ items }) };
  const most = paging.sort ? MAX_SORTED : PAGE_ROWS.most;
  let previous = present.reader;
  await previous.root();
  const warnings = await visit(others, async ({ view, reader }) => {
    let listed = '/';
    for await (const { change, ...entry } of differences(reader, previous, path)) {
      if (found.size >= most) return;
      if (isBelow(entry.path, listed)) continue;
      for (let at = entry.path; at !== '.'; at = posix.dirname(at)) {
        unchanged.delete(at);
        if (folders.has(at)) listed = at;
      }
      if (isBelow(entry.path, listed) || !isWanted(posix.basename(entry.path))) continue;
      if (change !== 'removed' || found.has(entry.path) || (await lookUp(present.reader, entry.path))) continue;
      const source = await sourceOf(entry.path, restored, others);
      if (source !== undefined) {
        // The entries of a folder that is back as a whole need no search of their own.
        if (!source.isAbove && (await differences(reader, source.reader, entry.path).next()).done) listed = entry.path;
        continue;
      }
      page.add({ ...entry, backup: view.id, lastSeen: view });
      for (const paths of [found, unchanged]) paths.add(entry.path);
      if (entry.kind === 'directory') folders.add(entry.path);
      listed = entry.path;
    }
    if (view.kind === 'backup')
      for (const version of page.result().items) if (unchanged.has(version.path)) version.backup = view.id;
    previous = reader;
  });
  if (found.size >= most)
    warnings.push(`only the latest ${found.size} are listed; look in a subfolder, or compare two backups`);
  return { ...page.result(), warnings };
}
