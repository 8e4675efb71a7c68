import { hash } from 'node:crypto';
import { type Static, Type } from 'typebox';
import { Closed } from '#model/closed.ts';
import { HOST_ACCESS_LIMITS } from '#model/host-access.ts';

export const METHOD_SERVE = 'live-folder.serve';
/** Each folder holds a peer stream, and half of the peer's streams must stay free for transfers. */
export const MAX_FOLDERS = 16;
/** The files in the data directory: the list of this machine's folders, and the mount process's two sockets. */
export const FILES = { list: 'live-folders.json', control: 'live.sock', data: 'folders.sock' } as const;

/** Marks the directory below the mount of a bind. */
export const NOTICE_FILE = 'task-org-not-mounted.txt';
/** The source in the mount table, by which a mount is recognized after a directory above it was moved. */
export const mountSourceOf = (directory: string): string => `task-org:${hash('sha256', directory).slice(0, 16)}`;

const Path = (description: string) =>
  Type.String({ pattern: '^/[^\\x00-\\x1f]*$', maxLength: HOST_ACCESS_LIMITS.pathLength, description });

/** The directory's owner and mode before the mount. The live folder shows the same owner and mode. */
const Access = Type.Object({ uid: Type.Integer(), gid: Type.Integer(), mode: Type.Integer() });
export type Access = Static<typeof Access>;

const TARGET = { task: Type.String({ maxLength: 256 }), path: Path('in the task') };
export const DirectoryQuery = Closed({ directory: Path("on the peer's machine") });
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
export const Folder = Type.Object({ ...KNOWN, access: Access });
export type Folder = Static<typeof Folder>;
export const isMount = ({ mode }: Pick<Folder, 'mode'>): boolean => mode === undefined;

export const FolderView = Type.Object({
  ...KNOWN,
  isConnected: Type.Boolean(),
  problem: Type.Optional(Type.String({ description: 'why it is not connected' })),
});
export type FolderView = Static<typeof FolderView>;

export const ServeRequest = Type.Object({
  ...TARGET,
  ...BIND,
  replicaId: Type.String({ maxLength: 256 }),
  access: Access,
});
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
  /** By directory. */
  readonly originals: Readonly<Record<string, OriginalState>>;
}

export interface MountConfig {
  readonly folders: readonly Folder[];
}
export interface MountStatus {
  readonly id: number;
  /** The error of each failed mount, by directory. */
  readonly errors: Readonly<Record<string, string>>;
}

/** The argument of a file server. */
export interface ServerConfig {
  /** The volume's directory, and the names that lead from there to the folder. */
  readonly volume: string;
  readonly names: readonly string[];
  readonly access: Access;
  /** The owner of new files. By default, a new file gets the owner of its directory. */
  readonly user?: { readonly uid: number; readonly gid: number } | undefined;
}
