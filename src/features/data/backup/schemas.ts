import { type Static, Type } from 'typebox';
import { Closed, Str } from '#model/record-schemas.ts';
import { PathPlan } from '#model/snapshot-paths.ts';
import { BackupView, UnsavedWarnings } from '#services/api/schemas-data.ts';

// Bodies of the routes that back up and restore a whole stack, and that import files.

/** As many as fit in one command. */
const MAX_STACK_SETS = 256;

const warnings = Type.Array(Type.String(), { description: 'such as data that no backup covers' });

export const StackHistory = Type.Object({
  items: Type.Array(Type.Object({ id: Type.String({ description: 'TASK.SLOT' }), kept: Type.Array(BackupView) })),
  instants: Type.Optional(
    Type.Array(
      Type.Object({
        at: Type.Number({ description: 'epoch ms' }),
        backups: Type.Array(Type.String(), { description: 'one id for each of `items`, in their order' }),
        isManual: Type.Boolean(),
      }),
      { description: 'the moments of which every data set has a backup, oldest first' },
    ),
  ),
  running: Type.Array(Type.String(), { description: 'tasks that a restore stops and starts again' }),
  warnings,
});
export type StackHistory = Static<typeof StackHistory>;

export const StackBackup = Type.Object({
  items: Type.Array(BackupView),
  changing: Type.Array(Type.String(), {
    description: 'data sets that may have been written meanwhile; with at most one, all backups show the same instant',
  }),
  point: Type.Optional(Type.String({ description: "their point in the stack's history, if they show one instant" })),
  windowMs: Type.Number({ description: 'all snapshots were taken within this time' }),
  warnings,
});
export type StackBackup = Static<typeof StackBackup>;

export const StackRestoreRequest = Closed({
  backups: Type.Array(Closed({ set: Str(80), backup: Str(128) }), {
    minItems: 1,
    maxItems: MAX_STACK_SETS,
    description: 'a backup or branch for each data set of the stack',
  }),
});
export type StackRestoreRequest = Static<typeof StackRestoreRequest>;

export const ImportView = Type.Object({
  backup: Type.String(),
  files: Type.Number(),
  sizeBytes: Type.Number(),
  former: Type.Optional(Type.String({ description: 'the manual backup that keeps what was overwritten' })),
  warnings: UnsavedWarnings,
  plan: Type.Optional(PathPlan),
});
export type ImportView = Static<typeof ImportView>;
