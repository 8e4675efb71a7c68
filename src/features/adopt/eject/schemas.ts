import { type Static, Type } from 'typebox';
import { DataSetIdSchema } from '../../../model/record-schemas.ts';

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
  elsewhere: Type.Array(Type.Object({ path: Text, machine: Text }), { description: 'host paths that it wrote there' }),
});

export const Survey = Type.Object({
  layout: Type.String({ description: 'changes when the tasks or the names of their volumes do' }),
  tasks: Type.Array(DeployedTask),
  volumes: Type.Array(StoredVolume, { description: 'of two with the same name, the first is the present one' }),
  seeds: Type.Array(StoredVolume, { description: 'of the read-only binds whose deployed files are other ones' }),
});
export type Survey = Static<typeof Survey>;

/** One volume or bind that is written back. All paths are of this machine. */
const Copy = Type.Object({
  label: Text,
  set: DataSetIdSchema,
  part: Text,
  /** The part is restored into `files` of this directory, which is on the destination's file system. */
  staging: Text,
  /** What becomes the destination, at or below `files`. */
  source: Text,
  destination: Text,
  /** Receives the destination's former files. */
  aside: Text,
  /** Paths in the destination that stay as they are. */
  keep: Type.Array(Text),
  /** Adds the files that the destination lacks, and replaces none. */
  onlyMissing: Type.Boolean(),
  /** Of a disk that is mounted in another destination: its directory in that one's `source`, from which its own is copied. */
  copiedFrom: Type.Optional(Text),
  /** The destination did not exist. */
  isNew: Type.Boolean(),
});
export type Copy = Static<typeof Copy>;

export const EjectMove = Type.Object({
  kind: Type.Literal('eject'),
  /** `clearing`, `restoring`: destinations hold only former files. `filling`: they hold only new ones. */
  step: Type.Enum(['copying', 'clearing', 'filling', 'restoring']),
  /** The id of the data replacement that stopped the stack, from `clearing` on. */
  attempt: Type.Optional(Text),
  layout: Text,
  services: Type.Array(Text),
  copies: Type.Array(Copy),
  start: Type.Boolean(),
  /** How to run Docker Compose for the project. */
  compose: Type.Object({ command: Type.Array(Text), cwd: Text, env: Type.Record(Text, Text) }),
});
export type EjectMove = Static<typeof EjectMove>;

export const EjectOutcome = Type.Enum(['decide', 'started', 'failed'], {
  description: 'decide: prevent a late switch. started: remove the stack. failed: run it in the cluster again',
});
export type EjectOutcome = Static<typeof EjectOutcome>;

/** A line of the streamed answers. One with `done` or `error` is the last. */
export interface Progress {
  readonly text?: string;
  /** Fetched since the last such line. */
  readonly bytes?: number;
  readonly warnings?: readonly string[];
  readonly done?: true;

  readonly error?: { readonly code: string; readonly message: string; readonly hint: string | undefined };
}
