import { type Static, Type } from 'typebox';
import { FolderLink } from '#core/state/adoptions.ts';
import { Closed, Str, Whole } from '#model/record-schemas.ts';

// Bodies of the routes for a stack's stored Compose files. The answer to a PUT is `FilesDeployed` in schemas.ts.

export const FILE_LIMITS = { files: 100, textBytes: 512 * 1024, variables: 500 } as const;

/** The records version from which the stored files say where a stack's data is, and where it was deployed from. */
export const IDENTITY_VERSION = 15;

export const MayLeaveData = Type.Optional(Type.Boolean({ description: "deploy in spite of the plan's leftData" }));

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

/** The answer to `GET /stacks/:name/files`, which is not_found without files. The main Compose file comes first. */
export const StackFiles = Type.Object({
  revision: Type.Number(),
  latest: Type.Number({ description: "the stack's present revision: the basis for deploying" }),
  outdated: Type.Optional(Type.String({ description: 'what deploying these files would undo' })),
  files: Files,
  variables: Variables,
  replication: Type.Optional(Type.Enum(['sync', 'none'], { description: 'as it was deployed with' })),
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
    Type.Integer({
      ...Whole(1),
      description: 'the revision whose secrets and project files to use, and its images where the tag differs',
    }),
  ),
  replication: Type.Optional(
    Type.Enum(['sync', 'none', 'default'], {
      description: 'as up --replication; absent keeps the stored choice, and default clears it',
    }),
  ),
  recreate: Type.Optional(Type.Boolean({ description: 'as up --force-recreate' })),
  bindsOn: Type.Optional(Type.String({ maxLength: 128, description: 'as up --binds-on' })),
  dryRun: Type.Optional(Type.Boolean({ description: 'return the plan and change nothing' })),
  mayLeaveData: MayLeaveData,
  removeOrphans: Type.Optional(Type.Boolean({ description: 'remove services that the files no longer have' })),
});
export type DeployFiles = Static<typeof DeployFiles>;

const Strings = Type.Array(Type.String());
const StringMap = Type.Record(Type.String(), Type.String());

const Edit = Closed({
  revision: Whole(),
  at: Whole(),
  by: Type.String(),
  folder: Type.Optional(Type.String({ description: 'HOST:PATH of the folder that last deployed it' })),
});

export const RevisionList = Type.Object({
  items: Type.Array(StackRevision),
  keepsFiles: Type.Boolean({ description: 'always true' }),
  edit: Type.Optional(Type.Object({ revision: Whole(), at: Whole(), by: Type.String() })),
});
export type RevisionList = Static<typeof RevisionList>;

/** A file's permission bits and owner. */
const Permissions = Closed({ mode: Whole(0, 0o777), uid: Whole(), gid: Whole() });
export type Permissions = Static<typeof Permissions>;

/** How a project's files are read. Paths are relative to its directory. `checkout` writes these into the folder. */
export const ProjectSettings = Type.Object({
  composeFiles: Type.Array(Type.String(), { description: 'empty: those with the usual names' }),
  envFiles: Strings,
  profiles: Strings,
  storage: Strings,
  replication: Type.Optional(Type.Enum(['sync', 'none'])),
  variables: Variables,
  hostPaths: Type.Record(Type.String(), Type.String(), { description: 'of the relative binds that are not copied' }),
  /** By path, where the files came from a folder. Since version 15. */
  permissions: Type.Optional(Type.Record(Type.String(), Permissions)),
  /** The last edit in the page, for as long as the files include it. */
  edit: Type.Optional(Edit),
});
export type ProjectSettings = Static<typeof ProjectSettings>;

export const NamedVolumes = Type.Record(
  Type.String(),
  Closed({ name: Str(255), isExternal: Type.Optional(Type.Boolean()) }),
  { maxProperties: 2048, description: 'by volume: the name that Docker would give it' },
);

/** `holder`: the task that has its volumes. `image` has no tag. A mount's `volume` may be a host path. */
const ServiceData = Closed({
  service: Type.String(),
  task: Type.String(),
  holder: Type.String(),
  image: Type.String(),
  mounts: Type.Array(Closed({ target: Type.String(), volume: Type.String() })),
  /** Its holder has no backups. */
  isUnprotected: Type.Optional(Type.Literal(true)),
});
export type ServiceData = Static<typeof ServiceData>;

/** The answer to `GET /stacks/:name/identity`, which is not_found until every machine is upgraded. */
export const StackIdentity = Type.Object({
  volumes: NamedVolumes,
  unprotected: Type.Array(Type.String(), { description: 'volumes without backups, which the trash cannot take' }),
  folders: Type.Array(
    Type.Object({
      machine: Type.String(),
      id: Type.String(),
      isHere: Type.Boolean({ description: 'it is on the machine that answers' }),
    }),
    { description: 'for each machine on which up was run: the last folder' },
  ),
  folderLinks: Type.Optional(Type.Array(FolderLink, { description: 'the shared folders that it may mount' })),
  renamedTo: Type.Optional(Type.String({ description: 'its present name, if this is a former one' })),
  commonDevices: Type.Optional(Type.Array(Type.String(), { description: 'the devices that every machine has' })),
});
export type StackIdentity = Static<typeof StackIdentity>;

/** All that a revision keeps. It is compressed and encrypted as a whole. */
export const StoredProject = Closed({
  ...ProjectSettings.properties,
  directory: Type.String({ pattern: '^/' }),
  files: Files,
  resources: Type.Record(Type.String(), Type.String(), { description: 'files of secrets and configs, as base64' }),
  binds: Type.Record(Type.String(), Type.String(), { description: 'the paths of copied binds, by volume' }),
  /** The peer sets this field. It maps volumes to their seeds, and Docker networks to their machines. */
  deployed: Type.Optional(
    Closed({
      seeds: StringMap,
      images: Strings,
      dockerNetworks: StringMap,
      /** Since version 15, like the next two. It includes those that the files no longer have. */
      volumes: Type.Optional(NamedVolumes),
      services: Type.Optional(Type.Array(ServiceData)),
      /** By node id: the folder on that machine. */
      folders: Type.Optional(StringMap),
    }),
  ),
});
export type StoredProject = Static<typeof StoredProject>;

export const ProjectView = Type.Object({
  revision: Type.Number(),
  project: StoredProject,
  seeds: Type.Record(Type.String(), Type.String(), { description: 'by volume: the uploads that the cluster has' }),
});
export type ProjectView = Static<typeof ProjectView>;

export const isKeepable = (project: StoredProject): boolean =>
  project.files.length <= FILE_LIMITS.files &&
  Object.keys(project.variables).length <= FILE_LIMITS.variables &&
  new TextEncoder().encode(JSON.stringify(project)).length <= FILE_LIMITS.textBytes;

export const TOO_LARGE = `with its secrets and configs, the project exceeds ${FILE_LIMITS.files} files, ${FILE_LIMITS.variables} shell variables or ${FILE_LIMITS.textBytes / 1024} KiB`;
