import { type MonoMs, monoMs, type NodeId } from '#model/ids.ts';
import type { LeaseTerms } from '#model/records.ts';
import { dropOldest } from '../drop-oldest.ts';
import { holderLeaseMs, LEASES_PER_RENEWAL, leaseText } from './keys.ts';
import { asHolder, shortened } from './terms.ts';
import type { HeldLease, LeaseConfig, LeaseDeadline, LeaseKey, RenewAckMessage, RenewMessage } from './types.ts';

// The holder's side of leases (Gray & Cheriton 1989): one message to the master renews the leases of all exclusive
// replicas on this machine. A deadline counts from the SEND time of the newest acknowledged renewal, so no delay can
// extend it. The supervisor fences a replica at the deadline minus the stop allowance. README.md has the argument.

/** Releases (reports that a replica is proven dead) that are remembered. */
const RELEASED_KEPT = 1024;
/** Minimum gap before an immediate renewal, so that a burst of new replicas shares one message. */
const RENEW_GAP_MS = 20;
/** With leases that last this many more renewals, a renewal is `patient`: the master may answer a heartbeat later. */
const PATIENT_RENEWALS = 3;
/** An adopted deadline is shortened only this long after the first answer without `keepAdopted`: an agent that has just started is busy. */
const SETTLE_MS = 1000;
/** A renewal is late if its answer comes after this share of the time until the replica would be frozen. */
const LATE_SHARE = 0.5;

export type HolderEffect =
  | { readonly type: 'send'; readonly to: NodeId; readonly message: RenewMessage }
  /** For reconciliation and the supervisor. */
  | ({ readonly type: 'lease'; readonly reason: 'granted' | 'renewed' | 'adopted' | 'expired' } & LeaseDeadline);

export interface LeaseHolder {
  /** Sets the cluster's lease terms, from its record. Call it before `desired`. */
  agree(terms: LeaseTerms): void;
  /** Sets the leases to renew. An omitted key is no longer renewed, but still gets its `expired` effect in time. */
  desired(keys: readonly LeaseKey[], now: MonoMs): HolderEffect[];
  /** Sets the current master. A new one is sent a renewal at once. */
  master(node: NodeId | null, now: MonoMs): HolderEffect[];
  /** The replica is proven dead. Every renewal reports that until the master echoes it. */
  released(key: LeaseKey, now: MonoMs): HolderEffect[];
  /** Adopts a deadline that the supervisor kept across an agent restart. Call before `desired`, in the same turn. */
  adopt(key: LeaseKey, deadline: MonoMs, now: MonoMs, shortLeaseMs?: number): HolderEffect[];
  /** Each of these leases lasts until `deadline` once a renewal that is sent from now on is acknowledged. */
  extend(keys: readonly LeaseKey[], deadline: MonoMs, now: MonoMs): HolderEffect[];
  /** When the answer to a renewal was last late. A change of master explains a delay, so that does not count. */
  lateAt(): number;
  /** Whether the master has answered for every lease that is to be extended. */
  isExtended(): boolean;
  /** Whether a deadline of an earlier agent, which may be an extended one, is still to come. */
  hasAdoptedDeadline(now: MonoMs): boolean;
  /** While set, an acknowledgement does not shorten an adopted deadline. */
  keepAdopted(keep: boolean): void;
  /** Later renewals are numbered from here at least: the master may have seen higher numbers before a rollback. */
  skipTo(firstSeq: number): void;
  onAck(from: NodeId, message: RenewAckMessage, now: MonoMs): HolderEffect[];
  tick(now: MonoMs): HolderEffect[];
  nextWake(): MonoMs | undefined;
  held(): readonly HeldLease[];
}

interface Entry {
  readonly key: LeaseKey;
  wanted: boolean;
  /** Renewals before this seq did not carry the key. */
  firstSeq: number;
  /** Newest seq that was answered for this key. */
  answeredSeq: number;
  deadline: MonoMs | undefined;
  /** The terms of the latest deadline, if they are those of a short lease. */
  short?: LeaseConfig | undefined;
}

/** An extended lease. It applies to the renewals from `firstSeq` on. */
interface Extension {
  readonly keys: ReadonlySet<string>;
  readonly firstSeq: number;
  readonly deadline: MonoMs;
}

interface Renewal {
  readonly at: number;
  readonly to: NodeId;
  /** The extension that was in force when it was sent. */
  readonly extension: Extension | undefined;
}

export interface HolderOptions {
  /** Must exceed every seq of earlier runs, or old answers could match new renewals. The master ignores lower ones. */
  readonly firstSeq: number;
}

export function createLeaseHolder(config: LeaseConfig, options: HolderOptions): LeaseHolder {
  let ordinary = config;
  const entries = new Map<string, Entry>();
  /** `firstSeq`: renewals before it did not carry the release, so their answers are no echo of it. */
  const releases = new Map<string, Pick<Entry, 'key' | 'firstSeq'>>();
  /** Keys released in this run. They are never renewed again; if desired again, the release is repeated. */
  const everReleased = new Set<string>();
  /** The renewals whose answer could still grant a lease. */
  const sent = new Map<number, Renewal>();
  let extension: Extension | undefined;
  /** The send time of the newest answered renewal, or that of the first one to this master. */
  let awaitedSince: number | undefined;
  let lateAt = Number.NEGATIVE_INFINITY;
  /** Adopted deadlines that neither an acknowledgement nor a release has replaced. */
  const adoptedUntil = new Map<string, MonoMs>();
  let keepsAdopted = false;
  let settledAt: number | undefined;
  let seq = options.firstSeq;
  let master: NodeId | null = null;
  let nextRenewAt: number | undefined;
  let lastRenewAt = Number.NEGATIVE_INFINITY;
  /** The earliest fence time of all entries, if any. It may be stale, but never too late. */
  let nextExpiry: number | undefined;

  const shortTerms = (leaseMs: number | undefined): LeaseConfig | undefined =>
    leaseMs === undefined ? undefined : shortened(ordinary, leaseMs);
  const fenceAt = (deadline: number, short: LeaseConfig | undefined): number =>
    deadline - (short ?? config).stopAllowanceMs;
  const allowanceOf = (short: LeaseConfig | undefined) => short && { stopAllowanceMs: short.stopAllowanceMs };

  const recomputeExpiry = (): void => {
    nextExpiry = undefined;
    for (const entry of entries.values()) {
      if (entry.deadline === undefined) continue;
      const at = fenceAt(entry.deadline, entry.short);
      if (nextExpiry === undefined || at < nextExpiry) nextExpiry = at;
    }
  };

  const expire = (now: number): HolderEffect[] => {
    if (nextExpiry === undefined || now < nextExpiry) return [];
    const effects: HolderEffect[] = [];
    for (const [text, entry] of entries) {
      if (entry.deadline === undefined || now < fenceAt(entry.deadline, entry.short)) continue;
      entry.deadline = undefined;
      if (!entry.wanted) entries.delete(text);
      effects.push({ type: 'lease', key: entry.key, deadline: undefined, reason: 'expired' });
    }
    recomputeExpiry();
    return effects;
  };

  const renew = (now: number): HolderEffect[] => {
    const leases: LeaseKey[] = [];
    let patient = releases.size === 0;
    let everyMs: number = config.renewEveryMs;
    for (const entry of entries.values()) {
      if (!entry.wanted || leases.length >= LEASES_PER_RENEWAL) continue;
      const left = fenceAt(entry.deadline ?? now, entry.short) - now;
      if (entry.short !== undefined || left < PATIENT_RENEWALS * config.renewEveryMs) patient = false;
      everyMs = Math.min(everyMs, entry.short?.renewEveryMs ?? everyMs);
      if (entry.firstSeq < 0) entry.firstSeq = seq;
      leases.push(entry.key);
    }
    if (master === null || (leases.length === 0 && releases.size === 0)) {
      nextRenewAt = undefined;
      awaitedSince = undefined;
      return [];
    }
    lastRenewAt = now;
    awaitedSince ??= now;
    for (const [old, renewal] of sent) {
      if (now - renewal.at <= holderLeaseMs(ordinary) || now < (renewal.extension?.deadline ?? 0)) break;
      sent.delete(old);
    }
    sent.set(seq, { at: Math.floor(now), to: master, extension });
    nextRenewAt = now + everyMs;
    const message: RenewMessage = {
      type: 'lease-renew',
      seq,
      leases,
      released: Array.from(releases.values(), ({ key }) => key),
      ...(patient ? { patient } : {}),
    };
    seq++;
    return [{ type: 'send', to: master, message }];
  };

  const renewSoon = (now: number): HolderEffect[] => {
    if (now - lastRenewAt >= RENEW_GAP_MS) return renew(now);
    nextRenewAt = Math.min(nextRenewAt ?? Number.POSITIVE_INFINITY, lastRenewAt + RENEW_GAP_MS);
    return [];
  };

  const applyAck = (
    key: LeaseKey,
    acked: number,
    renewal: Renewal,
    now: number,
    short?: LeaseConfig,
  ): HolderEffect[] => {
    const text = leaseText(key);
    const entry = entries.get(text);
    if (
      entry === undefined ||
      !entry.wanted ||
      entry.firstSeq < 0 ||
      acked < entry.firstSeq ||
      acked <= entry.answeredSeq
    )
      return [];
    entry.answeredSeq = acked;
    if (!keepsAdopted) settledAt ??= now + SETTLE_MS;
    const leaseMs = holderLeaseMs(short ?? ordinary);
    if (now - (awaitedSince ?? now) > LATE_SHARE * fenceAt(leaseMs, short)) lateAt = now;
    const extended = renewal.extension?.keys.has(text) ? renewal.extension.deadline : 0;
    const deadline = monoMs(Math.max(extended, renewal.at + leaseMs));
    const isLater = entry.deadline === undefined || deadline > entry.deadline;
    const isSettled = !keepsAdopted && settledAt !== undefined && now >= settledAt;
    const mayShorten = isSettled && adoptedUntil.has(text) && renewal.extension === extension;
    if (now >= fenceAt(deadline, short) || !(isLater || mayShorten)) return [];
    adoptedUntil.delete(text);
    const first = entry.deadline === undefined;
    entry.deadline = deadline;
    entry.short = short;
    return [{ type: 'lease', key: entry.key, deadline, ...allowanceOf(short), reason: first ? 'granted' : 'renewed' }];
  };

  /**
   * A refusal echoes a release, or means that the generation was closed. The current lease is kept, since the master
   * waits for it anyway, and the record that stops the replica gracefully, with a last backup, may still arrive.
   */
  const applyRefusal = (key: LeaseKey, acked: number): void => {
    const text = leaseText(key);
    if (acked >= (releases.get(text)?.firstSeq ?? 0)) releases.delete(text);
    const entry = entries.get(text);
    if (entry !== undefined && entry.firstSeq >= 0 && acked >= entry.firstSeq)
      entry.answeredSeq = Math.max(entry.answeredSeq, acked);
  };

  return {
    agree: (terms) => {
      ordinary = asHolder(config, terms);
    },
    keepAdopted: (keep) => {
      keepsAdopted = keep;
    },
    skipTo: (firstSeq) => {
      seq = Math.max(seq, firstSeq);
    },
    desired(keys, now) {
      const effects = expire(now);
      const want = new Set<string>();
      let fresh = false;
      for (const key of keys) {
        const text = leaseText(key);
        if (everReleased.has(text)) {
          if (!releases.has(text)) releases.set(text, { key, firstSeq: seq });
          fresh = true;
          continue;
        }
        want.add(text);
        const entry = entries.get(text);
        if (entry?.wanted) continue;
        fresh = true;
        if (entry === undefined)
          entries.set(text, { key, wanted: true, firstSeq: -1, answeredSeq: -1, deadline: undefined });
        else entry.wanted = true;
      }
      for (const [text, entry] of entries) {
        if (want.has(text)) continue;
        entry.wanted = false;
        if (entry.deadline === undefined) entries.delete(text);
      }
      if (fresh) effects.push(...renewSoon(now));
      return effects;
    },
    master(node, now) {
      const effects = expire(now);
      if (node === master) return effects;
      master = node;
      awaitedSince = undefined;
      effects.push(...renew(now));
      return effects;
    },
    released(key, now) {
      const effects = expire(now);
      const text = leaseText(key);
      const entry = entries.get(text);
      // A released replica is dead, so the message that releases its lease must not also renew it.
      if (entry !== undefined) entries.delete(text);
      adoptedUntil.delete(text);
      if (releases.has(text)) return effects;
      releases.set(text, { key, firstSeq: seq });
      everReleased.add(text);
      dropOldest(releases, RELEASED_KEPT);
      dropOldest(everReleased, RELEASED_KEPT);
      recomputeExpiry();
      effects.push(...renewSoon(now));
      return effects;
    },
    adopt(key, deadline, now, shortLeaseMs) {
      const effects = expire(now);
      const short = shortTerms(shortLeaseMs);
      const adopted = { type: 'lease', key, deadline, ...allowanceOf(short), reason: 'adopted' } as const;
      const text = leaseText(key);
      if (deadline > now) adoptedUntil.set(text, deadline);
      // Expired: it grants nothing, but tells reconciliation that the supervisor has the replica fenced.
      if (now >= fenceAt(deadline, short)) return [...effects, adopted];
      const entry: Entry = entries.get(text) ?? {
        key,
        wanted: false,
        firstSeq: -1,
        answeredSeq: -1,
        deadline: undefined,
      };
      entries.set(text, entry);
      if (entry.deadline !== undefined && entry.deadline >= deadline) return effects;
      entry.deadline = deadline;
      entry.short = short;
      recomputeExpiry();
      effects.push(adopted);
      return effects;
    },
    extend(keys, deadline, now) {
      extension = { keys: new Set(keys.map(leaseText)), firstSeq: seq, deadline };
      return [...expire(now), ...renew(now)];
    },
    isExtended: () =>
      [...entries].every(
        ([text, { wanted, answeredSeq }]) => !wanted || !extension?.keys.has(text) || answeredSeq >= extension.firstSeq,
      ),
    lateAt: () => lateAt,
    hasAdoptedDeadline: (now) => [...adoptedUntil.values()].some((deadline) => deadline > now),
    onAck(from, message, now) {
      const effects = expire(now);
      const renewal = sent.get(message.seq);
      if (renewal === undefined || renewal.to !== from) return effects;
      for (const key of message.acked) effects.push(...applyAck(key, message.seq, renewal, now));
      for (const key of message.short ?? [])
        effects.push(...applyAck(key, message.seq, renewal, now, shortTerms(key.leaseMs)));
      for (const key of message.refused) applyRefusal(key, message.seq);
      awaitedSince = Math.max(awaitedSince ?? 0, renewal.at);
      recomputeExpiry();
      return effects;
    },
    tick(now) {
      const effects = expire(now);
      if (nextRenewAt !== undefined && now >= nextRenewAt) effects.push(...renew(now));
      return effects;
    },
    nextWake() {
      if (nextExpiry === undefined) return nextRenewAt === undefined ? undefined : monoMs(nextRenewAt);
      return monoMs(nextRenewAt === undefined ? nextExpiry : Math.min(nextExpiry, nextRenewAt));
    },
    held: () => [...entries.values()].map((entry) => ({ key: entry.key, deadline: entry.deadline })),
  };
}
