import { type Static, Type } from 'typebox';
import { Closed } from '#model/closed.ts';
import { HOST_ACCESS_LIMITS } from '#model/host-access.ts';
import { NAME_PATTERN } from '#model/task-spec.ts';

export const METHOD_SERVE = 'live-folder.open';
/** An unused folder costs a mount and a descriptor. */
export const MAX_FOLDERS = 1024;
/** How long a request waits while the task restarts or fails over. */
export const CONNECT_MS = 20_000;
/** The files in the data directory: the list of this machine's folders, and the sockets of the mount process and of the agent. */
export const FILES = { list: 'live-folders.json', control: 'live.sock', data: 'folders.sock' } as const;

const Path = (description: string) =>
  Type.String({ pattern: '^/[^\\x00-\\x1f]*$', maxLength: HOST_ACCESS_LIMITS.pathLength, description });

/** The directory's owner and mode before the mount. The live folder shows the same owner and mode. */
const Access = Type.Object({ uid: Type.Integer(), gid: Type.Integer(), mode: Type.Integer() });
export type Access = Static<typeof Access>;

const TARGET = { task: Type.String({ maxLength: 256 }), path: Path('in the task') };
export const DirectoryQuery = Closed({ directory: Path("on the peer's machine") });
export const ListQuery = Closed({
  quick: Type.Optional(Type.Boolean({ description: 'do not connect unused folders in order to learn their state' })),
});
export const UnmountQuery = Closed({
  ...DirectoryQuery.properties,
  inPlace: Type.Optional(Type.Boolean({ description: 'put the outdated original of a bind back at its path' })),
});
export const CheckQuery = Closed({
  ...DirectoryQuery.properties,
  stack: Type.Optional(Type.String({ maxLength: 63, description: 'the stack whose grants count' })),
  task: Type.Optional(Type.String({ maxLength: 128, description: 'or an existing task' })),
  isBind: Type.Optional(Type.Boolean({ description: 'it is the source of a bind, which needs no grant' })),
});
/** Only a folder that stands for a bind has these. It finds its data by them, and `task` and `path` name one user of it. */
const BIND = {
  stack: Type.Optional(Type.String({ maxLength: 63 })),
  volume: Type.Optional(Type.String({ maxLength: 63, description: 'the volume that has the files of the bind' })),
  subPath: Type.Optional(Type.String({ maxLength: 4096, description: 'their place in the volume' })),
  mode: Type.Optional(Type.Literal('synced', { description: 'real files that are synchronized, instead of a mount' })),
  copiedAt: Type.Optional(Type.Number({ description: 'the cluster knows the files that have not changed since then' })),
};
export const MountRequest = Closed({ ...DirectoryQuery.properties, ...TARGET, ...BIND });
export type MountRequest = Static<typeof MountRequest>;

const OriginalState = Type.Object({
  hasOriginal: Type.Optional(Type.Boolean({ description: "the directory's former files are still below the mount" })),
  keptIn: Type.Optional(Type.String({ description: 'the directory with former files that the cluster may lack' })),
});
export type OriginalState = Static<typeof OriginalState>;

const KNOWN = {
  ...MountRequest.properties,
  ...OriginalState.properties,
  isBind: Type.Optional(Type.Boolean({ description: 'the directory is the source of a bind that up delivers' })),
};
/** Where the cluster keeps a folder's files: in the data of the task `holder`. */
const Place = Type.Object({
  holder: Type.String({ pattern: NAME_PATTERN }),
  volume: Type.String({ pattern: '^\\w[\\w.-]{0,62}$' }),
  subPath: Type.String({ maxLength: 8192 }),
});
export type Place = Static<typeof Place>;

/** `place` is the last one that a task has named. It is needed once that task is removed. */
export const Folder = Type.Object({ ...KNOWN, access: Access, place: Type.Optional(Place) });
export type Folder = Static<typeof Folder>;
export const isMount = ({ mode }: Pick<Folder, 'mode'>): boolean => mode === undefined;

export const FolderView = Type.Object({
  ...KNOWN,
  isConnected: Type.Boolean(),
  isPending: Type.Optional(Type.Boolean({ description: 'it has not been synchronized yet' })),
  problem: Type.Optional(Type.String({ description: 'why it is not connected' })),
});
export type FolderView = Static<typeof FolderView>;

export const ServeRequest = Type.Object({ ...TARGET, ...BIND, place: Place });
export type ServeRequest = Static<typeof ServeRequest>;

/** A place in a running container that is to show `source`. Without `source`, it is to show no live folder. */
export interface Attachment {
  readonly container: string;
  readonly pid: number;
  readonly target: string;
  readonly source?: string;
  readonly readOnly: boolean;
}

export type ToolRequest =
  | { readonly kind: 'attach'; readonly attachments: readonly Attachment[] }
  | { readonly kind: 'settle-originals' | 'remove-originals'; readonly folders: readonly Folder[] };
export interface ToolResult {
  readonly errors: string[];
  /** The indexes of the attachments that have failed. */
  readonly failed?: readonly number[];
  /** By directory. */
  readonly originals: Readonly<Record<string, OriginalState>>;
}

export interface MountConfig {
  readonly folders: readonly Folder[];
  readonly agentPid?: number;
}
export interface MountStatus {
  readonly id: number;
  /** The error of each failed mount, by directory. */
  readonly errors: Readonly<Record<string, string>>;
}

/** How to reach a file server: the credentials for TLS, in hex, and the fast port. */
export const Offer = Type.Object({
  identity: Type.String({ maxLength: 64 }),
  key: Type.String({ maxLength: 64 }),
  port: Type.Integer(),
});
export type Offer = Static<typeof Offer>;

/** What a file server serves. */
export interface ServerConfig {
  /** The volume's directory, and the names that lead from there to the folder. */
  readonly volume: string;
  readonly names: readonly string[];
  readonly isReadOnly?: boolean;
  /** The folder stands for a bind, so its users own what they create, and may change owners. */
  readonly hasRealOwners?: boolean;
  /** An application is running, so the files of its databases may not be changed. */
  readonly protectsDatabases?: boolean;
  /** Without real owners, the owner of new files. By default, a new file gets the owner of its directory. */
  readonly user?: { readonly uid: number; readonly gid: number } | undefined;
}
