import { type Static, Type } from 'typebox';
import { Closed, Str, Whole } from '../../model/record-schemas.ts';

// Bodies of the routes for a stack's stored Compose files. The answer to a PUT is `FilesDeployed` in schemas.ts.

export const FILE_LIMITS = { files: 100, textBytes: 512 * 1024, variables: 500, revisions: 10 } as const;

export const StackFile = Closed({
  path: Type.String({
    minLength: 1,
    maxLength: 1024,
    description: 'relative to the project; a new stack has compose.yaml, and may have .env',
  }),
  role: Type.Enum(['compose', 'env']),
  text: Str(FILE_LIMITS.textBytes),
});
export type StackFile = Static<typeof StackFile>;

const Files = Type.Array(StackFile, { minItems: 1, maxItems: FILE_LIMITS.files });
const Variables = Type.Record(Type.String(), Type.String(), {
  maxProperties: FILE_LIMITS.variables,
  description: "the shell's variables that the files use; they win over .env",
});

/** An item of `GET /stacks/:name/revisions`, newest first. The first is the stack's present revision. */
export const StackRevision = Type.Object({
  revision: Type.Number(),
  at: Type.Number({ description: 'epoch ms' }),
  by: Type.String({ description: 'the user or token' }),
  origin: Type.Enum(['cli', 'page', 'api']),
  hasFiles: Type.Boolean(),
});
export type StackRevision = Static<typeof StackRevision>;

/** `GET /stacks/:name/files`; not_found if there are none. The main Compose file is the first. */
export const StackFiles = Type.Object({
  revision: Type.Number(),
  latest: Type.Number({ description: "the stack's present revision: the basis for deploying" }),
  outdated: Type.Optional(Type.String({ description: 'what deploying these files would undo' })),
  files: Files,
  variables: Variables,
});
export type StackFiles = Static<typeof StackFiles>;

/**
 * `PUT /stacks/:name/files`. The name in the route wins over `name:` in the file, as `-p` does. To learn the `name:` of a pasted
 * file, send it to `POST /stacks` with `dryRun` and without `name`: the answer has it, and a file without one is invalid_input.
 *
 * A mistake in a file is invalid_input, with `file`, `line` and `column` in its details where known. A wrong basis is a conflict.
 */
export const DeployFiles = Closed({
  files: Files,
  variables: Type.Optional(Variables),
  basis: Type.Optional(Type.Integer({ minimum: 0, description: 'its present revision; required if the stack exists' })),
  /** To roll back, send the files and variables of that revision, with `from`. */
  from: Type.Optional(
    Type.Integer({ ...Whole(1), description: 'the revision whose secrets, project files and images to use' }),
  ),
  dryRun: Type.Optional(Type.Boolean({ description: 'return the plan and change nothing' })),
  removeOrphans: Type.Optional(Type.Boolean({ description: 'remove services that the files no longer have' })),
});
export type DeployFiles = Static<typeof DeployFiles>;
