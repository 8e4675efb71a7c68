import { Type } from 'typebox';
import type { NodeId } from '#model/ids.ts';
import { Closed, NodeIdSchema, Str, Whole } from '#model/record-schemas.ts';
import { defineCommand, defineRecord } from './descriptors.ts';
import { OK } from './results.ts';
import type { ClusterState } from './types.ts';

// Before a planned restart, and while its machine is overloaded, a peer commits a record that lets its exclusive replicas run
// for longer without a renewal. ../lease/README.md ("Extended leases") has the safety argument.

/** R. Holder and master must agree on it, so another value needs another records version. It ends before the master's wait for a restart. */
export const RESTART_LEASE_MS = 44_000;

/** The record states this length, so releases need not agree on it. */
export const OVERLOAD_LEASE_MS = 12_000;

const Id = Str(256);
/** Present in an overload lease, and absent in a restart lease. Since version 12. */
const overloadMs = Type.Optional(Whole(1, RESTART_LEASE_MS));

/** By an id that no other run of any peer uses. A record outlives its peer's removal. `index`: of its log entry. */
export const restartLeases = defineRecord({
  prefix: 'restart-lease',
  schema: Closed({ node: NodeIdSchema, index: Whole(), overloadMs }),
});

export const beginRestartLease = defineCommand({
  name: 'restart-lease.begin',
  schema: Closed({ id: Id, overloadMs }),
  apply: (change, { id, ...length }) => {
    if (restartLeases.get(change.state, id) === undefined)
      restartLeases.put(change, id, { node: change.by, index: change.index, ...length });
    return OK;
  },
});

export const endRestartLease = defineCommand({
  name: 'restart-lease.end',
  schema: Closed({ id: Id }),
  apply: (change, { id }) => {
    restartLeases.delete(change, id);
    return OK;
  },
});

const recordsOf = (state: ClusterState, node: NodeId | undefined) =>
  [...restartLeases.all(state)].filter(([, lease]) => node === undefined || lease.node === node);

/** The ids of the restart leases of one machine, or of all. */
export const restartLeaseIds = (state: ClusterState, node?: NodeId): string[] =>
  recordsOf(state, node).flatMap(([id, lease]) => (lease.overloadMs === undefined ? id : []));

/** The length of the machine's overload lease; 0 if it has none. */
export const overloadLeaseMs = (state: ClusterState, node: NodeId): number =>
  Math.max(0, ...recordsOf(state, node).map(([, lease]) => lease.overloadMs ?? 0));

/** The length of the longest extended lease of one machine, or of any; 0 if there is none. */
export const extendedLeaseMs = (state: ClusterState, node?: NodeId): number =>
  Math.max(0, ...recordsOf(state, node).map(([, lease]) => lease.overloadMs ?? RESTART_LEASE_MS));

/** Defined while the machine tries a new release: see the hook `trialMs`. */
export const trialMsOf = (state: ClusterState, node: NodeId): number | undefined =>
  state.catalog.hooks.flatMap((hook) => hook.trialMs?.(state, node) ?? [])[0];

/** A peer on trial keeps its restart lease. If it is silent, its replicas may still run while the previous release starts. */
export const mayBeRollingBack = (state: ClusterState, node: NodeId): boolean =>
  trialMsOf(state, node) !== undefined && restartLeaseIds(state, node).length > 0;
