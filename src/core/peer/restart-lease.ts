import { NO_DEADLINE } from '#model/boot-protocol.ts';
import { type MonoMs, monoMs } from '#model/ids.ts';
import { holderLeaseMs } from '../lease/keys.ts';
import type { RestartEnds } from '../lease/restart-ends.ts';
import { asHolder, termsOf } from '../lease/terms.ts';
import type { LeaseKey } from '../lease/types.ts';
import {
  beginRestartLease,
  endRestartLease,
  RESTART_LEASE_MS,
  restartLeaseIds,
  restartLeases,
} from '../state/restart-leases.ts';
import type { ClusterState } from '../state/types.ts';
import { earlier as earlierTime, later, type PeerContext } from './context.ts';
import type { LeaderController } from './controllers.ts';
import { createOverloadLease, type LeaseParts } from './overload-lease.ts';
import type { PeerOptions } from './options.ts';
import type { DeadlineKind, DeadlinePurpose } from './types.ts';
import { createUnlimitedLeases, type UnlimitedLeaseParts } from './unlimited-lease.ts';

// Keeps this machine's exclusive replicas running through a planned restart of its peer. The stopping agent commits a
// restart lease and extends their deadlines; the next agent shortens them again and ends it.
// ../lease/README.md ("Extended leases") has the safety argument.

const RETRY_MS = 500;

export interface RestartLease {
  /** This agent is going to stop, and its replicas stay. */
  begin(): void;
  /** Whether the supervisor has the extended deadlines, or none are needed. */
  isInPlace(): boolean;
  /** The answer to the effect `confirm-deadlines`. */
  confirmed(kind: DeadlinePurpose): void;
  /** Call after every event. */
  evaluate(): void;
  nextWake(): MonoMs | undefined;
}

/** Also runs the two other ways in which a record lengthens a lease: overload leases and unlimited ones. */
export function createRestartLease(ctx: PeerContext, parts: LeaseParts & UnlimitedLeaseParts): RestartLease {
  const { id, leases, extend, report } = parts;
  const overload = createOverloadLease(ctx, parts);
  const unlimited = createUnlimitedLeases(ctx, parts);
  /** Fixed before the record is proposed. */
  let wanted: { readonly keys: readonly LeaseKey[]; readonly deadline: MonoMs } | undefined;
  let isRecorded = false;
  let confirmed: DeadlineKind | undefined;
  let lastTry: { readonly step: string; readonly at: number } | undefined;
  let wakeAt: MonoMs | undefined;

  /** Runs a new step at once, and repeats the same one at intervals. */
  function attempt(step: string, work: () => void): void {
    if (lastTry?.step === step && ctx.now() < lastTry.at + RETRY_MS) return;
    lastTry = { step, at: ctx.now() };
    work();
  }
  const confirm = (kind: DeadlineKind): void => attempt(kind, () => ctx.emit({ type: 'confirm-deadlines', kind }));
  const meta = () => ({ by: ctx.self, at: ctx.wall() });

  function take({ keys, deadline }: NonNullable<typeof wanted>): void {
    if (!isRecorded && restartLeases.get(ctx.state(), id) !== undefined) {
      isRecorded = true;
      extend(keys, deadline);
    }
    if (!isRecorded) attempt('begin', () => report(beginRestartLease.create(meta(), { id })));
    else if (leases.isExtended()) confirm('extended');
  }

  function giveBack(earlier: readonly string[]): void {
    if (confirmed === 'ordinary')
      attempt('end', () => {
        for (const one of earlier) report(endRestartLease.create(meta(), { id: one }));
      });
    else if (!leases.hasAdoptedDeadline(ctx.now())) confirm('ordinary');
  }

  return {
    begin() {
      const state = ctx.state();
      const keys = leases.leased();
      if (wanted || keys.length === 0 || state.peers.size < 2) return;
      const { clockRateError } = asHolder(ctx.config.lease, termsOf(state.cluster));
      wanted = { keys, deadline: monoMs(Math.floor(ctx.now() + RESTART_LEASE_MS * (1 - clockRateError))) };
    },
    isInPlace: () => wanted === undefined || confirmed === 'extended',
    confirmed(kind) {
      if (typeof kind !== 'string') unlimited.confirmed(kind.endedRecords);
      else if (confirmed !== 'extended') confirmed = kind;
    },
    evaluate() {
      wakeAt = undefined;
      unlimited.evaluate();
      // The holder has one extension at a time, and that of a restart is the longer one.
      if (wanted === undefined) overload.evaluate();
      if (confirmed === 'extended' || (wanted === undefined && restartLeases.all(ctx.state()).size === 0)) return;
      const earlier = restartLeaseIds(ctx.state(), ctx.self);
      if (wanted === undefined && earlier.length === 0) return;
      if (wanted === undefined) giveBack(earlier);
      else take(wanted);
      wakeAt = later(ctx, RETRY_MS);
    },
    nextWake: () => earlierTime(wakeAt, unlimited.nextWake()),
  };
}

/** A peer that has joined another epoch lacks its restart lease's record, and so may that epoch: its deadlines become ordinary ones. */
export function leasesToAdopt(options: PeerOptions, state: ClusterState, now: MonoMs): PeerOptions['adoptedLeases'] {
  if (restartLeaseIds(state, options.self).length > 0) return options.adoptedLeases;
  const latest = monoMs(Math.floor(now) + holderLeaseMs(options.config.lease));
  return options.adoptedLeases.map((lease) =>
    lease.deadline > latest && lease.deadline < NO_DEADLINE ? { ...lease, deadline: latest } : lease,
  );
}

/** Deletes the records of extended leases that have run out. */
export const restartLeaseExpiry = ({ byId }: RestartEnds): LeaderController => ({
  name: 'restart-leases',
  isActive: (state) => restartLeases.all(state).size > 0,
  create: () => (ctx, now) => {
    const over = [...byId].filter(([, end]) => end <= now);
    if (over.length > 0)
      return { commands: over.map(([id]) => endRestartLease.create({ by: ctx.self, at: ctx.wall }, { id })) };
    return byId.size === 0 ? {} : { wakeAt: monoMs(Math.min(...byId.values())) };
  },
});
