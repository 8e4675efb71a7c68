import { clusterSupports } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import type { MonoMs } from '#model/ids.ts';
import { leaseText } from '../lease/keys.ts';
import type { LeaseKey } from '../lease/types.ts';
import {
  beginUnlimitedLease,
  cannotFailOver,
  endUnlimitedLeases,
  isAssignedTo,
  UNLIMITED_LEASE_VERSION,
  unlimitedLeasesOf,
} from '../state/unlimited-leases.ts';
import { later, type PeerContext } from './context.ts';
import type { LocalReplicas } from './local-replicas.ts';

// Commits a record for each exclusive replica of this machine that cannot fail over, and ends it once the replica has an
// ordinary lease again or is gone. ../lease/README.md ("Unlimited leases") has the safety argument.

const RETRY_MS = 500;
/** Keeps a command well below the size of a log entry. */
const ENDS_AT_ONCE = 200;

interface UnlimitedLeases {
  /** Call after every event. */
  evaluate(): void;
  /** The answer to the effect `confirm-deadlines` that asked about these records. */
  confirmed(ids: readonly string[]): void;
  nextWake(): MonoMs | undefined;
}

export interface UnlimitedLeaseParts {
  /** Unique to this run of the agent. */
  readonly id: string;
  readonly leases: Pick<LocalReplicas, 'claimed' | 'allowUnlimited' | 'isUnlimited'>;
  /** Proposes without awaiting a reply. */
  readonly report: (command: Command) => void;
}

interface Request {
  readonly id: string;
  readonly key: LeaseKey;
  proposedAt: number;
}

export function createUnlimitedLeases(ctx: PeerContext, { id, leases, report }: UnlimitedLeaseParts): UnlimitedLeases {
  /** By lease. A request that is dropped is never relied on again. */
  let requests = new Map<string, Request>();
  let count = 0;
  /** The records for which a confirmation was last asked. */
  let asked = { ids: '', at: Number.NEGATIVE_INFINITY };
  let seen: { readonly applied: number; readonly claimed: readonly LeaseKey[] } | undefined;
  let wakeAt: MonoMs | undefined;
  const meta = () => ({ by: ctx.self, at: ctx.wall() });

  /** A machine that is drained or shuts down is about to be taken away, and must not hold its slots back then. */
  function wantedKeys(): LeaseKey[] {
    const state = ctx.state();
    const peer = state.peers.get(ctx.self);
    if (state.peers.size < 2 || peer?.availability !== 'active' || peer.maintenance === 'shutdown') return [];
    return leases.claimed().filter((key) => {
      const task = state.tasks.get(key.taskId);
      return task !== undefined && isAssignedTo(state, key, ctx.self) && cannotFailOver(state, task.spec, ctx.self);
    });
  }

  function updateRequests(): void {
    const before = requests;
    requests = new Map();
    for (const key of wantedKeys()) {
      const text = leaseText(key);
      requests.set(text, before.get(text) ?? { id: `${id}-${count++}`, key, proposedAt: Number.NEGATIVE_INFINITY });
    }
  }

  function begin(request: Request): void {
    if (ctx.now() < request.proposedAt + RETRY_MS) return;
    request.proposedAt = ctx.now();
    report(beginUnlimitedLease.create(meta(), { id: request.id, ...request.key }));
  }

  function askToEnd(ids: readonly string[]): void {
    if (ids.length === 0 || (ids.join() === asked.ids && ctx.now() < asked.at + RETRY_MS)) return;
    asked = { ids: ids.join(), at: ctx.now() };
    ctx.emit({ type: 'confirm-deadlines', kind: { endedRecords: ids } });
  }

  function reconcile(): void {
    updateRequests();
    const records = new Map(unlimitedLeasesOf(ctx.state(), ctx.self));
    const recorded = [...requests.values()].filter((request) => records.has(request.id));
    const missing = [...requests.values()].filter((request) => !records.has(request.id));
    leases.allowUnlimited(recorded.map(({ key }) => key));
    for (const request of recorded) records.delete(request.id);
    const unused = [...records].filter(([, lease]) => {
      const isReplaced = recorded.some(({ key }) => key.taskId === lease.taskId && key.slot === lease.slot);
      return isReplaced || !leases.isUnlimited(lease);
    });
    wakeAt = missing.length > 0 || records.size > 0 ? later(ctx, RETRY_MS) : undefined;
    if (ctx.leader() === null) return;
    for (const request of missing) begin(request);
    askToEnd(unused.slice(0, ENDS_AT_ONCE).map(([one]) => one));
  }

  return {
    evaluate() {
      const state = ctx.state();
      const claimed = leases.claimed();
      const isDue = wakeAt !== undefined && ctx.now() >= wakeAt;
      if (!isDue && state.applied === seen?.applied && claimed === seen.claimed) return;
      seen = { applied: state.applied, claimed };
      if (clusterSupports(state, UNLIMITED_LEASE_VERSION)) reconcile();
      else wakeAt = undefined;
    },
    confirmed: (ids) => report(endUnlimitedLeases.create(meta(), { ids: [...ids] })),
    nextWake: () => wakeAt,
  };
}
