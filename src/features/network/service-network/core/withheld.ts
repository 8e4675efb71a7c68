import { Type } from 'typebox';
import { defineCommand, defineRecord } from '#core/state/descriptors.ts';
import { OK } from '#core/state/results.ts';
import type { ClusterState } from '#core/state/types.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import { isolationId, withIsolatedNetworking } from '#model/task-isolation.ts';
import type { TaskSpec } from '#model/task-spec.ts';

/**
 * By floating address, domain name or `isolationId`: the cluster that a restore left it to. That cluster's own id marks the restore
 * itself.
 */
export const withheld = defineRecord({ prefix: 'withheld', schema: Str(128) });

export const isWithheld = (state: ClusterState, id: string | undefined): boolean =>
  id !== undefined && withheld.get(state, id) !== undefined;

export function withoutWithheldAddress(state: ClusterState, spec: TaskSpec): TaskSpec {
  if (!isWithheld(state, spec.address)) return spec;
  const { address: _address, ...rest } = spec;
  return rest;
}

/** The network treats an isolated task like one of a test stack, which reaches no server of its machine and gets no request of a proxy. */
export function asNetworkSees(state: ClusterState, spec: TaskSpec): TaskSpec {
  if (!isWithheld(state, isolationId(spec))) return spec;
  return { ...withIsolatedNetworking(spec), copyOf: { stack: spec.stack ?? '', task: spec.name } };
}

const Ids = Type.Array(Type.String({ minLength: 1, maxLength: 255 }), { maxItems: 2000 });
export const WithheldChange = Closed({ clusterId: Str(128), add: Ids, remove: Ids });

export const changeWithheld = defineCommand({
  name: 'network.withhold',
  schema: WithheldChange,
  apply: (change, { clusterId, add, remove }) => {
    for (const id of add) withheld.put(change, id, clusterId);
    for (const id of remove) withheld.delete(change, id);
    return OK;
  },
});
