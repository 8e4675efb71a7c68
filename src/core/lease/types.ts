import type { Generation } from '../../model/generation.ts';
import type { DurationMs, MonoMs, TaskId } from '../../model/ids.ts';
import type { LEASE_MESSAGES } from '../../model/message-schemas.ts';
import type { TypeOf } from '../../model/schema-type.ts';

// Leases of exclusive slots (Gray & Cheriton 1989).

export interface LeaseConfig {
  /** L */
  readonly leaseMs: DurationMs;
  readonly renewEveryMs: DurationMs;
  /** r: bound on the rate error between two clocks, e.g. 0.01. */
  readonly clockRateError: number;
  /** S: time a kill may take. */
  readonly stopAllowanceMs: DurationMs;
  /**
   * Only to prove that a witness of overlaps sees them: what a holder counts on, whatever the master waits. Never set by
   * any setting.
   */
  readonly unsafeHolderMs?: DurationMs;
}

export const DEFAULT_LEASE_CONFIG: LeaseConfig = {
  leaseMs: 4000 as DurationMs,
  renewEveryMs: 400 as DurationMs,
  clockRateError: 0.01,
  stopAllowanceMs: 1000 as DurationMs,
};

export interface SlotKey {
  readonly taskId: TaskId;
  readonly slot: number;
}
export interface LeaseKey extends SlotKey {
  readonly generation: Generation;
}

/** A lease with the length that its assignment has fixed. */
export interface ShortLease extends LeaseKey {
  readonly leaseMs: number;
}

export type RenewMessage = TypeOf<(typeof LEASE_MESSAGES)['lease-renew']>;
export type RenewAckMessage = TypeOf<(typeof LEASE_MESSAGES)['lease-ack']>;
export type LeaseMessage = RenewMessage | RenewAckMessage;

export type LeaseDeadline = {
  readonly key: LeaseKey;
  /** `undefined`: it has expired, and the supervisor fences the replica. */
  readonly deadline: MonoMs | undefined;
  /** Of a short lease, instead of the machine's. */
  readonly stopAllowanceMs?: number;
};

/** Holder: a replica may run while now < deadline - S; it is dead by deadline. */
export interface HeldLease {
  readonly key: LeaseKey;
  /** undefined before the first acknowledged renewal: must not start. */
  readonly deadline: MonoMs | undefined;
}
