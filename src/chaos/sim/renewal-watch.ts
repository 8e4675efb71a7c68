import type { PeerEvent } from '#core/peer/types.ts';
import { extendedLeaseMs } from '#core/state/restart-leases.ts';
import { unlimitedLeasesOf } from '#core/state/unlimited-leases.ts';
import { NO_DEADLINE } from '#model/boot-protocol.ts';
import { InvariantViolation } from './invariant-violation.ts';
import type { Machine } from './machine.ts';

// The holder of a lease counts from the send time of what was acknowledged, never from the answer (Gray & Cheriton, 'effective
// term').

/** Send times remembered of lease renewals, to check what is counted from them. */
const RENEWALS_KEPT = 64;

export class RenewalWatch {
  readonly #machine: Machine;
  readonly #sentAt = new Map<number, number>();

  constructor(machine: Machine) {
    this.#machine = machine;
  }

  sent(seq: number): void {
    this.#sentAt.set(seq, this.#machine.now());
    if (this.#sentAt.size > RENEWALS_KEPT) this.#sentAt.delete(this.#sentAt.keys().next().value as number);
  }
  clear(): void {
    this.#sentAt.clear();
  }

  /** The deadline that boot is told, after the event that gave it. */
  check(event: PeerEvent | undefined, deadline: number): void {
    if (event?.type !== 'message' || event.channel !== 'lease' || event.message.type !== 'lease-ack') return;
    const { config, id, peer } = this.#machine;
    if (deadline >= NO_DEADLINE && peer && unlimitedLeasesOf(peer.state(), id).length > 0) return;
    const { clockRateError } = config.lease;
    const leaseMs = Math.max(config.lease.leaseMs, peer ? extendedLeaseMs(peer.state(), id) : 0);
    const sentAt = this.#sentAt.get(event.message.seq);
    if (sentAt !== undefined && deadline > sentAt + leaseMs * (1 - Math.abs(clockRateError)) + 1e-6)
      throw new InvariantViolation(
        'lease counts from sending',
        `${id} counts ${deadline} for a renewal sent at ${sentAt}`,
      );
  }
}
