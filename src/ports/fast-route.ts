// How a connection of the fast port (`services/fast`) reaches its owner: a worker thread, or the volume server. All of it is plain JSON.

export interface TcpAddress {
  readonly host: string;
  readonly port: number;
}

/** Where an owner gets a connection to a member: it dials an address, or uses, once, a connection that it was handed. */
export type Route = TcpAddress | { readonly held: string };

export interface Handover {
  readonly source:
    | {
        readonly pid: number;
        readonly fd: number;
        /** Tells the socket from a later use of the same descriptor number. */
        readonly inode: number;
        /** What the agent has read from it already, in base64. */
        readonly head: string;
      }
    /** The agent copies the bytes to and from the first connection to this address. */
    | TcpAddress;
  /** The owner keeps it for a `Route` of this name. Otherwise the owner is its TLS server. */
  readonly held?: string;
}

/** False if the owner cannot duplicate the descriptor. */
export type TakeConnection = (handover: Handover) => Promise<boolean>;
