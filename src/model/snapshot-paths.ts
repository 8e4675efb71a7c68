import { type Static, Type } from 'typebox';
import { KEPT_FOR } from './kept-backups.ts';

// What the queries of storage/paths return, as the API shows it.

export const PAGE_ROWS = { default: 100, most: 1000 } as const;

export const Text = (description: string) => Type.String({ maxLength: 16_384, description });
export const Flag = (description: string) => Type.Optional(Type.Boolean({ description }));
export const SnapshotId = Text("a backup's or branch's id, or TARGET@TIME for an off-site snapshot");

export const SortKey = Type.Enum(['name', 'size', 'modified', 'deleted'], {
  description: 'list folders first, then by this. Names are in natural order, and deleted puts the latest first',
});
export type SortKey = Static<typeof SortKey>;

export const SnapshotView = Type.Object({
  id: SnapshotId,
  kind: Type.Enum(['backup', 'branch', 'offsite']),
  at: Type.Number({ description: 'epoch ms' }),
  spanMs: Type.Optional(Type.Number({ description: 'writes made up to this long after `at` may be in it too' })),
  newest: Type.Boolean({ description: 'it stands for the present data' }),
  pinned: Flag('it does not expire'),
  keptFor: Type.Optional(Type.Enum(KEPT_FOR, { description: 'why it is pinned' })),
  restoredAt: Type.Optional(Type.Number({ description: 'epoch ms at which it was last restored' })),
  isUndoPoint: Flag('a restore replaced it; it may be a backup too'),
});
export type SnapshotView = Static<typeof SnapshotView>;

export const FileView = Type.Object({
  path: Type.String({ description: 'PART/path, with bytes that are not UTF-8 as \\xNN' }),
  kind: Type.Enum(['file', 'directory', 'link', 'other']),
  sizeBytes: Type.Number(),
  modifiedAt: Type.Number({ description: 'epoch ms' }),
  mode: Type.Number(),
  uid: Type.Number(),
  gid: Type.Number(),
  target: Type.String({ description: 'of a symbolic link' }),
});
export type FileView = Static<typeof FileView>;

export const Difference = Type.Object({
  ...FileView.properties,
  change: Type.Enum(['added', 'removed', 'changed'], { description: 'contents, owners and modes count; times do not' }),
  was: Type.Optional(FileView),
});
export type Difference = Static<typeof Difference>;

export const Version = Type.Object({
  ...FileView.properties,
  backup: Text('a snapshot that has this version'),
  lastSeen: SnapshotView,
  extraEntries: Type.Optional(
    Type.Integer({ description: "among a folder's versions: how many of its entries the first version lacks" }),
  ),
});
export type Version = Static<typeof Version>;

export const PathPlan = Type.Object({
  counts: Type.Object({ added: Type.Number(), changed: Type.Number(), removed: Type.Number() }),
  items: Type.Array(Difference, { description: 'the first 20 of each kind of change' }),
  writeBytes: Type.Number({ description: 'the sizes of the files that are added or changed' }),
  warnings: Type.Array(Type.String()),
});
export type PathPlan = Static<typeof PathPlan>;

const LISTED_PER_KIND = 20;

export function firstOfEachKind(items: readonly Difference[]): Difference[] {
  const seen = { added: 0, changed: 0, removed: 0 };
  return items.filter(({ change }) => seen[change]++ < LISTED_PER_KIND);
}
