import { join } from 'node:path';
import { pacer } from '#driver/pacer.ts';
import { type Choice, CONFLICTS_NAMED, type FileList, type Summary } from './core.ts';
import { DIRECTORY, type Entry, type Manifest, type Tree, walk } from './manifest.ts';

// Plans a three-way merge by file: what was delivered before, what the project has now, and what is in the mount. It changes
// nothing, so the preview of `up` and the machine that delivers share it.

/** Deletions that need no consent: about what a commit removes from a directory of configuration files. */
const FEW = { files: 10, sizeBytes: 256 * 1024 };
/** Of SQLite and DuckDB. */
const JOURNALS = ['-wal', '-journal', '.wal'];
/** In place of an entry whose parent is no directory. */
export const BLOCKED: Entry = { content: 'blocked', mode: 0 };

export interface Merge {
  readonly base: Manifest;
  readonly next: Manifest;
  readonly mount: Tree;
  /** The same mount, which reads only files that may have been written. It never decides what is overwritten or deleted. */
  readonly quickMount?: Tree;
  readonly choice: Choice;
  readonly writable: boolean;
  /** The files were restored, or their deletion was withheld before, so even a few are not deleted without consent. */
  readonly keepsFiles: boolean;
  /** Older files are wanted. */
  readonly isRollback?: boolean;
  /** The files were restored, and nobody has asked for a delivery since. */
  readonly isAsRestored?: boolean;
  /** The project has only a part of the mount's files, so `use-project` leaves the others. */
  readonly isPartial?: boolean;
}

export interface MergePlan {
  readonly summary: Summary;
  /** Paths that leave the mount, and paths that then enter it, each with everything below it. */
  readonly moves: { outgoing: string[]; incoming: string[]; modes: [path: string, mode: number][] };
  /** The base of the next merge. */
  readonly delivered: Manifest;
}

export const parentsOf = (path: string): string[] =>
  path === '' ? [] : path.split('/').map((_, i, names) => names.slice(0, i).join('/'));

/** Never looks through a link: the application may have put one in place of a directory. */
export async function entryAt(tree: Pick<Tree, 'entry'>, path: string, hashed: boolean): Promise<Entry | undefined> {
  for (const parent of parentsOf(path)) {
    const entry = await tree.entry(parent, false);
    if (entry?.content !== DIRECTORY) return entry && BLOCKED;
  }
  return await tree.entry(path, hashed);
}

function emptyPlan(delivered: Manifest): MergePlan {
  const list = (): FileList => ({ count: 0, sizeBytes: 0, paths: [] });
  const summary = { deleted: list(), overwritten: list(), conflicts: list() };
  return { summary, moves: { outgoing: [], incoming: [], modes: [] }, delivered };
}

function add(list: FileList, path: string, entry: Entry | undefined): void {
  list.sizeBytes += entry?.sizeBytes ?? 0;
  if (++list.count <= CONFLICTS_NAMED) list.paths.push(path.slice(0, 200));
}

const withhold = ({ summary }: MergePlan, withheld: NonNullable<Summary['withheld']>, base: Manifest): MergePlan => ({
  ...emptyPlan(base),
  summary: { ...summary, withheld },
});

const topmost = (paths: ReadonlySet<string>): string[] =>
  [...paths].filter((path) => !parentsOf(path).some((parent) => paths.has(parent)));

/** Gives each of `paths` exactly what `source` has there, whatever the mount holds. */
export async function planReplacement(
  mount: Tree,
  source: Pick<Tree, 'entry'>,
  paths: readonly string[],
  delivered: Manifest,
): Promise<MergePlan> {
  const plan = emptyPlan(delivered);
  const { summary, moves } = plan;
  for (const top of paths) {
    const present = await entryAt(mount, top, false);
    if (present === BLOCKED) add(summary.conflicts, top, undefined);
    else if (present !== undefined) moves.outgoing.push(top);
    if ((await entryAt(source, top, false)) !== undefined) moves.incoming.push(top);
  }
  for (const top of moves.outgoing)
    for await (const [path, found] of walk(mount, top, false)) {
      if (found.content === DIRECTORY) continue;
      const wanted = await entryAt(source, path, true);
      if (wanted === undefined) add(summary.deleted, path, found);
      else if (wanted.content !== (await mount.entry(path, true))?.content) add(summary.overwritten, path, found);
    }
  return summary.conflicts.count > 0 ? withhold(plan, 'conflict', delivered) : plan;
}

export async function planMerge(merge: Merge): Promise<MergePlan> {
  const { base, next, mount, choice, writable } = merge;
  const source = { entry: async (path: string) => next.get(path) };
  if ((await mount.entry('', false)) === undefined) return await planReplacement(mount, source, [''], next);
  if (choice === 'use-project') {
    const own = merge.isPartial
      ? [...base, ...next].flatMap(([path, e]) => (e.content === DIRECTORY ? [] : path))
      : [''];
    return await planReplacement(mount, source, topmost(new Set(own)), next);
  }
  // Another checkout often lacks a data directory. That is no order to delete the data.
  if (writable && next.size === 1 && next.get('')?.content === DIRECTORY) return emptyPlan(base);
  const plan = emptyPlan(new Map());
  const { summary, delivered } = plan;
  const [outgoing, incoming] = [new Set<string>(), new Set<string>()];
  const isEmptied = async (path: string): Promise<boolean> =>
    (await mount.names(path)).every((name) => outgoing.has(join(path, name)));
  const pace = pacer();
  let isOlder = false;
  for (const [path, before] of [...base].filter(([path]) => !next.has(path)).sort(([a], [b]) => b.length - a.length)) {
    const found = await entryAt(mount, path, true);
    if (found === undefined) continue;
    if (!isFromProject(found, before)) add(summary.conflicts, path, found);
    else if (found.content !== DIRECTORY || (await isEmptied(path))) outgoing.add(path);
    if (!outgoing.has(path) || found.content === DIRECTORY) continue;
    add(summary.deleted, path, found);
    // A deletion changes the time of the directory. If that is older than the file, this copy never had the file.
    isOlder ||= predates(next.get(parentsOf(path).findLast((parent) => next.has(parent)) ?? ''), before);
  }
  for (const [path, entry] of next) {
    await pace();
    const before = base.get(path);
    delivered.set(path, { ...entry, ...(before?.content === entry.content && { ...before, mode: entry.mode }) });
    if (before?.content === entry.content && before.mode === entry.mode) continue;
    const found = parentsOf(path).some((parent) => incoming.has(parent)) ? undefined : await entryAt(mount, path, true);
    if (found?.content === entry.content) {
      if (before !== undefined && !found.content.startsWith('link:')) plan.moves.modes.push([path, entry.mode]);
    } else if (before?.content === entry.content) continue;
    else if (found === undefined) incoming.add(path);
    else if (!isFromProject(found, before) || (found.content === DIRECTORY && !(await isEmptied(path))))
      add(summary.conflicts, path, found);
    else {
      for (const paths of [outgoing, incoming]) paths.add(path);
      // With use-cluster the mount keeps its version, and therefore that version's time.
      const time = choice === 'use-cluster' && before?.modifiedAt && { modifiedAt: before.modifiedAt };
      delivered.set(path, { ...entry, ...time, former: found.content });
      if (found.content === DIRECTORY) continue;
      add(summary.overwritten, path, found);
      isOlder ||= predates(entry, before);
    }
  }
  if (choice === 'use-cluster') return emptyPlan(delivered);
  for (const path of new Set([...incoming, ...outgoing].filter(Boolean).flatMap(journalledWith))) {
    const found = incoming.has(path) || outgoing.has(path) ? undefined : await entryAt(mount, path, true);
    const isWritten =
      found?.sizeBytes && !isFromProject(found, base.get(path)) && !isFromProject(found, next.get(path));
    if (isWritten && !summary.conflicts.paths.includes(path)) add(summary.conflicts, path, found);
  }
  if (summary.conflicts.count > 0) return withhold(plan, 'conflict', base);
  if (choice !== 'delete-files' && !(await mayDelete(merge, summary.deleted))) return withhold(plan, 'deletions', base);
  if (choice !== 'delete-files' && writable && isOlder && !merge.isRollback) return withhold(plan, 'older', base);
  if (merge.isAsRestored && incoming.size > 0) return withhold(plan, 'restored', base);
  return { ...plan, moves: { ...plan.moves, outgoing: topmost(outgoing), incoming: topmost(incoming) } };
}

/** An embedded database and its journal are one state: the journal of one version would be replayed into the other. */
function journalledWith(path: string): string[] {
  const suffix = JOURNALS.find((one) => path.endsWith(one));
  return suffix === undefined ? JOURNALS.map((one) => path + one) : [path.slice(0, -suffix.length)];
}

const isFromProject = (found: Entry | undefined, version: Entry | undefined): boolean =>
  found !== undefined && [version?.content, version?.former].includes(found.content);

function predates(entry: Entry | undefined, delivered: Entry | undefined): boolean {
  if (entry?.modifiedAt === undefined || delivered?.modifiedAt === undefined) return false;
  // Within one second only the content tells the order.
  return entry.modifiedAt < delivered.modifiedAt + (entry.content === delivered.former ? 1 : 0);
}

async function mayDelete(merge: Merge, deleted: FileList): Promise<boolean> {
  const { base, next, mount, quickMount = mount, writable, keepsFiles } = merge;
  if (deleted.count === 0) return true;
  if (keepsFiles) return false;
  // Placeholders such as .gitkeep do not count.
  const files = (manifest: Manifest) =>
    [...manifest].filter(([path, e]) => e.sizeBytes && !/(^|\/)\.[^/]*$/.test(path));
  const bytes = (manifest: Manifest) => files(manifest).reduce((sum, [, { sizeBytes = 0 }]) => sum + sizeBytes, 0);
  const known = new Set([...base.values()].map(({ content }) => content));
  const staying = files(next).filter(([path, { content }]) => base.has(path) || known.has(content));
  const isFew = deleted.count <= Math.min(FEW.files, staying.length) && deleted.sizeBytes <= FEW.sizeBytes;
  // A read-only copy follows its directory, whose files a build may all rename, unless most of it would be gone.
  if (!writable) return isFew || 2 * files(next).length > files(base).length || 4 * bytes(next) >= bytes(base);
  if (!isFew) return false;
  // What the application wrote may depend on files that it did not change, as in a database.
  for await (const [path, found] of walk(quickMount, '', true))
    if (!isFromProject(found, base.get(path)) && !isFromProject(found, next.get(path))) return false;
  return true;
}
