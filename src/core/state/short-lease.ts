import { logHasReached } from '#model/cluster-version.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { writesSharedStorage } from '#model/shares.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import { isExclusive } from '#model/task-spec.ts';
import { groupOwner } from './groups.ts';
import type { ClusterState } from './types.ts';

// Decides which slot assignments get a short lease, for a faster failover. ../lease/README.md has the safety argument.

/** Part of how `slot.assign` is applied, so another value needs another records version. */
export const SHORT_LEASE_MS = 2000;

/** Likewise. ../../features/network/service-network/README.md derives it. */
const ADDRESS_EXTENSION_MS = 1300;

/** Whether the task only holds the cluster's address. It has no state, so any machine can take over without loss. */
const isAddressHolder = ({ spec }: TaskRecord): boolean => spec.managed === true && spec.address !== undefined;

/** The version from which a container without data has a short lease. */
const STATELESS_VERSION = 15;

/** Whether it is a container that any machine can start afresh, as a worker is. */
const isStateless = ({ spec, imageVolumes }: TaskRecord): boolean =>
  spec.runtime === 'docker' &&
  spec.backup === undefined &&
  spec.group === undefined &&
  spec.address === undefined &&
  imageVolumes === undefined &&
  ownDataVolumes(spec).length === 0 &&
  !spec.oneOff &&
  !writesSharedStorage(spec);

/** Whether a successor needs nothing from the machine of its predecessor. */
export const needsNoData = (state: ClusterState, task: TaskRecord): boolean =>
  isAddressHolder(task) || (isExclusive(task.spec) && isStateless(task) && logHasReached(state, STATELESS_VERSION));

/** For the record of a slot's next generation. Replication, and so `shortLeaseMs`, exists since records version 9. */
export function shortLeaseFor(
  state: ClusterState,
  task: TaskRecord,
  slot: SlotRecord,
): Pick<SlotRecord, 'shortLeaseMs' | 'addressExtensionMs'> {
  const { replication, onNodeLoss } = (groupOwner(state, task.spec) ?? task).spec;
  const isCurrent = logHasReached(state, 11);
  const losesNothing = replication !== undefined || (isCurrent && needsNoData(state, task));
  // A length that the user has configured holds for every task.
  const isShort = losesNothing && onNodeLoss !== 'wait' && state.cluster?.lease === undefined;
  const hasAddress = task.spec.address !== undefined;
  // A floating address outlives a short lease, and only a successor with a short lease waits for that.
  const staysShort = slot.shortLeaseMs !== undefined && hasAddress;
  if (!isShort && !staysShort) return {};
  return { shortLeaseMs: SHORT_LEASE_MS, ...(hasAddress && isCurrent && { addressExtensionMs: ADDRESS_EXTENSION_MS }) };
}
