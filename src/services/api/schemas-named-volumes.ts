import { type Static, Type } from 'typebox';
import { TrashRef } from './schemas-trash.ts';

// Volumes as their owners know them. `VolumeView` describes the data set that stores one or more of them.

export const NamedVolume = Type.Object({
  name: Type.String({ description: "Docker's name, or the path of a bind; without volumes, the task's name" }),
  ref: Type.String({ description: 'an argument that is not ambiguous: its name, its stored name, or TASK.SLOT' }),
  stack: Type.Optional(Type.String()),
  set: Type.String({ description: 'TASK.SLOT: the data set that stores it' }),
  path: Type.String({ description: "where its files begin in that set's backups; empty if it is the whole set" }),
  mounts: Type.Array(Type.Object({ task: Type.String(), service: Type.Optional(Type.String()), path: Type.String() })),
  dangling: Type.Boolean({ description: 'no task mounts it' }),
  backup: Type.Optional(Type.String({ description: 'the last backup that has it, if the newest one does not' })),
});
export type NamedVolume = Static<typeof NamedVolume>;

export const VolumeRemoval = Type.Object({
  trash: Type.Array(TrashRef),
  backup: Type.Optional(Type.String({ description: 'if its task lives on: the backup in the trash that has it' })),
  warnings: Type.Array(Type.String()),
});
export type VolumeRemoval = Static<typeof VolumeRemoval>;
