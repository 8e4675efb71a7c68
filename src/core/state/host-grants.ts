import { type Static, Type } from 'typebox';
import { encodeCbor } from '#model/cbor.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { NodeFacts } from '#model/facts.ts';
import { GRANT_PATTERN, type Grantee, granteeOf, HOST_ACCESS_LIMITS, type HostAccess } from '#model/host-access.ts';
import type { NodeId } from '#model/ids.ts';
import { Closed, NodeIdSchema, Null, Str, Whole } from '#model/record-schemas.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { defineRecord } from './descriptors.ts';
import type { ClusterState } from './types.ts';

// The entries that `task-org allow` adds to the `allow` setting of machines. They are records, so they also hold for a machine
// that is down or joins later. A machine applies a grant before any assignment that depends on it, since both are in one log.

/** From this version, a stack or a lone task has grants of its own. */
export const OWN_GRANTS_VERSION = 15;
export const ALL_MACHINES = 'all';

export const GrantEntry = Type.String({ pattern: GRANT_PATTERN, maxLength: HOST_ACCESS_LIMITS.pathLength });
/** `isLocal`: given through the machine's own API socket, so it holds even if the machine has opted out. */
const Grant = Closed({
  entry: GrantEntry,
  isLocal: Type.Boolean(),
  /** It holds for the peer's own use of a path, and for no container. Set by `migrateGrants`. Since version 15. */
  isForPeer: Type.Optional(Type.Literal(true)),
});
export type Grant = Static<typeof Grant>;

/** The grants for every task, by node id or `ALL_MACHINES`. An emptied record stays, so that `index` never decreases. */
export const hostGrants = defineRecord({
  prefix: 'host-grant',
  schema: Closed({ grants: Type.Array(Grant, { maxItems: HOST_ACCESS_LIMITS.grantsPerRecord }), index: Whole() }),
});

export const GrantEntries = Type.Array(GrantEntry, { maxItems: HOST_ACCESS_LIMITS.grantsPerRecord });
/** A `node` of null means all machines. */
const Scope = Closed({ node: Null(NodeIdSchema), isLocal: Type.Boolean(), entries: GrantEntries });
type Scope = Static<typeof Scope>;
const OwnGrants = Closed({
  scopes: Type.Array(Scope, { maxItems: HOST_ACCESS_LIMITS.grantsPerRecord }),
  /** The tasks that had the real socket without asking for it when their grants were migrated. They keep getting it. */
  realSocket: Type.Optional(Type.Array(Str(63))),
});
export type OwnGrants = Static<typeof OwnGrants>;

/** The grants of one stack or lone task, by `granteeId`. They may precede it, and outlast it until its data is deleted. */
export const ownGrants = defineRecord({
  prefix: 'own-grant',
  exportedSince: OWN_GRANTS_VERSION,
  schema: OwnGrants,
  restorable: true,
});

export const granteeId = ({ kind, name }: Grantee): string => `${kind}.${name}`;
export const granteeWithId = (id: string): Grantee => ({
  kind: id.startsWith('stack.') ? 'stack' : 'task',
  name: id.slice(id.indexOf('.') + 1),
});

/** Whom to grant what the task lacks. Undefined while the cluster has only grants for every task. */
export const granteeIn = (state: ClusterState, spec: TaskSpec): Grantee | undefined =>
  clusterSupports(state, OWN_GRANTS_VERSION) ? granteeOf(spec) : undefined;

export const fitsRecord = (record: OwnGrants): boolean =>
  record.scopes.reduce((count, { entries }) => count + entries.length, 0) <= HOST_ACCESS_LIMITS.grantsPerRecord &&
  encodeCbor(record).length <= HOST_ACCESS_LIMITS.grantBytes;

export function withEntries(
  scopes: readonly Scope[],
  { node, isLocal }: Omit<Scope, 'entries'>,
  added: readonly string[],
): Scope[] {
  const present = scopes.find((scope) => scope.node === node && scope.isLocal === isLocal);
  const entries = [...new Set([...(present?.entries ?? []), ...added])];
  return [...scopes.filter((scope) => scope !== present), ...(entries.length > 0 ? [{ node, isLocal, entries }] : [])];
}

export const grantsOf = (state: ClusterState, scope: string): readonly Grant[] =>
  hostGrants.get(state, scope)?.grants ?? [];

/** The log index of the last change to a machine's grants; 0 if there was none. */
export const grantsIndex = (state: ClusterState, node: NodeId): number =>
  Math.max(hostGrants.get(state, ALL_MACHINES)?.index ?? 0, hostGrants.get(state, node)?.index ?? 0);

type Settings = Pick<HostAccess, 'allow' | 'acceptsGrants'>;

/** What a machine allows one grantee besides what it allows every task. */
export function grantedTo(state: ClusterState, node: NodeId, { acceptsGrants }: Settings, grantee: Grantee): string[] {
  const scopes = ownGrants.get(state, granteeId(grantee))?.scopes ?? [];
  return scopes.flatMap((scope) =>
    (scope.node ?? node) === node && (acceptsGrants || scope.isLocal) ? scope.entries : [],
  );
}

/**
 * What a machine allows `user`, or every task if there is none. Until the machine has said that it accepts grants, it counts as
 * opted out.
 */
export function allowListOf(
  state: ClusterState,
  node: NodeId,
  settings: Settings,
  user?: Grantee | 'peer',
): readonly string[] {
  const { allow, acceptsGrants } = settings;
  const granted = [...grantsOf(state, ALL_MACHINES), ...grantsOf(state, node)]
    .filter(({ isLocal, isForPeer }) => (acceptsGrants || isLocal) && (!isForPeer || user === 'peer'))
    .map(({ entry }) => entry);
  if (typeof user === 'object') granted.push(...grantedTo(state, node, settings, user));
  return granted.length === 0 ? allow : [...new Set([...allow, ...granted])];
}

/** What a machine has reported. `allow` is what it allows `grantee`, or every task if there is none. */
export function hostAccessOf(
  state: ClusterState,
  facts: NodeFacts | undefined,
  grantee?: Grantee,
): HostAccess | undefined {
  const access = facts?.resources.hostAccess;
  return access && { ...access, allow: allowListOf(state, facts.nodeId, access, grantee) };
}
