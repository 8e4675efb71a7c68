import { durationMs } from '../../model/ids.ts';
import type { ClusterRecord, LeaseTerms } from '../../model/records.ts';
import { DEFAULT_LEASE_CONFIG, type LeaseConfig } from './types.ts';

// What a lease is worth must be the same to whoever holds it and to whoever waits for its end, also where machines have different
// settings: the cluster's founder fixes it in the cluster's record. A holder counts on no more than that, a master waits no less.

/** For the record of a new cluster: nothing where its founder has the usual terms. */
export const recordedTerms = ({ leaseMs, clockRateError }: LeaseConfig): { readonly lease?: LeaseTerms } =>
  leaseMs === DEFAULT_LEASE_CONFIG.leaseMs && clockRateError === DEFAULT_LEASE_CONFIG.clockRateError
    ? {}
    : { lease: { leaseMs, clockRateError } };

export const termsOf = (cluster: ClusterRecord | undefined): LeaseTerms => cluster?.lease ?? DEFAULT_LEASE_CONFIG;

/** How this machine counts the leases that it holds. */
export const asHolder = (own: LeaseConfig, agreed: LeaseTerms): LeaseConfig => ({
  ...own,
  leaseMs: durationMs(Math.min(own.leaseMs, agreed.leaseMs)),
  clockRateError: Math.max(own.clockRateError, agreed.clockRateError),
});

/** How it counts those of others, as their master. */
export const asGranter = (own: LeaseConfig, agreed: LeaseTerms): LeaseConfig => ({
  ...own,
  leaseMs: durationMs(Math.max(own.leaseMs, agreed.leaseMs)),
  clockRateError: Math.max(own.clockRateError, agreed.clockRateError),
});

/** Share of the stop allowance that a short lease keeps. */
const SHORT_ALLOWANCE_SHARE = 0.3;
const SHORT_ALLOWANCE_MS = SHORT_ALLOWANCE_SHARE * DEFAULT_LEASE_CONFIG.stopAllowanceMs;

/** The same for a short lease of `leaseMs`; `ordinary` comes from asHolder or asGranter. Undefined: the lease is not short. */
export const shortened = (ordinary: LeaseConfig, leaseMs: number | undefined): LeaseConfig =>
  leaseMs === undefined
    ? ordinary
    : {
        ...ordinary,
        leaseMs: durationMs(Math.min(ordinary.leaseMs, leaseMs)),
        renewEveryMs: durationMs(ordinary.renewEveryMs / 2),
        stopAllowanceMs: durationMs(
          Math.max(
            SHORT_ALLOWANCE_SHARE * ordinary.stopAllowanceMs,
            Math.min(SHORT_ALLOWANCE_MS, ordinary.stopAllowanceMs),
          ),
        ),
      };

/** Words for whoever set this machine otherwise; none when it has the cluster's terms. */
export function otherTerms(own: LeaseConfig, cluster: ClusterRecord | undefined): readonly string[] {
  const agreed = termsOf(cluster);
  if (cluster === undefined || (own.leaseMs === agreed.leaseMs && own.clockRateError === agreed.clockRateError))
    return [];
  const words = ({ leaseMs, clockRateError }: LeaseTerms): string => `${leaseMs} ms (clockRateError ${clockRateError})`;
  return [
    `lease.lease is ${words(own)} here and ${words(agreed)} in this cluster; this cannot make a task run twice, but tasks may move later`,
  ];
}
