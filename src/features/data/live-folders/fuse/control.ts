import type { Handover, TcpAddress } from '#ports/fast-route.ts';
import type { ServerConfig } from '../model.ts';

// What the mount process and the file servers exchange with their agent.

/** The first message of the mount process on a connection to its agent. */
export interface MountQuestion {
  readonly directory: string;
  /** The name of a file that is about to be deleted. Without one, the mount asks for a file server. */
  readonly deletion?: string;
}
/** After `local`, the socket leads to the server. After `remote` without an address, it does so through TLS. */
export type MountAnswer =
  | { readonly type: 'waiting' }
  | { readonly type: 'local' }
  | { readonly type: 'remote'; readonly identity: string; readonly key: string; readonly address?: TcpAddress };

/** Between an agent and a file server. `socket` comes with the socket of a local mount. */
export type ToServer =
  | { readonly type: 'open'; readonly config: ServerConfig; readonly identity: string; readonly key: string }
  | { readonly type: 'take'; readonly handover: Handover }
  | { readonly type: 'socket' | 'permit' | 'close' };
export type FromServer =
  | { readonly type: 'opened' }
  | { readonly type: 'taken'; readonly isTaken: boolean }
  | { readonly type: 'ask'; readonly isChange: boolean }
  | { readonly type: 'closed'; readonly problem?: string };
