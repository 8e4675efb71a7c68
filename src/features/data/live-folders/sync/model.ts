import { type Static, Type } from 'typebox';
import { Closed } from '#model/closed.ts';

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
