import { type Static, Type } from 'typebox';
import { DataSetIdSchema } from '#model/record-schemas.ts';
import { MountRequest } from '#features/data/live-folders/model.ts';
import { DockerContainer } from '../schemas.ts';

const Text = Type.String();

const StoredVolume = Type.Object({
  set: DataSetIdSchema,
  path: Type.String({ description: "in the data set's backups: a part, or a directory in one" }),
  volume: Text,
  target: Type.Optional(Type.String({ description: 'where that task mounts it' })),
  task: Type.String({ description: 'the task that holds it, or the member of a group that mounts it' }),
  slot: Type.Integer(),
  sizeBytes: Type.Number(),
  isEmpty: Type.Boolean({ description: 'and no task mounts it' }),
});
export type StoredVolume = Static<typeof StoredVolume>;

const DeployedTask = Type.Object({
  name: Text,
  service: Type.Optional(Text),
  image: Text,
  fingerprint: Type.Optional(Type.String({ description: 'of the pinned image for this machine' })),
  unsaved: Type.Array(Text, { description: 'mount paths whose data is in no backup' }),
  containerData: Type.Optional(Type.Array(Text, { description: 'where its containers have data outside volumes' })),
  elsewhere: Type.Array(Type.Object({ path: Text, machine: Text }), { description: 'host paths that it wrote there' }),
});

export const Survey = Type.Object({
  layout: Type.String({ description: 'changes when the tasks or the names of their volumes do' }),
  tasks: Type.Array(DeployedTask),
  volumes: Type.Array(StoredVolume, { description: 'of two with the same name, the first is the present one' }),
  live: Type.Optional(
    Type.Array(Type.Object({ set: DataSetIdSchema, hasCopy: Type.Boolean({ description: 'on this machine' }) }), {
      description: 'the replicated volumes that are read where they are mounted, and not from a backup',
    }),
  ),
  seeds: Type.Array(StoredVolume, { description: 'of the read-only binds whose deployed files are other ones' }),
});
export type Survey = Static<typeof Survey>;

/** A volume or bind that is written back. All paths are on this machine. */
const Copy = Type.Object({
  label: Text,
  set: DataSetIdSchema,
  part: Text,
  /** The part is restored into `STAGING/files`. This directory is on the destination's file system. */
  staging: Text,
  /** The path at or below `STAGING/files` that is renamed to the destination. */
  source: Text,
  destination: Text,
  /** The directory that receives the destination's former files. */
  aside: Text,
  /** Paths in the destination that stay as they are. */
  keep: Type.Array(Text),
  /** The copy only adds the files that the destination lacks. */
  onlyMissing: Type.Boolean(),
  /** For a disk that is mounted inside another destination: the directory in the outer copy's `source` that has the disk's files. */
  copiedFrom: Type.Optional(Text),
  /** The destination did not exist. */
  isNew: Type.Boolean(),
});
export type Copy = Static<typeof Copy>;

export const EjectMove = Type.Object({
  kind: Type.Literal('eject'),
  /** The destinations hold only former files during `clearing` and `restoring`, and only new files during `filling`. */
  step: Type.Enum(['copying', 'clearing', 'filling', 'restoring']),
  /** The id of the data replacement that stopped the stack, from `clearing` on. */
  attempt: Type.Optional(Text),
  layout: Text,
  services: Type.Array(Text),
  copies: Type.Array(Copy),
  /** The volumes that are read where they are mounted, and those among them whose copy on this machine is deleted first. */
  live: Type.Optional(Type.Array(DataSetIdSchema)),
  givenUp: Type.Optional(Type.Array(DataSetIdSchema)),
  /** The stack's live folders on this machine. */
  folders: Type.Optional(Type.Array(MountRequest)),
  start: Type.Boolean(),
  /** The stack holds this shared folder. The `containers` that use it are listed before they are stopped for the last copy. */
  sharedFolder: Type.Optional(Type.Object({ directory: Text, containers: Type.Optional(Type.Array(DockerContainer)) })),
  /** How to run Docker Compose for the project. */
  compose: Type.Object({ command: Type.Array(Text), cwd: Text, env: Type.Record(Text, Text) }),
});
export type EjectMove = Static<typeof EjectMove>;

export const EjectOutcome = Type.Enum(['decide', 'started', 'failed'], {
  description: 'decide: prevent a late switch. started: remove the stack. failed: run it in the cluster again',
});
export type EjectOutcome = Static<typeof EjectOutcome>;

/** A line of a streamed answer. The last line has `done` or `error`. */
export interface EjectLine {
  readonly text?: string;
  /** The bytes fetched since the previous line with this field. */
  readonly bytes?: number;
  readonly warnings?: readonly string[];
  readonly done?: true;

  readonly error?: { readonly code: string; readonly message: string; readonly hint: string | undefined };
}
