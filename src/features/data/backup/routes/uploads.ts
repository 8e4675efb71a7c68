import { chmod, lchown, mkdir, rename, utimes } from 'node:fs/promises';
import { join, posix } from 'node:path';
import { inBackup, isBelow, partOf } from '#model/data-paths.ts';
import { membersOf } from '#model/databases.ts';
import { TaskOrgError } from '#model/errors.ts';
import { bytesOfName, printableOf } from '#model/file-names.ts';
import type { RestoreTarget } from '#model/restore-needs.ts';
import type { PathPlan } from '#model/snapshot-paths.ts';
import type { Capture, TreeEntry, Xattr } from '#ports/data-trees.ts';
import { saveLastWrites } from '#services/api/last-writes.ts';
import { prepareRestore } from '#services/api/restore-plan.ts';
import { untilGone } from '#services/api/stop-task.ts';
import type { SlotData } from '#services/api/views-data.ts';
import { unpackFiles } from '#services/archive/unpack.ts';
import type { ImportView } from '../schemas.ts';
import {
  graftOntoNewest,
  newestIn,
  originAfter,
  type PathChange,
  partsIn,
  storeCopies,
  type WriterContext,
} from '../service/import-files.ts';
import { importIntoSlot } from './import-slot.ts';
import { expectOwnData } from './own-data.ts';

// Turns an uploaded tar archive into a snapshot of only its entries, and that into the new data of a stopped task.

/** The key of the scan cache that uploads share. It is never read, because an upload has no previous snapshot. */
const SCAN_CACHE = 'laid-in';

type Archive = AsyncIterable<Uint8Array>;

interface PutQuery {
  readonly path?: string;
  readonly archive?: boolean;
  readonly contents?: boolean;
  readonly wholeDatabases?: boolean;
  readonly partOfDatabase?: boolean;
}

// Loaded on demand, because it brings the native bindings into this thread.
const setXattr = async (path: Buffer, xattr: Xattr): Promise<void> =>
  (await import('#storage/snapshots/tree.ts')).setKeptXattr(path, xattr);

/** Captures what `write` puts into a scratch directory, in which each of the parts is an empty directory. */
const captureWritten = (
  { blobs }: WriterContext,
  names: readonly string[],
  write: (dir: string) => Promise<unknown>,
  signal: AbortSignal,
): Promise<Capture> =>
  blobs.inScratch(names, async (parts, dir) => {
    for (const { path } of parts) await mkdir(path, { recursive: true });
    await write(dir);
    return await blobs.trees.capture({ set: SCAN_CACHE, parts, previous: null }, signal);
  });

/** For an archive whose names begin with their parts. It may hold only `paths`, what is below them, and the folders above them. */
function captureArchive(
  ctx: WriterContext,
  source: Archive,
  paths: readonly string[],
  signal: AbortSignal,
): Promise<Capture> {
  const accepts = (name: string): boolean => paths.some((path) => isBelow(name, path) || isBelow(path, name));
  const unpack = (dir: string) => unpackFiles(source, dir, { owner: 'kept', accepts, setXattr }, signal);
  return captureWritten(ctx, paths.map(partOf), unpack, signal);
}

export async function putFiles(
  ctx: WriterContext,
  slot: SlotData,
  query: PutQuery,
  source: Archive,
  signal: AbortSignal,
): Promise<ImportView> {
  const { id, task } = slot;
  if (task === undefined)
    throw new TaskOrgError('refused', `the task of ${id} was removed`, { hint: 'run one of that name first' });
  expectOwnData(task);
  const path = query.path === undefined ? undefined : printableOf(inBackup(task, query.path));
  if (path === undefined) {
    const stage = async () => {
      const backup = await replaceAll(ctx, slot, source, signal);
      // The task is stopped already, and must still be able to start.
      await prepareRestore(ctx, id, { set: id, ...backup });
      return backup;
    };
    return await ctx.blobs.paths.writing(() => importIntoSlot(ctx, task, slot.slot, { readsData: false, stage }));
  }
  const changes: PathChange[] = [];
  let plan: PathPlan | undefined;
  const ahead = async (targets: RestoreTarget[]): Promise<void> => {
    // What the path is decides where the files go, so the newest backup must have the last writes. `replaceData` reports a failure.
    await untilGone(ctx, task);
    await saveLastWrites(ctx, id);
    await ctx.driver.readCurrent();
    const change = await captureAt(ctx, slot, { ...query, path }, source, signal);
    changes.push(query.partOfDatabase ? change : await keepingDatabasesWhole(ctx, slot, change, query, signal));
    targets.push({ set: id, ...(await graftOntoNewest(ctx, slot, changes, signal)) });
  };
  const stage = async () => {
    const grafted = await graftOntoNewest(ctx, slot, changes, signal);
    plan = grafted.plan;
    return grafted;
  };
  const done = await ctx.blobs.paths.writing(() =>
    importIntoSlot(ctx, task, slot.slot, { readsData: true, ahead, stage }),
  );
  return { ...done, ...(plan && { plan }) };
}

/** The databases in an upload replace the present ones exactly. If that deletes files, it needs `wholeDatabases`. */
async function keepingDatabasesWhole(
  ctx: WriterContext,
  slot: SlotData,
  change: PathChange,
  { wholeDatabases }: PutQuery,
  signal: AbortSignal,
): Promise<PathChange> {
  const { paths } = ctx.blobs;
  const { root, path } = change;
  const upload = paths.of({ root, holders: [] });
  const { counts, items, databases } = await paths.call('plan', [paths.of(undefined), upload], { path }, signal);
  // A server's settings lie in its folder, but are no part of its data.
  const isSettings = items.every((one) => one.kind === 'directory' || one.path.endsWith('.conf'));
  if (isSettings && items.length === counts.added) return change;
  // A journal without its main file is no database.
  const exact = databases.filter((one) => one.files.includes(one.path)).flatMap(membersOf);
  const whole = await paths.call('plan', [paths.of(newestIn(ctx, slot)), upload], { path, exact }, signal);
  const ifPartial = 'copy all of its files, with --whole-database, which deletes those that the copy lacks';
  return { ...change, ifPartial, ...((wholeDatabases || whole.counts.removed === 0) && { exact }) };
}

async function replaceAll(ctx: WriterContext, slot: SlotData, source: Archive, signal: AbortSignal) {
  const { paths } = ctx.blobs;
  const [before, parts] = [newestIn(ctx, slot), await partsIn(ctx, slot, signal)];
  const { root, files, sizeBytes, newBytes } = await captureArchive(ctx, source, parts, signal);
  let isAddition = true;
  for (const path of parts) {
    const both = [paths.of(before), paths.of({ root, holders: [] })];
    const { counts } = await paths.call('plan', both, { path, deletes: true }, signal);
    isAddition = counts.changed + counts.removed === 0;
    if (!isAddition) break;
  }
  const holders = await storeCopies(ctx, slot, root, signal);
  return { root, files, sizeBytes, newBytes, holders, ...originAfter(ctx, before), isAddition };
}

/**
 * Unpacks as `docker cp` does. The backup's folders that the archive touches are first created empty, with their metadata, so
 * that new files inherit from them and conflict with them as they would in the whole volume.
 */
async function captureAt(
  ctx: WriterContext,
  slot: SlotData,
  { path, archive, contents }: PutQuery & { readonly path: string },
  source: Archive,
  signal: AbortSignal,
): Promise<PathChange> {
  const { paths } = ctx.blobs;
  const [parts, part] = [await partsIn(ctx, slot, signal, path), partOf(path)];
  const present = paths.of(newestIn(ctx, slot));
  const lookUp = (at: string) => paths.call('lookUp', [present], { path: at }, signal);
  const isFolder = async (at: string): Promise<boolean> => at === part || (await lookUp(at))?.kind === 'directory';
  const isThere = await isFolder(path);
  const folder = isThere ? path : posix.dirname(path);
  if (!(await isFolder(folder)))
    throw new TaskOrgError('refused', `${folder} is no directory in the backup`, {
      hint: "that is the task's present data; copy into a directory that it has, or copy the whole directory",
    });
  const into = isThere && !contents ? path : posix.dirname(path);
  const write = async (dir: string): Promise<void> => {
    const onDisk = (at: string): Buffer => Buffer.concat([Buffer.from(`${dir}/`), bytesOfName(at)]);
    /** Of the folders so far, whether the backup has them. Nothing below the others is looked up. */
    const seen = new Map([[folder, true]]);
    const beforeEntry = async (names: readonly string[]): Promise<void> => {
      for (const depth of names.keys()) {
        const at = posix.join(into, ...names.slice(0, depth + 1));
        if (seen.has(at)) continue;
        const entry = seen.get(posix.dirname(at)) ? await lookUp(at) : undefined;
        const isParent = depth < names.length - 1;
        if (entry?.kind === 'directory') await createFolder(entry, onDisk(at), dir);
        else if (entry && isParent)
          throw new TaskOrgError(
            'refused',
            `${names.join('/')} cannot be written: ${names[depth]} is no directory there`,
          );
        if (entry || isParent) seen.set(at, entry?.kind === 'directory');
      }
    };
    await mkdir(onDisk(folder), { recursive: true });
    const own = await lookUp(folder);
    if (own) await createFolder(own, onDisk(folder), dir);
    const kept = archive ? ({ owner: 'required', allTimes: true, setXattr } as const) : {};
    const renamed = into !== path && { top: bytesOfName(posix.basename(path)).toString() };
    await unpackFiles(source, onDisk(into).toString(), { ...kept, ...renamed, beforeEntry }, signal);
  };
  const { root } = await captureWritten(ctx, parts, write, signal);
  return { root, path: folder };
}

/** Replaces an empty directory, if there is one. The folder is made in `scratch`, where it inherits no default ACL. */
async function createFolder(
  { uid, gid, mode, modifiedAt, xattrs = [] }: TreeEntry,
  path: Buffer,
  scratch: string,
): Promise<void> {
  const made = join(scratch, 'folder');
  await mkdir(made);
  await rename(made, path);
  if (process.getuid?.() === 0) await lchown(path, uid, gid);
  for (const xattr of xattrs) await setXattr(path, xattr);
  await chmod(path, mode);
  await utimes(path, new Date(modifiedAt), new Date(modifiedAt));
}
