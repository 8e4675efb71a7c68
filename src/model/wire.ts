// Wire v1: what two peers must agree on, byte for byte. Raising WIRE_VERSION makes peers of different versions refuse
// each other with `wrong_version` instead of misreading each other.

export const WIRE_VERSION = 1;

/**
 * The newest version of the log, the records and the messages that this release supports. A peer reports it at admission and in
 * its facts (`wireVersion`); what the cluster uses is the cluster version (cluster-version.ts). Released: 7 as 0.1.0, 8 as 0.2.0,
 * 9 as 0.3.0, 10 as 0.4.0, 11 as 0.5.0, 12 as 0.6.0, 13 as 0.7.0, 14 as 0.8.0.
 * Never use this constant as a `since` or in a version check: it rises with later releases.
 */
export const RECORDS_VERSION = 15;

/** Label of the key derivation for admission (HKDF-SHA256 info). */
export const ADMISSION_LABEL = 'task-org admission v1';

/** Channels of the framed stream by their number on the wire. Append only. */
export const WIRE_CHANNELS = ['membership', 'raft', 'lease', 'facts', 'control'] as const;
export type Channel = (typeof WIRE_CHANNELS)[number];

/** Gossip topics, each named `task-org/<clusterId>/<topic>`. */
export const WIRE_TOPICS = ['tasks', 'members', 'log'] as const;
export type Topic = (typeof WIRE_TOPICS)[number];

/** Kinds of RPC frame: `u32 length | u8 kind | u32 id | u8 text length | text | payload`, big endian. */
export const RPC_KIND = {
  hello: 0,
  message: 1,
  request: 2,
  response: 3,
  error: 4,
  cancel: 5,
  ping: 6,
  pong: 7,
} as const;
/** Bytes after the length and before the text. */
export const RPC_HEADER_BYTES = 6;
/** Bytes that a frame may take beyond its payload. */
export const RPC_OVERHEAD_BYTES = 512;

/** Kinds of bulk frame: `u8 kind | u32 length or amount`, big endian, then `length` bytes (none for credit and end). */
export const BULK_KIND = { open: 0, data: 1, credit: 2, end: 3, error: 4 } as const;
/** Bytes a bulk sender may be ahead of its reader. */
export const BULK_WINDOW_BYTES = 1024 * 1024;
/** Largest data frame of a bulk stream: with its own header, the muxer's 12 bytes and a tag of 16 it fills one noise message of 65535. */
export const BULK_CHUNK_BYTES = 65_535 - 16 - 12 - 5;

/** On the Unix socket, marks the requests of the peer's own background work, which the audit log leaves out. */
export const SCHEDULED_HEADER = 'task-org-scheduled';
/** The URL-encoded name of the peer to which the page believes that it sends a change. */
export const PEER_HEADER = 'task-org-peer';
/** In the API's answers: the peer's release. 0.8.0 and earlier send none, and are asked for theirs. */
export const VERSION_HEADER = 'task-org-version';
