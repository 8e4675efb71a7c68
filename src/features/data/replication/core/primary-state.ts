import type { NodeId } from '#model/ids.ts';
import {
  type Bookmark,
  type Digest,
  type FromCopy,
  GEOMETRY,
  type Geometry,
  type Period,
  type ToCopy,
  type Write,
} from './messages.ts';
import type { RecentSums } from './recent.ts';

export interface PrimaryConfig extends Geometry {
  /** A copy that holds up the application for this long without progress is dropped. */
  readonly stallMs: number;
  /** The same while the volume is being opened, when every member still has to connect and compare. */
  readonly openStallMs: number;
  /** A member that is disconnected for this long is dropped although nothing waits for it. */
  readonly downMs: number;
  /** A connection on which a question stays unanswered for this long is closed. */
  readonly silenceMs: number;
  /** Writes wait while any copy has this much unflushed. It bounds memory, and the time that a flush takes. */
  readonly windowBytes: number;
  /** A copy is told to flush after this much. */
  readonly flushBytes: number;
  /** Once so many flushes in a row have each followed exactly one write, the next one is begun with its write. */
  readonly earlyFlushAfter: number;
  /** Time from a write to the checkpoint that covers it. A returning copy compares the extents of about that time too many. */
  readonly checkpointMs: number;
  /** Time from a write to the end of its period, which makes its checksums durable and lets a rollback be recognized. */
  readonly periodMs: number;
  /** How long a copy that was not closed cleanly waits for the other members, before it is trusted without them. */
  readonly memberWaitMs: number;
  /** Pieces whose digests may be outstanding on one connection. */
  readonly piecesInFlight: number;
  /** On a busy machine, a resync that no write waits for works and rests for this long in turn. */
  readonly resyncRestMs: number;
  /** How often a resync saves its bookmark. */
  readonly bookmarkMs: number;
}

export const PRIMARY_CONFIG: PrimaryConfig = {
  ...GEOMETRY,
  stallMs: 1000,
  openStallMs: 3000,
  downMs: 3000,
  silenceMs: 15_000,
  windowBytes: 16 * 1024 ** 2,
  flushBytes: 4 * 1024 ** 2,
  earlyFlushAfter: 16,
  checkpointMs: 30_000,
  periodMs: 2000,
  memberWaitMs: 15_000,
  piecesInFlight: 8,
  resyncRestMs: 500,
  bookmarkMs: 2000,
};

/** What the task and the cluster ask for. None of it affects which flushes are safe to acknowledge, except `minCopies`. */
export interface CopyPlan {
  readonly copies: number;
  readonly minCopies: number;
  /** The other machines that should hold a copy. */
  readonly targets: readonly NodeId[];
  /** Machines that the cluster has given up. */
  readonly lost: readonly NodeId[];
}

/** A change of the committed set. It is applied only at `revision` of `term`. */
export interface Proposal {
  readonly term: number;
  readonly revision: number;
  readonly inSync: readonly NodeId[];
  readonly checkpoint: Period;
  readonly reason: string;
}

/** A pass over extents that compares two copies piece by piece. */
export interface Scan {
  readonly kind: 'resync' | 'scrub';
  /** A scrub of only some extents. */
  readonly isPart: boolean;
  readonly extents: readonly number[];
  /** Counts pieces of `extents`. */
  asked: number;
  /** How many pieces may be in flight beyond `piecesInFlight`, because recent ones were empty. */
  extra: number;
  /** By piece: whether it was written after its digest was requested. */
  readonly inFlight: Map<number, boolean>;
  /** Those of `inFlight` that are compared a second time, after the primary has fetched them. A survivor's are kept with their data. */
  readonly fetched: Map<number, Uint8Array | undefined>;
  /** The primary has crashed and this member has not, so the member's version of a piece replaces the primary's. */
  readonly isOfSurvivor: boolean;
  /** Those of `inFlight` that wait for their turn to be written. */
  readonly adopted: Map<number, Write>;
  /** Set while a resync rests. */
  resumeAt: number | undefined;
}

/** The primary's view of one copy, its own included. */
export interface Link {
  readonly node: NodeId;
  /** Writes are sent while `resyncing` and `streaming`. Only a `streaming` copy can acknowledge a flush. */
  phase: 'down' | 'connecting' | 'greeting' | 'resyncing' | 'streaming';
  /** When it entered `streaming`, or was last in it. */
  since: number;
  retryAt: number;
  failures: number;
  error: string;
  /** The highest flush that it has acknowledged on this connection. */
  acked: number;
  /** Unanswered flushes, oldest first. `seq` is 0 for those that only open the window. */
  flushes: { readonly seq: number; readonly bytes: number; readonly sentAt: number }[];
  /** For `why`: the round trips of its flushes while it streams, and the pieces that a resync has sent it. */
  readonly roundTrips: RecentSums;
  readonly resynced: RecentSums;
  unflushedBytes: number;
  bytesSinceFlush: number;
  /** Since when the application has waited for it without progress. */
  blockingSince: number | undefined;
  /** Since when an answer has been outstanding. */
  silentSince: number | undefined;
  scan: Scan | undefined;
  /** Of its resync: the bookmark that flushes carry, when that may next move, and how many extents were skipped. */
  resync: { bookmark: Bookmark | undefined; dueAt: number; readonly skipped: number } | undefined;
  /** Pieces that differ, of which neither copy is known to be the good one. */
  readonly differing: Set<number>;
  /** It lacks acknowledged writes, and has not been resynced since. For a member that means damage, or a rollback. */
  isBehind: boolean;
  /** Damaged pieces of the primary that it will be asked for, and that it has been asked for. */
  readonly toFetch: Set<number>;
  readonly fetching: Set<number>;
}

export interface Waiter {
  readonly seq: number;
  /** Answered on completion. */
  readonly request: number | undefined;
  /** Is confirmed on completion. */
  readonly period: Period;
  /** Whether `period` then also becomes the checkpoint. */
  readonly isCheckpoint: boolean;
  readonly since: number;
}

export interface PrimaryState {
  readonly config: PrimaryConfig;
  readonly term: number;
  /** The marks of its own copy, which keeps them current. */
  readonly marks: ReadonlyMap<number, Period>;
  plan: CopyPlan;
  /** As committed. */
  record: { readonly revision: number; readonly inSync: readonly NodeId[]; readonly checkpoint: Period };
  /** May be committed at any time, until a later revision is seen. */
  proposal: Proposal | undefined;
  proposeAt: number;
  readonly local: Link;
  readonly links: Map<NodeId, Link>;
  /** The period that its own copy had reached before this term. */
  readonly openedIn: Period;
  period: Period;
  /** Undefined while neither this period nor the one before has a write. */
  periodEndsAt: number | undefined;
  /** The period of the latest write. */
  writtenIn: Period;
  confirmed: Period;
  /** What writes are marked with: the period of the latest checkpoint that was begun. */
  writePeriod: Period;
  checkpoint: Period;
  /** When to begin a checkpoint. Undefined until there is a write. */
  checkpointAt: number | undefined;
  /**
   * After a crash, its own copy's latest blocks may fail their checksums without being damaged. They are compared with the members
   * until `recoverAt`, and the rest is then accepted. Until that is `done`, no flush completes and no other copy is resynced.
   */
  recovery: 'comparing' | 'accepting' | 'done';
  readonly recoverAt: number;
  /** Damaged pieces of its own copy: those that another copy may yet supply, and those that none could. */
  readonly repairing: Set<number>;
  readonly lost: Set<number>;
  /** Other copies on which damage was found. Each is scrubbed at full speed, because it may have more. */
  readonly suspects: Set<NodeId>;
  /** Reads that wait for a repair. */
  readers: readonly { readonly request: number; readonly piece: number; readonly since: number }[];
  /** Whether the first checkpoint of this term is complete. */
  isOpen: boolean;
  /** It has been replaced, and only its own copy gets writes. No period is confirmed and no checkpoint taken any more. */
  isDetached: boolean;
  /** Whether this machine's CPUs or disks are under pressure. */
  isBusy: boolean;
  /** Number of the latest flush, and of the latest that every member has acknowledged. */
  seq: number;
  completed: number;
  isDirty: boolean;
  /** The writes since the application's latest flush, and how many of its flushes in a row have each followed exactly one write. */
  readonly pattern: { writes: number; repeats: number };
  readonly waiters: Waiter[];
  /** For `why`: how long the application's flushes have waited. */
  readonly waits: RecentSums;
  /** The one write in progress. `period` is set once its own copy has been given it. A survivor's piece has no `request`. */
  write: { readonly request?: number; readonly write: Write; readonly since: number; period?: Period } | undefined;
  readonly counts: Record<'writtenBytes' | 'flushes' | 'resyncedBytes' | 'comparedBytes' | 'repairedPieces', number>;
}

export interface Comparison {
  readonly node: NodeId;
  readonly piece: number;
  /** The copy's digest from its reply, and the primary's at the time of this event. */
  readonly theirs: Digest;
  readonly ours: Digest;
}

export type PrimaryEvent =
  /** One at a time: the next may follow once this one is answered. No flush or checkpoint may be requested meanwhile. */
  | { readonly type: 'write'; readonly request: number; readonly write: Write }
  /** Its own copy has applied the write. Must be posted before any other event can see the written data. */
  | { readonly type: 'written' }
  | { readonly type: 'flush'; readonly request: number }
  /** A flush after which no extent counts as changed. Required before a device is first read, and useful before it is closed. */
  | { readonly type: 'checkpoint'; readonly request: number }
  | { readonly type: 'connected'; readonly node: NodeId }
  | { readonly type: 'disconnected'; readonly node: NodeId; readonly error: string }
  | {
      readonly type: 'reply';
      readonly node: NodeId;
      readonly message: Extract<FromCopy, { type: 'state' | 'flushed' }>;
    }
  | ({ readonly type: 'compared' } & Comparison)
  /** A copy has answered `read`. `hasRepaired`: blocks of it replaced damaged ones. `isDamaged`: the own piece still is. */
  | {
      readonly type: 'fetched';
      readonly node: NodeId;
      readonly piece: number;
      /** The core may keep it. */
      readonly data: Uint8Array;
      readonly hasRepaired: boolean;
      readonly isDamaged: boolean;
    }
  /** A piece of its own copy has been read. `request` is answered once the piece is repaired, or no copy can do that. */
  | { readonly type: 'checked'; readonly piece: number; readonly isDamaged: boolean; readonly request?: number }
  | { readonly type: 'recovered' }
  /** Only once it is no member, and its application can reach nobody: later flushes are answered without the other copies. */
  | { readonly type: 'detach' }
  /** A committed record of this term. Old ones are ignored. */
  | { readonly type: 'record'; readonly record: PrimaryState['record'] }
  | { readonly type: 'plan'; readonly plan: CopyPlan }
  | { readonly type: 'pressure'; readonly isBusy: boolean }
  /** Compare all copies now. With `extents`, only those, and only on copies that are not being compared already. */
  | { readonly type: 'scrub'; readonly extents?: readonly number[] }
  | { readonly type: 'tick' };

export type PrimaryEffect =
  /** Also to its own copy. */
  | { readonly type: 'send'; readonly node: NodeId; readonly message: ToCopy }
  /** Read the piece now and send it as a write of `period`. */
  | { readonly type: 'send-piece'; readonly node: NodeId; readonly piece: number; readonly period: Period }
  /** Post `connected` or `disconnected`. */
  | { readonly type: 'connect'; readonly node: NodeId }
  /** Post nothing more of that connection. */
  | { readonly type: 'disconnect'; readonly node: NodeId; readonly error: string }
  | { readonly type: 'propose'; readonly proposal: Proposal }
  /** Accept the blocks of its own copy that are still uncertain, make that durable, and post `recovered`. */
  | { readonly type: 'accept-uncertain' }
  /** Its own copy must not be used, and a member has every acknowledged write. */
  | { readonly type: 'give-up'; readonly cause: 'rolled-back' | 'damaged' }
  /** For the log: `node` had the damaged copy. */
  | { readonly type: 'repaired'; readonly node: NodeId; readonly piece: number }
  | { readonly type: 'answer'; readonly request: number };

/** One step in progress. */
export interface Step {
  readonly state: PrimaryState;
  readonly now: number;
  readonly effects: PrimaryEffect[];
}
