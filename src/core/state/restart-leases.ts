import type { NodeId } from '../../model/ids.ts';
import { Closed, NodeIdSchema, Str, Whole } from '../../model/record-schemas.ts';
import { defineCommand, defineRecord } from './descriptors.ts';
import { OK } from './results.ts';
import type { ClusterState } from './types.ts';

// Before a planned restart, a peer commits a record that lets its exclusive replicas run for longer without a renewal.
// ../lease/README.md ("Restart leases") has the safety argument.

export const RESTART_LEASE_VERSION = 11;
/** R. Holder and master must agree on it, so another value needs another records version. It ends before the master's wait for a restart. */
export const RESTART_LEASE_MS = 44_000;

const since = RESTART_LEASE_VERSION;
const Id = Str(256);

/** By an id that no other run of any peer uses. A record outlives its peer's removal. `index`: of its log entry. */
export const restartLeases = defineRecord({
  prefix: 'restart-lease',
  since,
  schema: Closed({ node: NodeIdSchema, index: Whole() }),
});

export const beginRestartLease = defineCommand({
  name: 'restart-lease.begin',
  since,
  schema: Closed({ id: Id }),
  apply: (change, { id }) => {
    if (restartLeases.get(change.state, id) === undefined)
      restartLeases.put(change, id, { node: change.by, index: change.index });
    return OK;
  },
});

export const endRestartLease = defineCommand({
  name: 'restart-lease.end',
  since,
  schema: Closed({ id: Id }),
  apply: (change, { id }) => {
    restartLeases.delete(change, id);
    return OK;
  },
});

/** The ids of the restart leases of one machine, or of all. */
export const restartLeaseIds = (state: ClusterState, node?: NodeId): string[] =>
  [...restartLeases.all(state)].filter(([, lease]) => node === undefined || lease.node === node).map(([id]) => id);

/** Defined while the machine tries a new release: see the hook `trialMs`. */
export const trialMsOf = (state: ClusterState, node: NodeId): number | undefined =>
  state.catalog.hooks.flatMap((hook) => hook.trialMs?.(state, node) ?? [])[0];

/** A peer on trial keeps its restart lease. If it is silent, its replicas may still run while the previous release starts. */
export const mayBeRollingBack = (state: ClusterState, node: NodeId): boolean =>
  trialMsOf(state, node) !== undefined && restartLeaseIds(state, node).length > 0;
