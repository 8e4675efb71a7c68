import type { Command } from '#model/commands.ts';
import { type MonoMs, monoMs } from '#model/ids.ts';
import { leaseText } from '../lease/keys.ts';
import { asHolder, termsOf } from '../lease/terms.ts';
import type { LeaseKey } from '../lease/types.ts';
import { beginRestartLease, OVERLOAD_LEASE_MS, restartLeases } from '../state/restart-leases.ts';
import type { PeerContext } from './context.ts';
import type { LocalReplicas } from './local-replicas.ts';

// Keeps this machine's exclusive replicas running while it is overloaded and its renewals may come late. It commits one
// extended lease after another, and each runs out by itself. ../lease/README.md ("Extended leases") has the safety argument.

/** No further lease is taken once the machine has shown no sign of overload for this long. */
const CALM_MS = 5000;
/** The machine can then be silent for at least the other two thirds. */
const NEXT_AFTER_MS = OVERLOAD_LEASE_MS / 3;
const RETRY_MS = 1000;

export interface OverloadLease {
  /** Call after every event. The timers of the renewals wake it often enough. */
  evaluate(): void;
}

/** What both kinds of extended lease need from the peer. */
export interface LeaseParts {
  /** Unique to this run of the agent. */
  readonly id: string;
  readonly leases: Pick<LocalReplicas, 'leased' | 'isExtended' | 'hasAdoptedDeadline' | 'claimed' | 'overloadedAt'>;
  readonly extend: (keys: readonly LeaseKey[], deadline: MonoMs) => void;
  /** Proposes without awaiting a reply. */
  readonly report: (command: Command) => void;
}

interface Request {
  readonly id: string;
  /** Fixed, like the keys, before the record is proposed. */
  readonly at: MonoMs;
  readonly keys: readonly LeaseKey[];
  proposedAt: number;
  isRecorded: boolean;
}

export function createOverloadLease(ctx: PeerContext, { id, leases, extend, report }: LeaseParts): OverloadLease {
  let latest: Request | undefined;
  let count = 0;

  /** A length that the user has configured is never exceeded for this, and a machine that is alone needs no renewals. */
  function isAllowed(): boolean {
    const state = ctx.state();
    return state.peers.size > 1 && state.cluster?.lease === undefined;
  }

  function isNextDue(keys: readonly LeaseKey[]): boolean {
    if (latest === undefined || ctx.now() >= latest.at + NEXT_AFTER_MS * (latest.isRecorded ? 1 : 2)) return true;
    if (!latest.isRecorded || ctx.now() < latest.at + RETRY_MS || keys === latest.keys) return false;
    const covered = new Set(latest.keys.map(leaseText));
    return keys.some((key) => !covered.has(leaseText(key)));
  }

  return {
    evaluate() {
      const now = ctx.now();
      if (latest?.isRecorded === false && restartLeases.get(ctx.state(), latest.id) !== undefined) {
        latest.isRecorded = true;
        const { clockRateError } = asHolder(ctx.config.lease, termsOf(ctx.state().cluster));
        extend(latest.keys, monoMs(Math.floor(latest.at + OVERLOAD_LEASE_MS * (1 - clockRateError))));
      }
      if (now >= leases.overloadedAt() + CALM_MS || ctx.leader() === null) return;
      const keys = leases.claimed();
      if (keys.length === 0 || !isAllowed()) return;
      if (isNextDue(keys))
        latest = { id: `${id}-${count++}`, at: now, keys, proposedAt: Number.NEGATIVE_INFINITY, isRecorded: false };
      if (latest === undefined || latest.isRecorded || now < latest.proposedAt + RETRY_MS) return;
      latest.proposedAt = now;
      const body = { id: latest.id, overloadMs: OVERLOAD_LEASE_MS };
      report(beginRestartLease.create({ by: ctx.self, at: ctx.wall() }, body));
    },
  };
}
