import { type Static, Type } from 'typebox';
import { defineRecord } from '#core/state/descriptors.ts';
import { Closed, Str, Whole } from '#model/record-schemas.ts';
import { TaskSpec } from '#model/task-spec.ts';
import { FilesRef } from '#features/applications/compose/model.ts';

/** The parts that wait for their rename, in the whole cluster. Each fits in a command. */
export const MAX_STAGED_PARTS = 1000;

/** The new form of one thing that the records of a stack refer to. */
export const Replacement = Type.Union([
  Closed({ kind: Type.Enum(['root', 'volume', 'seed', 'secret']), from: Str(160), to: Str(160) }),
  /** `from` is the digest of the former spec. */
  Closed({ kind: Type.Literal('spec'), from: Str(32), to: TaskSpec }),
  /** `from` is the id of the former files. */
  Closed({ kind: Type.Literal('files'), from: Str(32), to: FilesRef }),
]);
export type Replacement = Static<typeof Replacement>;

export const Replacements = Type.Array(Replacement, { maxItems: 4096 });

/** By `ID.PART`. They have no effect until a rename names them. */
export const renameParts = defineRecord({
  prefix: 'stack-rename-part',
  schema: Closed({ at: Whole(), items: Replacements }),
});

export const RenameRequest = Closed({
  to: Type.String({
    pattern: '^[a-z0-9][a-z0-9_-]{0,52}$',
    expected: 'a name of up to 53 lowercase letters, digits, _ and -, that begins with a letter or digit',
  }),
  dryRun: Type.Optional(Type.Boolean({ description: 'only check it' })),
});
export type RenameRequest = Static<typeof RenameRequest>;

export const RenameView = Type.Object({
  tasks: Type.Array(Type.String(), { description: 'those that run, by their new names' }),
  warnings: Type.Array(Type.String(), { description: 'what does not follow' }),
});
export type RenameView = Static<typeof RenameView>;
