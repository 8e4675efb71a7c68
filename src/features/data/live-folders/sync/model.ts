import { type Static, Type } from 'typebox';
import { Closed } from '#model/closed.ts';

/** The first records version whose peers serve `METHOD_SYNC`. */
export const SYNC_VERSION = 15;
export const METHOD_SYNC = 'live-folder.sync';
/** In the data directory: the base of each synchronized folder, and the files that were overwritten or deleted. */
export const SYNC_DIRECTORY = 'synced-folders';
/** A folder beyond these limits is a mount. */
export const SMALL_FOLDER = { files: 2000, sizeBytes: 64 * 1024 * 1024 } as const;

export const FlushRequest = Closed({
  stack: Type.Optional(Type.String({ maxLength: 63 })),
  task: Type.Optional(Type.String({ maxLength: 256, description: 'or the stack of this task' })),
  fill: Type.Optional(Type.Boolean({ description: 'create a missing path again from its volume' })),
});
export type FlushRequest = Static<typeof FlushRequest>;

export interface SyncConfig {
  /** The real path of the folder or file. */
  readonly directory: string;
  /** Where its base is stored. */
  readonly stateFile: string;
  readonly copiedAt?: number | undefined;
}

/** An open volume. A new `id` means that anything in it may have changed. */
export interface VolumeSession {
  readonly id: number;
  /** A service that mounts the volume runs. */
  readonly isRunning: boolean;
  /** One runs, or is to start. */
  readonly isWanted: boolean;
  readonly isReadOnly: boolean;
  /** No attempt to make the folder a mount has failed. */
  readonly mayPromote: boolean;
  /** The paths in the folder that containers mount. */
  readonly bound: readonly string[];
  readonly projectFile?: string | undefined;
}

export interface SyncStatus {
  /** Why the two sides do not agree. */
  readonly problem: string | undefined;
  /** The conflict files that still exist. */
  readonly conflicts: readonly string[];
}
