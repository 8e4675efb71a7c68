import type { ApplyResult } from '#model/commands.ts';
import { LIMITS } from '#model/limits.ts';
import type { InvitationRecord, PeerRecord, TaskRecord } from '#model/records.ts';
import { addEvent, type DecisionDraft, decided, deletePeer, putPeer, putTask, withSlot } from './change.ts';
import { CLUSTER_KEY, invitationKey, settingKey, VERSION_KEY } from './keys.ts';
import { rememberName } from './peer-name.ts';
import { migrateGrants } from './grant-migration.ts';
import { OWN_GRANTS_VERSION } from './host-grants.ts';
import { OK, refused } from './results.ts';
import { forgetSavedAtShutdown } from './shutdown.ts';
import type { Change, ClusterState, CommandOf } from './types.ts';
import { logHasReached, clusterVersion, VERSION_SETTING } from '#model/cluster-version.ts';

// Applies the log's commands for the cluster record, peers, invitations and settings. Deterministic on every peer.

/**
 * Creates the cluster, once. Also accepts the same cluster at a higher epoch (a forced recovery, after the majority was
 * lost for good); new generations then rank above all those of the old epoch.
 */
export function clusterInit(change: Change, { cluster, founder }: CommandOf<'cluster.init'>): ApplyResult {
  const known = change.state.cluster;
  if (known !== undefined && (known.clusterId !== cluster.clusterId || cluster.epoch <= known.epoch))
    return refused('already_exists', `the cluster ${known.name} exists already`);
  change.state.cluster = cluster;
  change.puts.set(CLUSTER_KEY, cluster);
  if (cluster.version !== undefined) change.puts.set(VERSION_KEY, cluster.version);
  if (!change.state.peers.has(founder.nodeId))
    putPeer(change, { ...founder, name: freeName(change.state, founder.name), admittedAt: change.index });
  if (known === undefined)
    addEvent(change, 'cluster.created', cluster.name, `cluster ${cluster.name} created by ${founder.name}`);
  else addEvent(change, 'cluster.recovered', cluster.name, `epoch ${cluster.epoch} begins on ${founder.name}`);
  return OK;
}

/** Idempotent: a known peer's record is updated, and no further use of the invitation is counted. */
export function peerAdmit(change: Change, { peer, invitationId }: CommandOf<'peer.admit'>): ApplyResult {
  const known = change.state.peers.get(peer.nodeId);
  if (known !== undefined) {
    putPeer(change, { ...peer, name: known.name, availability: known.availability, admittedAt: known.admittedAt });
    return OK;
  }
  if (change.state.peers.size >= LIMITS.peers) return refused('limit', `the cluster has ${LIMITS.peers} peers already`);
  if (invitationId !== null) {
    const used = useInvitation(change, invitationId);
    if (!used.ok) return used;
  }
  const record: PeerRecord = { ...peer, name: freeName(change.state, peer.name), admittedAt: change.index };
  putPeer(change, record);
  addEvent(change, 'peer.admitted', record.name, `${record.name} joined`);
  return OK;
}

function useInvitation(change: Change, id: string): ApplyResult {
  const invitation = change.state.invitations.get(id);
  if (invitation === undefined) return refused('not_found', 'the invitation is not known; it may have been revoked');
  if (invitation.expiresAt <= change.at) return refused('refused', 'the invitation has expired');
  if (invitation.usesLeft <= 0) return refused('refused', 'the invitation is used up');
  putInvitation(change, { ...invitation, usesLeft: invitation.usesLeft - 1 });
  return OK;
}

const MAINTENANCE_EVENTS = {
  restart: 'stops its peer; its tasks wait for it to restart',
  shutdown: 'shuts down and stops its tasks',
  returned: 'is back',
};

export function peerUpdate(change: Change, { nodeId, patch }: CommandOf<'peer.update'>): ApplyResult {
  const known = change.state.peers.get(nodeId);
  if (known === undefined) return refused('not_found', `no peer ${nodeId}`);
  // Admission picks a free name automatically, but an explicit rename to a name in use is refused.
  const usedBy = patch.name === undefined ? undefined : change.state.peerNames.get(patch.name);
  if (usedBy !== undefined && usedBy !== nodeId) return refused('name_in_use', `another peer is called ${patch.name}`);
  const { maintenance: announced, ...kept } = known;
  const maintenance = patch.maintenance === undefined ? announced : (patch.maintenance ?? undefined);
  const record: PeerRecord = {
    ...kept,
    ...(maintenance === undefined ? {} : { maintenance }),
    name: patch.name ?? known.name,
    addresses: patch.addresses ?? known.addresses,
    labels: patch.labels ?? known.labels,
    priority: patch.priority ?? known.priority,
    availability: patch.availability ?? known.availability,
  };
  putPeer(change, record);
  if (announced === 'shutdown' && maintenance !== announced) forgetSavedAtShutdown(change, nodeId);
  if (record.availability !== known.availability) {
    const status = record.availability === 'drain' ? 'drained: it gets no new replicas' : 'active';
    addEvent(change, `peer.${record.availability}`, record.name, `${record.name} is now ${status}`);
  } else if (patch.maintenance !== undefined) {
    const what = maintenance ?? 'returned';
    if (maintenance !== announced)
      addEvent(change, `peer.${what}`, record.name, `${record.name} ${MAINTENANCE_EVENTS[what]}`);
  } else if (patch.addresses === undefined || Object.keys(patch).length > 1)
    addEvent(change, 'peer.updated', record.name, `${record.name}: ${Object.keys(patch).join(', ')} changed`);
  return OK;
}

/** Removes a peer, and closes the slots that are assigned to it so that the master reassigns them. */
export function peerRemove(change: Change, { nodeId }: CommandOf<'peer.remove'>): ApplyResult {
  const known = change.state.peers.get(nodeId);
  if (known === undefined) return refused('not_found', `no peer ${nodeId}`);
  if (change.state.peers.size === 1) return refused('refused', 'it is the last peer of the cluster');
  const { unsettled } = change.state.cluster ?? {};
  if (unsettled?.machines.includes(nodeId) === true && !unsettled.accounted.includes(nodeId))
    return refused(
      'refused',
      `${known.name} may still run what it had before the recovery: name it dead first (cluster recover --force --dead)`,
    );
  const reason = `${known.name} was removed from the cluster`;
  const slots = Map.groupBy(change.state.assignments.get(nodeId)?.values() ?? [], (ref) => ref.taskId);
  // Sorted by id: the index's insertion order differs between peers, and results must not.
  for (const [id, refs] of [...slots].sort(([a], [b]) => (a < b ? -1 : 1))) {
    const before = change.state.tasks.get(id) as TaskRecord;
    let after = before;
    const drafts: DecisionDraft[] = [];
    for (const n of refs.map((ref) => ref.slot).sort((a, b) => a - b)) {
      const slot = after.slots[n];
      if (slot === undefined) continue;
      after = withSlot(after, { ...slot, state: { kind: 'closed', node: nodeId, at: change.at, reason } });
      drafts.push({ slot: n, what: 'closed', generation: slot.generation, node: nodeId, reason, evidence: [] });
    }
    putTask(change, before, decided(change, after, ...drafts));
  }
  deletePeer(change, known);
  rememberName(change, known);
  addEvent(change, 'peer.removed', known.name, reason);
  return OK;
}

/** From this records version on, the master deletes expired credentials. Before, whichever machine added one did. */
export const EXPIRY_VERSION = 13;

export function invitationAdd(change: Change, { invitation }: CommandOf<'invitation.add'>): ApplyResult {
  if (change.state.invitations.has(invitation.id))
    return refused('already_exists', 'an invitation with this id exists');
  const { invitations } = change.state;
  const trustsClock = !logHasReached(change.state, EXPIRY_VERSION) || invitations.size >= LIMITS.invitations;
  const spent = [...invitations.values()].filter((i) => (trustsClock && i.expiresAt <= change.at) || i.usesLeft <= 0);
  for (const id of spent.map((i) => i.id).sort()) deleteInvitation(change, id);
  if (change.state.invitations.size >= LIMITS.invitations)
    return refused('limit', `${LIMITS.invitations} invitations exist already; revoke some`);
  putInvitation(change, invitation);
  const peers = `${invitation.usesLeft} peer${invitation.usesLeft === 1 ? '' : 's'}`;
  addEvent(change, 'invitation.added', invitation.id, `invitation for ${peers}`);
  return OK;
}

export function invitationRemove(change: Change, { id }: CommandOf<'invitation.remove'>): ApplyResult {
  if (!change.state.invitations.has(id)) return refused('not_found', 'no such invitation');
  deleteInvitation(change, id);
  addEvent(change, 'invitation.removed', id, 'invitation taken back');
  return OK;
}

function putInvitation(change: Change, invitation: InvitationRecord): void {
  change.state.invitations.set(invitation.id, invitation);
  change.puts.set(invitationKey(invitation.id), invitation);
}

export function deleteInvitation(change: Change, id: string): void {
  change.state.invitations.delete(id);
  change.puts.set(invitationKey(id), null);
}

/** An empty value removes the setting. */
export function settingSet(change: Change, { key, value }: CommandOf<'setting.set'>): ApplyResult {
  if (key === VERSION_SETTING) return raiseVersion(change, Number(value));
  if (value === '') {
    change.state.settings.delete(key);
    change.puts.set(settingKey(key), null);
    return OK;
  }
  if (!change.state.settings.has(key) && change.state.settings.size >= LIMITS.settings)
    return refused('limit', `${LIMITS.settings} settings exist already: remove one by giving it an empty value`);
  change.state.settings.set(key, value);
  change.puts.set(settingKey(key), value);
  return OK;
}

/** Adds no event: a version 7 peer applies this entry as a plain setting, and must reach the same state on upgrade. */
function raiseVersion(change: Change, version: number): ApplyResult {
  if (change.state.cluster === undefined || !Number.isInteger(version) || version <= clusterVersion(change.state))
    return refused('stale', `the cluster is at version ${clusterVersion(change.state)}`);
  if (version >= OWN_GRANTS_VERSION && !logHasReached(change.state, OWN_GRANTS_VERSION)) migrateGrants(change);
  change.state.cluster = { ...change.state.cluster, version };
  change.puts.set(CLUSTER_KEY, change.state.cluster);
  change.puts.set(VERSION_KEY, version);
  change.peersChanged = true;
  return OK;
}

/** `wanted`, with the suffix -2, -3 ... if a peer already has that name. */
function freeName(state: ClusterState, wanted: string): string {
  if (!state.peerNames.has(wanted)) return wanted;
  for (let n = 2; ; n++) {
    const name = `${wanted}-${n}`;
    if (!state.peerNames.has(name)) return name;
  }
}
