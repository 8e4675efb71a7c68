import type { ClusterState } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';

/** What a peer says about itself on the LAN. Nothing here is authenticated. */
export interface Announcement {
  readonly id: string;
  readonly name: string;
  readonly version: string;
  readonly clusterId: string;
  readonly pending: boolean;
  /** The pairing port; 0 if it is closed. */
  readonly port: number;
  /** Fingerprint of its cluster key; empty without one. */
  readonly keyId: string;
}
export interface Neighbour extends Announcement {
  readonly address: string;
}

/** Records that an unused peer has too. Every other kind counts as the user's data. */
const BOOKKEEPING = new Set([
  'former-name',
  'version',
  'network-config',
  'network-machine',
  'site-machine',
  'code-executor',
  'api-token',
  'audit',
  'host-grant',
  'own-grant',
  'key-rotation',
]);

/** Undefined if nothing is lost when this peer gives up its cluster. */
export function whyNotEmpty(state: ClusterState, self: NodeId, pendingSubmissions: number): string | undefined {
  if (state.peers.size > 1) return 'its cluster has other members';
  if (!state.peers.has(self)) return "it does not have its cluster's records yet";
  if (state.tasks.size > 0 || pendingSubmissions > 0) return 'it has tasks';
  if (state.dataSets.size > 0) return 'it has volumes';
  for (const [prefix, table] of state.tables)
    if (table.size > 0 && !BOOKKEEPING.has(prefix)) return `it has ${prefix} records`;
  return undefined;
}

/** Whom a pending machine asks for a token, best first: members of a cluster, else pending machines with a lower id. */
export function sponsors(self: string, keyId: string, neighbours: readonly Neighbour[]): Neighbour[] {
  const keyed = neighbours.filter((one) => one.keyId === keyId && one.port > 0 && (!one.pending || one.id < self));
  return keyed.sort((a, b) => Number(a.pending) - Number(b.pending) || (a.id < b.id ? -1 : 1));
}

/** Undefined if the cluster loses nothing when this member leaves. */
export function whyNeeded(state: ClusterState, self: NodeId): string | undefined {
  const tasks = [...(state.assignments.get(self)?.values() ?? [])].map(
    ({ taskId }) => state.tasks.get(taskId)?.spec.name,
  );
  if (tasks.length > 0) return `it still runs ${[...new Set(tasks)].slice(0, 10).join(', ')}`;
  const isOnlyHere = ({ holders }: { readonly holders: readonly NodeId[] }): boolean =>
    holders.includes(self) && !holders.some((id) => id !== self && state.peers.has(id));
  const set = [...state.dataSets.values()].find(({ backups, branches }) => [...backups, ...branches].some(isOnlyHere));
  return set && `it has the only copy of a backup of ${set.id}`;
}
