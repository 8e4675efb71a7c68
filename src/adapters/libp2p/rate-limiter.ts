import { backoffMs } from '#model/backoff.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { Channel } from '#model/wire.ts';
import type { Log } from '#ports/log.ts';
import type { Misconduct } from '#ports/transport.ts';
import type { Counters } from './counters.ts';

// What a member may cost the others. Each kind of traffic has a budget per peer (a token bucket), many times what an honest
// peer of the largest cluster comes to. What is over it is dropped, which every protocol here bears, as it bears loss. Who owes
// as much again is banned: disconnected, and refused for a while. Budgets are per kind, so that a flood of one kind never
// uses the budget of another, and per peer, so that it never uses that of others.

export interface Budget {
  readonly perSecond: number;
  readonly burst: number;
  /** In a sentence: 'sends more ... than it may'. */
  readonly what: string;
}

const MIB = 1024 * 1024;

export const BUDGETS = {
  membership: { perSecond: 500, burst: 2_000, what: 'messages about members' },
  raft: { perSecond: 10_000, burst: 20_000, what: 'messages of the election and the log' },
  lease: { perSecond: 100, burst: 500, what: 'renewals of leases' },
  facts: { perSecond: 500, burst: 4_000, what: 'facts' },
  control: { perSecond: 10_000, burst: 20_000, what: 'changes and submissions' },
  requests: { perSecond: 500, burst: 10_000, what: 'requests' },
  /** Answers, pings, cancellations: everything else on the framed stream. */
  answers: { perSecond: 40_000, burst: 80_000, what: 'answers' },
  bytes: { perSecond: 64 * MIB, burst: 256 * MIB, what: 'bytes' },
  /** Of any protocol, served or not. */
  streams: { perSecond: 200, burst: 2_000, what: 'new streams' },
  connections: { perSecond: 1, burst: 50, what: 'new connections' },
  /** Gossip as a neighbour hands it over, before its signature is looked at, which is what costs; good ones are given back. */
  gossip: { perSecond: 300, burst: 3_000, what: 'gossip' },
  /** Gossip by its signer, whoever passed it on. */
  published: { perSecond: 100, burst: 2_000, what: 'gossip of its own' },
  /** Messages that no decoder took. Some come from newer versions. */
  refused: { perSecond: 20, burst: 1_000, what: 'messages that cannot be read' },
  /** Streams ended for breaking the wire format, or for not being read. */
  faults: { perSecond: 0.05, burst: 5, what: 'broken frames' },
} as const satisfies Readonly<Record<Channel | string, Budget>>;
export type Lane = keyof typeof BUDGETS;

export const FIRST_BAN_MS = 10_000;
const LONGEST_BAN_MS = 600_000;
/** Banned again within this time of the last, a peer is banned twice as long. */
const FORGIVEN_MS = 3_600_000;

interface Bucket {
  level: number;
  at: number;
}

interface Account {
  readonly buckets: Map<Lane, Bucket>;
  dropped: number;
  lane: Lane | null;
  /** Last time that anything was dropped. */
  at: number;
  bans: number;
  bannedUntil: number;
}

export interface RateLimiterHooks {
  /** Monotonic milliseconds. */
  now(): number;
  onBanned(peer: NodeId, misconduct: Misconduct): void;
}

export class RateLimiter {
  readonly #hooks: RateLimiterHooks;
  readonly #budgets: Readonly<Record<Lane, Budget>>;
  readonly #counters: Counters;
  readonly #log: Log;
  readonly #accounts = new Map<NodeId, Account>();

  constructor(hooks: RateLimiterHooks, counters: Counters, log: Log, budgets: Partial<Record<Lane, Budget>> = {}) {
    this.#hooks = hooks;
    this.#budgets = { ...BUDGETS, ...budgets };
    this.#counters = counters;
    this.#log = log;
  }

  /** False: over its budget, to be dropped. */
  spend(peer: NodeId, lane: Lane, amount = 1): boolean {
    const account = this.#account(peer);
    const now = this.#hooks.now();
    if (now < account.bannedUntil) return false;
    const { perSecond, burst } = this.#budgets[lane];
    const bucket = account.buckets.get(lane) ?? { level: burst, at: now };
    account.buckets.set(lane, bucket);
    bucket.level = Math.min(burst, bucket.level + ((now - bucket.at) / 1000) * perSecond) - amount;
    bucket.at = now;
    if (bucket.level >= 0) return true;
    this.#counters.add(`throttled_${lane}`);
    if (account.lane !== lane) this.#log.warn({ peer, lane }, 'a member sends more than it may; the rest is dropped');
    account.lane = lane;
    account.dropped++;
    account.at = now;
    if (bucket.level < -burst) this.#ban(peer, account, now);
    return false;
  }

  /** It was of use after all. */
  giveBack(peer: NodeId, lane: Lane): void {
    const bucket = this.#accounts.get(peer)?.buckets.get(lane);
    if (bucket) bucket.level++;
  }

  isBanned(peer: NodeId): boolean {
    const account = this.#accounts.get(peer);
    return account !== undefined && this.#hooks.now() < account.bannedUntil;
  }

  /** Members of whom something was dropped within the last hour, for people to see. */
  list(): Misconduct[] {
    const now = this.#hooks.now();
    const out: Misconduct[] = [];
    for (const [peer, account] of this.#accounts)
      if (account.lane !== null && now - account.at < FORGIVEN_MS) out.push(this.#describe(peer, account, now));
    return out;
  }

  /** Peers struck from the allow-list are forgotten: they are refused anyway. */
  keep(isKnown: (peer: NodeId) => boolean): void {
    for (const peer of this.#accounts.keys()) if (!isKnown(peer)) this.#accounts.delete(peer);
  }

  #account(peer: NodeId): Account {
    let account = this.#accounts.get(peer);
    if (account === undefined) {
      account = { buckets: new Map(), dropped: 0, lane: null, at: 0, bans: 0, bannedUntil: 0 };
      this.#accounts.set(peer, account);
      // Strangers come and go: the oldest account that owes nothing goes first.
      if (this.#accounts.size > 2 * LIMITS.peers) {
        const [idle] = this.#accounts.entries().find(([, { lane }]) => lane === null) ?? [peer];
        this.#accounts.delete(idle);
      }
    }
    return account;
  }

  #ban(peer: NodeId, account: Account, now: number): void {
    if (now - account.bannedUntil > FORGIVEN_MS) account.bans = 0;
    account.bannedUntil = now + backoffMs(FIRST_BAN_MS, LONGEST_BAN_MS, account.bans++);
    // It comes back with nothing owed.
    account.buckets.clear();
    this.#counters.add('held_off');
    const misconduct = this.#describe(peer, account, now);
    this.#log.warn({ peer, what: misconduct.what, heldOffMs: misconduct.heldOffMs }, 'a member is held off');
    this.#hooks.onBanned(peer, misconduct);
  }

  #describe(peer: NodeId, account: Account, now: number): Misconduct {
    const { what } = this.#budgets[account.lane ?? 'bytes'];
    const heldOffMs = Math.max(0, Math.round(account.bannedUntil - now));
    return { peer, what: `sends more ${what} than it may`, dropped: account.dropped, heldOffMs };
  }
}
