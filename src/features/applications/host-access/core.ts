import { Type } from 'typebox';
import type { FeatureCore } from '#core/peer/feature.ts';
import { addEvent } from '#core/state/change.ts';
import { defineCommand } from '#core/state/descriptors.ts';
import {
  ALL_MACHINES,
  fitsRecord,
  GrantEntries,
  granteeId,
  grantsOf,
  hostGrants,
  OWN_GRANTS_VERSION,
  type OwnGrants,
  ownGrants,
  withEntries,
} from '#core/state/host-grants.ts';
import { hostPins, pinPaths, recordPin } from '#core/state/host-pins.ts';
import { OK, refused } from '#core/state/results.ts';
import type { Change } from '#core/state/types.ts';
import { Closed } from '#model/closed.ts';
import { logHasReached } from '#model/cluster-version.ts';
import { HOST_ACCESS_LIMITS } from '#model/host-access.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { NodeIdSchema, Null, Str, Whole } from '#model/record-schemas.ts';
import { AbsolutePath } from '#model/task-container.ts';

/** The operator says which machine has the data that a task writes. The task need not exist yet. */
export const pinTask = defineCommand({
  name: 'host-paths.pin',
  schema: Closed({
    task: Str(63),
    replicas: Whole(0, LIMITS.replicasPerTask),
    node: NodeIdSchema,
    paths: Type.Array(AbsolutePath(''), { maxItems: 64 }),
  }),
  apply: (change, { task, replicas, node, paths }) => {
    if (!change.state.peers.has(node)) return refused('not_found', `no machine ${node}`);
    for (let slot = 0; slot < replicas; slot++) pinPaths(change, { task, slot, node }, paths);
    return OK;
  },
});

const MAX_GRANTS_BEFORE_15 = 64;

const GRANT_CHANGE = {
  action: Type.Enum(['add', 'remove']),
  /** Null means all machines. */
  node: Null(NodeIdSchema),
  entries: GrantEntries,
  /** The request came through the API socket of `node`. */
  isLocal: Type.Boolean(),
};

const machinesNamed = ({ state }: Change, node: NodeId | null): string | undefined =>
  node === null ? 'all machines' : state.peers.get(node)?.name;

/** Changes what machines allow every task. */
export const changeGrants = defineCommand({
  name: 'host-grants.change',
  schema: Closed(GRANT_CHANGE),
  apply: (change, { action, node, entries, isLocal }) => {
    const subject = machinesNamed(change, node);
    if (subject === undefined) return refused('not_found', `no machine ${node}`);
    const grants = new Map(grantsOf(change.state, node ?? ALL_MACHINES).map((grant) => [grant.entry, grant]));
    for (const entry of entries)
      if (action === 'remove') grants.delete(entry);
      else grants.set(entry, { entry, isLocal: grants.get(entry)?.isLocal || (isLocal && node !== null) });
    const limit = logHasReached(change.state, OWN_GRANTS_VERSION)
      ? HOST_ACCESS_LIMITS.grantsPerRecord
      : MAX_GRANTS_BEFORE_15;
    if (grants.size > limit)
      return refused(
        'limit',
        `at most ${limit} entries can be granted for ${subject}; remove some with task-org allow rm`,
      );
    hostGrants.put(change, node ?? ALL_MACHINES, { grants: [...grants.values()], index: change.index });
    addEvent(change, action === 'add' ? 'allow.added' : 'allow.removed', subject, entries.join(', ').slice(0, 500));
    return OK;
  },
});

function putScopes(change: Change, id: string, scopes: OwnGrants['scopes']): void {
  const hasSocket = scopes.some(({ entries }) => entries.includes('engine-socket'));
  const realSocket = hasSocket ? ownGrants.get(change.state, id)?.realSocket : undefined;
  if (scopes.length === 0) ownGrants.delete(change, id);
  else ownGrants.put(change, id, { scopes, ...(realSocket && { realSocket }) });
}

const withoutEntries = (scopes: OwnGrants['scopes'], node: NodeId | null, removed: readonly string[]) =>
  scopes
    .map((one) =>
      one.node === node ? { ...one, entries: one.entries.filter((entry) => !removed.includes(entry)) } : one,
    )
    .filter(({ entries }) => entries.length > 0);

/** Changes what machines allow one stack or lone task, which need not exist yet. */
export const changeOwnGrants = defineCommand({
  name: 'host-grants.change-own',
  schema: Closed({ ...GRANT_CHANGE, grantee: Closed({ kind: Type.Enum(['stack', 'task']), name: Str(63) }) }),
  apply: (change, { action, node, entries, isLocal, grantee }) => {
    const { state } = change;
    const subject = machinesNamed(change, node);
    if (subject === undefined) return refused('not_found', `no machine ${node}`);
    const id = granteeId(grantee);
    const whom = `${grantee.kind} ${grantee.name}`;
    const before = ownGrants.get(state, id);
    const { grantees, grantsPerRecord, grantBytes } = HOST_ACCESS_LIMITS;
    if (before === undefined && ownGrants.all(state).size >= grantees)
      return refused('limit', `${grantees} stacks and tasks have grants already; remove some with task-org allow rm`);
    const scopes =
      action === 'add'
        ? withEntries(before?.scopes ?? [], { node, isLocal: isLocal && node !== null }, entries)
        : withoutEntries(before?.scopes ?? [], node, entries);
    if (!fitsRecord({ ...before, scopes }))
      return refused(
        'limit',
        `${whom} can have ${grantsPerRecord} entries, of ${grantBytes / 1024} KiB in all; remove some with task-org allow rm, and allow their parent directory`,
      );
    putScopes(change, id, scopes);
    // The new index makes the machines look at the paths, and the master retry waiting tasks.
    const scope = node ?? ALL_MACHINES;
    hostGrants.put(change, scope, { grants: [...grantsOf(state, scope)], index: change.index });
    const message = `for ${whom}: ${entries.join(', ')}`.slice(0, 500).toWellFormed();
    addEvent(change, action === 'add' ? 'allow.added' : 'allow.removed', subject, message);
    return OK;
  },
});

function forgetMachine(change: Change, node: NodeId): void {
  hostGrants.delete(change, node);
  for (const [id, { scopes }] of [...ownGrants.all(change.state)].sort(([a], [b]) => (a < b ? -1 : 1))) {
    const others = scopes.filter((scope) => scope.node !== node);
    if (others.length < scopes.length) putScopes(change, id, others);
  }
}

export const hostAccessCore: FeatureCore = {
  records: [hostPins, hostGrants, ownGrants],
  commands: [pinTask, changeGrants, changeOwnGrants],
  afterApply: {
    since: 8,
    run: (change, command) => {
      if (command.type === 'peer.remove' && !change.state.peers.has(command.nodeId))
        forgetMachine(change, command.nodeId);
    },
    // An update can add a bind to a replica without assigning it again.
    onTaskUpdate: (change, _before, after) => {
      for (const { slot, state } of after.slots)
        if (state.kind === 'assigned') recordPin(change, after.spec, slot, state.node);
      return after;
    },
  },
};
