import type { DataSize } from '#model/backups.ts';
import { databasesAmong, membersOf, within } from '#model/databases.ts';
import { printable } from '#model/file-names.ts';
import type { SnapshotReader } from './snapshot-reader.ts';

/** These list about 5,000 files, or as many pieces of large ones. */
const MAX_LEAVES = 48;

export interface PartSurvey extends DataSize {
  /** Most of the bytes that were seen belong to databases. */
  readonly isDatabase: boolean;
}

/** Estimates a part from the beginning of its index. If the index is longer, the size is that of the whole snapshot. */
export async function surveyPart(snapshot: SnapshotReader, path: string): Promise<PartSurvey> {
  const { name, leaves } = await snapshot.part(path);
  const entries = (await snapshot.leaves(leaves.slice(0, MAX_LEAVES)))
    .flat()
    .filter(({ kind }) => kind === 'file' || kind === 'directory')
    .map((entry) => ({ ...entry, path: `${name}/${printable(entry.path)}` }));
  const databases = databasesAmong(new Map(entries.map((entry) => [entry.path, entry.kind === 'directory'])));
  const isInDatabase = within(databases.flatMap(membersOf));
  const files = entries.filter(({ kind }) => kind === 'file');
  const bytesOf = (some: typeof files): number => some.reduce((sum, { size }) => sum + size, 0);
  const seen = { files: files.length, sizeBytes: bytesOf(files) };
  const total = leaves.length > MAX_LEAVES ? await snapshot.root() : seen;
  const isDatabase = bytesOf(files.filter((file) => isInDatabase(file.path))) > seen.sizeBytes / 2;
  return { files: total.files, sizeBytes: total.sizeBytes, isDatabase };
}
