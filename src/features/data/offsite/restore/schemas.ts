import { type Static, Type } from 'typebox';
import { Database, PART_OF_DATABASE } from '#model/databases.ts';
import { BackupSchema, Closed, DataSetIdSchema } from '#model/record-schemas.ts';
import { Comparison, RestoreCost } from '#model/restore-needs.ts';
import { PathPlan } from '#model/snapshot-paths.ts';
import { ReplacedData } from '#services/api/schemas-data.ts';
import { MAX_IMPORTED_SETS } from '#features/data/backup/core.ts';
import { StackName } from '#features/applications/compose/model.ts';

export const SwitchRequest = Closed({
  stack: Type.Optional(Type.String({ ...StackName, description: 'all of its tasks are stopped meanwhile' })),
  dryRun: Type.Optional(Type.Boolean({ description: 'only check for obstacles; the snapshots need not be there' })),
  sets: Type.Array(Closed({ set: DataSetIdSchema, ...Type.Pick(BackupSchema, ['root', 'at']).properties }), {
    minItems: 1,
    maxItems: MAX_IMPORTED_SETS,
    description: 'for each data set, a snapshot that was imported through this peer',
  }),
});
export type SwitchRequest = Static<typeof SwitchRequest>;

export const WHOLE_FOLDER = 'to restore all of it, name the folder that holds it, with --delete';

export const PathRequest = Closed({
  set: DataSetIdSchema,
  path: Type.String({ maxLength: 16_384, description: 'as entries name it: volume/data/file, work/file' }),
  root: BackupSchema.properties.root,
  dryRun: Type.Optional(Type.Boolean({ description: "only list what would change; the files' content is not read" })),
  partOfDatabase: Type.Optional(Type.Boolean({ description: PART_OF_DATABASE })),
});
export type PathRequest = Static<typeof PathRequest>;

export const ReplacedPath = Type.Object({
  ...ReplacedData.properties,
  plan: Type.Object({
    ...PathPlan.properties,
    differing: Type.Optional(Comparison),
    databases: Type.Optional(Type.Array(Database)),
  }),
  cost: Type.Optional(RestoreCost),
});
export type ReplacedPath = Static<typeof ReplacedPath>;
