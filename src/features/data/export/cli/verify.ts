import { type FieldIssue, TaskOrgError } from '#model/errors.ts';
import { type ListOptions, age, bytes, type Column } from '#terminal/output.ts';
import { showProgress } from '#terminal/progress.ts';
import type { About } from '../manifest.ts';
import type { Damage, Repository, Snapshots, Verified } from '../repository/types.ts';

// What `backup exports`, `offsite snapshots` and `verify --from` share.

export type Listed = Snapshots & Partial<Verified>;

/** With `--verify` it reads all data. The key then adds which tasks the damage affects. */
export async function listSnapshots(
  repository: Repository,
  key: Uint8Array | undefined,
  options: ListOptions & { readonly verify?: boolean },
): Promise<Listed> {
  if (!options.verify) return await repository.snapshots();
  const progress = showProgress(options.format === 'json' || options.quiet === true);
  progress.step('reading');
  return await repository
    .verify({ sampleBytes: Number.POSITIVE_INFINITY, key, onRead: progress.moved })
    .finally(progress.end);
}

export type SnapshotRow = Pick<About, 'at' | 'tasks' | 'images' | 'sizeBytes'> & { readonly clusterId: string | null };

export function snapshotRow({ at, tasks, images, sizeBytes }: About, clusterId: string | undefined): SnapshotRow {
  return { at, tasks, images, sizeBytes, clusterId: clusterId ?? null };
}

export const SNAPSHOT_COLUMNS: readonly Column<SnapshotRow>[] = [
  { title: 'AGE', value: (row) => age(row.at) },
  { title: 'TASKS', value: (row) => String(row.tasks) },
  { title: 'IMAGES', priority: 'low', value: (row) => String(row.images) },
  { title: 'SIZE', value: (row) => bytes(row.sizeBytes) },
  { title: 'CLUSTER', value: (row) => row.clusterId ?? '', width: 13 },
];

export function describeDamage({ object, contents, snapshots }: Damage): FieldIssue {
  const [newest] = snapshots.map((at) => new Date(at).toISOString());
  const where =
    snapshots.length === 1 ? `snapshot ${newest}` : `${snapshots.length} snapshots, the newest of ${newest}`;
  return {
    path: object,
    message: `damaged or missing; needed for ${[contents.join(', '), where].filter(Boolean).join(' in ')}`,
  };
}

/** Names every damaged object. `keyHint` continues a hint, and is empty if the recovery key would tell no more. */
export function damageOf({ broken, damage = [] }: Listed): { details: FieldIssue[]; keyHint: string } {
  const details = [
    ...broken.map(({ name, error }) => ({ path: name, message: error.message })),
    ...damage.map(describeDamage),
  ];
  const lacksKey = damage.some(({ contents }) => contents.length === 0);
  return { details, keyHint: lacksKey ? '. Add --key-file to see which tasks are affected' : '' };
}

export function throwIfDamaged(listed: Listed, message: string, hint: string): void {
  const { details, keyHint } = damageOf(listed);
  if (details.length > 0) throw new TaskOrgError('refused', message, { details, hint: hint + keyHint });
}
