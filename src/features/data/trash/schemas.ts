import { type Static, Type } from 'typebox';
import { TrashRef } from '#services/api/schemas-trash.ts';

const Names = (description: string) => Type.Array(Type.String(), { description });

export const TrashView = Type.Object({
  ...TrashRef.properties,
  kind: Type.Enum(['stack', 'task', 'backups', 'secret', 'config']),
  stack: Type.Optional(Type.String({ description: 'of a task' })),
  at: Type.Number({ description: 'when it was deleted' }),
  expiresAt: Type.Number({ description: 'it goes earlier if a machine needs the space' }),
  tasks: Names('they start when it is restored; empty if the stack was down'),
  dataSets: Names('TASK.SLOT'),
  backups: Type.Integer({ description: 'with branches' }),
  sizeBytes: Type.Number({ description: 'of the newest backups' }),
  replicatedVolumes: Type.Integer({ description: 'those whose copies are still on their machines' }),
  unsaved: Names('the tasks whose last writes may be in none of its backups'),
  hasLiveFolders: Type.Boolean(),
  isSuperseded: Type.Boolean({ description: 'another entry of its name has been restored since' }),
  isPartial: Type.Boolean({
    description: 'the stack kept its files and some of its data, or the task had been removed before',
  }),
});
export type TrashView = Static<typeof TrashView>;

export const TrashRestore = Type.Object({
  entry: TrashView,
  replaces: Names(
    'the present or removed tasks, or the secret or config, that have its names now, and go to the trash in its place',
  ),
  trash: Type.Optional(TrashRef),
  warnings: Type.Optional(Type.Array(Type.String())),
});
export type TrashRestore = Static<typeof TrashRestore>;
