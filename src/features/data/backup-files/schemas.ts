import { type Static, type TSchema, Type } from 'typebox';
import { Closed } from '#model/closed.ts';
import { Database, PART_OF_DATABASE } from '#model/databases.ts';
import { Comparison, LISTED_DIFFERING, RestoreCost } from '#model/restore-needs.ts';
import {
  Difference,
  FileView,
  Flag,
  PAGE_ROWS,
  SnapshotId,
  SnapshotView,
  SortKey,
  Text,
  Version,
} from '#model/snapshot-paths.ts';
import { MAX_SELECTED } from './limits.ts';

export { Difference, FileView, PAGE_ROWS, SnapshotView, Version };

const Path = Text('as the task sees it (/data/file), or as entries name it (volume/data/file)');
const OrNewest = Type.Optional(Text("a snapshot's id; default: the newest backup"));
const Match = (description: string) => Type.Optional(Type.String({ maxLength: 255, description }));
const offsite = Flag('also read the off-site targets');
const PAGING = {
  after: Type.Optional(Text("the previous page's next")),
  limit: Type.Optional(Type.Integer({ minimum: 1, maximum: PAGE_ROWS.most, description: 'default: 100' })),
};
const SORTING = { sort: Type.Optional(SortKey), descending: Flag('reverse the order that sort gives') };

export const SnapshotsQuery = Closed({ offsite });
export const HistoryQuery = Closed({ path: Path, offsite });
/** It is paged only with `sort`. */
export const DeletedQuery = Closed({
  path: Path,
  offsite,
  match: Match('only names that contain this or fit it as a pattern, also inside deleted folders'),
  ...SORTING,
  ...PAGING,
});
export const ContentQuery = Closed({
  path: Path,
  backup: OrNewest,
  maxBytes: Type.Optional(Type.Integer({ minimum: 1, description: 'only this much of the start of a file' })),
});
export type ContentQuery = Static<typeof ContentQuery>;
export const DifferencesQuery = Closed({ path: Path, from: OrNewest, to: OrNewest, ...PAGING });
export const EntriesQuery = Closed({
  path: Type.Optional(Path),
  backup: OrNewest,
  search: Type.Optional(Text('the same as match')),
  match: Match(
    'list the entries at any depth whose names contain this or fit it with * and ?; ignores case and accents',
  ),
  ...SORTING,
  ...PAGING,
});
export const RestoreRequest = Closed({
  path: Path,
  backup: SnapshotId,
  also: Type.Optional(
    Type.Array(Closed({ path: Path, backup: SnapshotId }), {
      maxItems: MAX_SELECTED - 1,
      description: 'further paths, which share the plan and the restart',
    }),
  ),
  delete: Flag("also delete a folder's entries that the snapshot lacks"),
  dryRun: Flag('only list what would change'),
  restart: Type.Optional(
    Type.Enum(['always', 'if-needed', 'never'], {
      description:
        'always (default): running tasks restart. if-needed: not if the restore only adds entries. never: add what is missing and keep the rest, or refuse',
    }),
  ),
  differing: Type.Optional(
    Type.Array(Path, {
      maxItems: LISTED_DIFFERING,
      description: "the plan's differing.paths, if that lists them all: only these files are then read again",
    }),
  ),
  wholeDatabases: Flag('make every database that the restore touches exactly as in the snapshot'),
  partOfDatabase: Flag(PART_OF_DATABASE),
});
export type RestoreRequest = Static<typeof RestoreRequest>;

const warnings = Type.Array(Type.String(), { description: 'what could not be read, or was left out' });
const pageOf = <T extends TSchema>(item: T) => ({
  items: Type.Array(item),
  next: Type.Optional(Text('present if there is another page')),
});

const total = Type.Optional(Type.Integer({ description: 'with sort: the number of entries on all pages' }));

const Mount = Type.Object({
  path: Type.String(),
  name: Text('as its owner knows it'),
  mountedAt: Type.Array(Text('TASK:/path')),
});

const MountPoint = Type.Object({
  task: Type.String(),
  at: Text('as the task sees it'),
  path: Type.String(),
  hides: Type.Optional(Text('the path in another volume on which it is mounted')),
});
export type MountPoint = Static<typeof MountPoint>;

export const Snapshots = Type.Object({ set: Text('TASK.SLOT'), items: Type.Array(SnapshotView), warnings });
export type Snapshots = Static<typeof Snapshots>;
export const Entries = Type.Object({
  snapshot: SnapshotView,
  mounts: Type.Array(Mount, { description: 'the top entries, which are listed without a path' }),
  mountPoints: Type.Array(MountPoint, { description: 'inner ones first' }),
  entry: Type.Optional(FileView),
  ...pageOf(FileView),
  total,
});
export type Entries = Static<typeof Entries>;
export const Differences = Type.Object(pageOf(Difference));
export type Differences = Static<typeof Differences>;
export const Versions = Type.Object({ ...pageOf(Version), total, warnings });
export type Versions = Static<typeof Versions>;

export const RestoreProgress = Type.Object({ progress: Text('the present step; empty if there is none') });
export type RestoreProgress = Static<typeof RestoreProgress>;

export const RestorePlan = Type.Object({
  set: Type.String(),
  counts: Type.Object({ added: Type.Number(), changed: Type.Number(), removed: Type.Number() }),
  items: Type.Array(Difference, { description: 'the first 20 of each kind of change' }),
  restarts: Type.Array(Type.String(), { description: 'the tasks that are stopped meanwhile' }),
  cost: Type.Optional(RestoreCost),
  differing: Type.Optional(Comparison),
  unread: Type.Optional(Text('why the present files were not compared by content')),
  isLive: Flag('the entries are added while the tasks run; confirm such a plan with restart: never'),
  kept: Type.Optional(
    Type.Array(Type.String(), {
      description: 'without a restart: the first entries that exist in another version, and stay',
    }),
  ),
  databases: Type.Optional(
    Type.Array(Database, { description: 'the first 20 databases that it touches, partial ones first' }),
  ),
  nested: Type.Array(Type.String(), {
    description: 'mount points of other volumes inside the path, which stay as they are',
  }),
  backup: Type.Optional(Text('the new data, unless nothing was changed')),
  former: Type.Optional(Text('the data from before, kept as a manual backup if anything was replaced')),
  warnings: Type.Array(Type.String()),
});
export type RestorePlan = Static<typeof RestorePlan>;
