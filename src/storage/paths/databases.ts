import { isBelow } from '#model/data-paths.ts';
import {
  type Database,
  databasesAmong,
  evidenceAround,
  evidenceFor,
  type FoundDatabase,
  membersOf,
  within,
} from '#model/databases.ts';
import { printable } from '#model/file-names.ts';
import type { PathPlan } from '#model/snapshot-paths.ts';
import { differences, PLANNED_PER_KIND, planRestore } from './queries.ts';
import { endOf, keyOf, pathIn, type SnapshotReader } from './snapshot-reader.ts';

// Adds to the plan of a restore the databases that it touches. Paths are printable, and begin with their part.

export type DatabasePlan = PathPlan & { readonly databases: Database[] };

/** The databases that contain `path` or are inside it, in any of the snapshots. `isFile` looks into live data as well. */
export async function databasesAt(
  snapshots: readonly SnapshotReader[],
  path: string,
  isFile: (inPart: string) => boolean = () => false,
): Promise<FoundDatabase[]> {
  const parts = await Promise.all(snapshots.map((one) => one.part(path)));
  const name = parts[0]?.name ?? '';
  const top = pathIn(name, path);
  const wanted = new Set(evidenceAround(path));
  for (const part of parts)
    for await (const { entry } of part.range(keyOf(top), endOf(top)))
      for (const one of evidenceFor(`${name}/${printable(entry.path)}`)) wanted.add(one);
  const entries = new Map<string, boolean>();
  for (const one of [...wanted].filter((one) => one.startsWith(`${name}/`))) {
    const key = keyOf(pathIn(name, one));
    if (isFile(pathIn(name, one))) entries.set(one, false);
    for (const part of parts) {
      const { entry } = (await part.range(key, key + (one.endsWith('-') ? '\xff' : '\0')).next()).value ?? {};
      if (entry && entry.kind !== 'whiteout')
        entries.set(`${name}/${printable(entry.path)}`, entry.kind === 'directory');
    }
  }
  return databasesAmong(entries).filter((one) => isBelow(one.path, path) || within(membersOf(one))(path));
}

/** `planRestore`, with the databases that it changes or takes a part of, and with the changes to the paths in `exact`. */
export async function planWithDatabases(
  present: SnapshotReader,
  source: SnapshotReader,
  path: string,
  deletes: boolean,
  exact: readonly string[] = [],
): Promise<DatabasePlan> {
  const plan = await planRestore(present, source, path, deletes);
  const { counts, items } = plan;
  const isExact = within(exact);
  const databases: Database[] = [];
  for (const database of await databasesAt([present, source], path)) {
    const members = membersOf(database);
    let isTouched = within(members)(path);
    // A running server adds files to its folder at any time.
    const isFolder = members.length === 1;
    let isPartial = database.files.some((one) => !isBelow(one, path)) || (isFolder && !deletes);
    for (const member of members)
      for await (const one of differences(present, source, member)) {
        const isCounted = isBelow(one.path, path) && (deletes || one.change !== 'removed');
        if (isCounted) isTouched = true;
        else isPartial = true;
        if (isCounted || !isExact(one.path)) continue;
        if (counts[one.change]++ < PLANNED_PER_KIND) items.push(one);
        if (one.change !== 'removed') plan.writeBytes += one.sizeBytes;
      }
    if (isTouched) databases.push({ ...database, isPartial: isPartial && !isExact(database.path) });
  }
  return { ...plan, databases };
}
