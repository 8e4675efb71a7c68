import type { packError } from '#adapters/worker/messages.ts';
import type { ChunkId } from '#model/backups.ts';
import type { ChunkReply } from '#storage/paths/worker.ts';

// Messages between the agent and the server of one mount.

/** The agent answers every request for chunks within this time, if only with an error. */
export const FETCH_TIMEOUT_MS = 60_000;

export interface MountRequest {
  readonly root: ChunkId | undefined;
  readonly dataKeys: readonly Uint8Array[];
  readonly part: string;
  readonly dir: string;
}

export type ToServer = MountRequest | ChunkReply;

export type FromServer =
  | { readonly type: 'fetch'; readonly id: number; readonly ids: readonly ChunkId[] }
  | { readonly type: 'mounted' }
  | { readonly type: 'not-mounted'; readonly error: ReturnType<typeof packError> }
  | { readonly type: 'read-error'; readonly message: string };
