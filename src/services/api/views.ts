import { hostPathFields, viewHostPaths } from './views-host-paths.ts';
import { adoptionPhase } from '#core/state/adoptions.ts';
import { describeUnsavedData, machineWithUnsavedData } from '#core/state/unsaved-data.ts';
import { groupOwner } from '#core/state/groups.ts';
import { knownName, PEER_ID } from '#core/state/peer-name.ts';
import { isReproducible, ownMounts } from '#model/task-mounts.ts';
import { owesHandOver } from '#core/backup/hand-over.ts';
import { lostWithMachine } from '#core/backup/history-loss.ts';
import { describeFailoverWait } from '#core/master/trial-wait.ts';
import type { Waiting } from '#core/master/types.ts';
import { replicaKey } from '#core/peer/facts-store.ts';
import type { Peer } from '#core/peer/peer.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isStarted, type ReplicaFact } from '#model/facts.ts';
import { formatGeneration } from '#model/generation.ts';
import { assertNever, type MonoMs, type NodeId, type TaskId } from '#model/ids.ts';
import { keptTieOf } from '#model/machine-ties.ts';
import { dataLocation } from '#core/state/data-location.ts';
import type { ClusterEvent, SlotRecord, TaskRecord } from '#model/records.ts';
import { domainKey } from '#model/task-domains.ts';
import { stableEndpoints } from '#model/task-network.ts';
import { taskAt } from '#model/task-update.ts';
import type { Misconduct } from '#ports/transport.ts';
import { placedReplica, provisionalReplicas } from '../placed-replica.ts';
import type { ApiContext } from './context.ts';
import { wantedSlots } from './copies-text.ts';
import { nodeCondition } from './node-condition.ts';
import { isCutOff, quorumOf } from './quorum.ts';
import { FeatureViews, type TaskFields } from './feature-views.ts';
import { restoreField } from './restore-view.ts';
import type { ClusterView, DecisionView, EventView, NodeView, SlotView, TaskView, WaitingView } from './schemas.ts';
import { hasNoDataYet, isThere, type LastLooks, viewTaskData } from './task-data.ts';
import { activeFault, faultsOf, viewFault } from './fault-view.ts';
import { isPartOf } from './find-task.ts';

// Records and facts, put together as people and programs see them. Read-only.

export type WaitingTasks = ReadonlyMap<TaskId, Pick<Waiting, 'reason'> & Partial<Waiting>>;

/**
 * What the views of one answer share, gathered once: thousands of tasks must not each search the replicas of a machine.
 * `waiting` is the master's (services/remote/waiting.ts). Good for one answer only.
 */
export interface Look {
  readonly peer: Pick<Peer, 'self' | 'state' | 'facts' | 'members'>;
  readonly waiting: WaitingTasks;
  replicaOf(node: NodeId, key: string): ReplicaFact | undefined;
  readonly provisional: ReturnType<typeof provisionalReplicas>;
  /** How the last backup of running replicas went. */
  readonly looks: LastLooks;
  readonly views: FeatureViews;
  readonly taskFields?: TaskFields;
}

export function look(
  peer: Look['peer'],
  waiting: WaitingTasks,
  looks: LastLooks = new Map(),
  views: FeatureViews = new FeatureViews(),
): Look {
  const replicas = new Map<NodeId, ReadonlyMap<string, ReplicaFact>>();
  return {
    peer,
    waiting,
    looks,
    views,
    provisional: provisionalReplicas(peer),
    replicaOf: (node, key) => {
      let known = replicas.get(node);
      if (!known) {
        known = new Map((peer.facts().get(node)?.copies ?? []).map((c) => [replicaKey(c), c]));
        replicas.set(node, known);
      }
      return known.get(key);
    },
  };
}

type Names = Pick<Peer, 'state' | 'facts'>;

export const nodeName = (peer: Names, id: NodeId): string =>
  knownName(peer.state(), id) ?? peer.facts().get(id)?.name ?? id.slice(-8);

/** Peer ids in recorded words give way to the names people know; ids of peers long gone stay, shortened. */
export const named = (peer: Names, text: string): string => text.replace(PEER_ID, (id) => nodeName(peer, id as NodeId));

function nodeRole(peer: Peer, id: NodeId): string {
  const m = peer.consensus().membership;
  if (peer.leader() === id) return 'master';
  if (peer.state().peers.get(id)?.witness) return 'witness';
  return m.voters.includes(id) ? 'voter' : 'learner';
}

/** Node by id, name, or unique start or end of its id. */
export function findNode(peer: Peer, text: string): NodeId {
  const all = [...peer.state().peers.values()];
  const exact = all.find((p) => p.nodeId === text) ?? all.find((p) => p.name === text);
  if (exact) return exact.nodeId;
  const byPart = all.filter((p) => isPartOf(text, p.nodeId));
  if (byPart.length === 1 && byPart[0]) return byPart[0].nodeId;
  if (byPart.length > 1)
    throw new TaskOrgError('invalid_input', `${text} is the start or end of ${byPart.length} ids`, {
      hint: 'give the name: task-org node ls',
    });
  throw new TaskOrgError('not_found', `no node ${text}`, { hint: 'task-org node ls lists them' });
}

export { findTask } from './find-task.ts';

function describeCutOff(peer: Peer, id: NodeId): string | undefined {
  if (!isCutOff(peer, id)) return undefined;
  const master = peer.leader();
  if (master === null) return `no connection to ${nodeName(peer, peer.self)}`;
  return `receives no records from the master ${nodeName(peer, master)}`;
}

export function viewOnlyCopies(peer: Peer, id: NodeId): Pick<NodeView, 'onlyCopies'> {
  const onlyCopies = lostWithMachine(peer.state(), id);
  return onlyCopies.length > 0 ? { onlyCopies } : {};
}

export function viewNode(peer: Peer, id: NodeId, now: MonoMs): NodeView {
  const record = peer.state().peers.get(id);
  const facts = peer.facts().get(id);
  const heard = peer.factsAt(id);
  const status = id === peer.self ? 'alive' : (peer.members().get(id)?.status ?? 'unknown');
  return {
    id,
    name: nodeName(peer, id),
    status,
    condition: nodeCondition(facts, status, describeCutOff(peer, id)),
    role: nodeRole(peer, id),
    availability: record?.availability ?? 'active',
    address: facts?.addresses[0] ?? record?.addresses[0] ?? '',
    version: facts?.agentVersion ?? '',
    cpus: facts?.resources.cpus ?? 0,
    memoryBytes: facts?.resources.memoryBytes ?? 0,
    labels: { ...(record?.labels ?? {}), ...(facts?.labels ?? {}) },
    os: facts?.os ?? '',
    arch: facts?.arch ?? '',
    runtimes: [...(facts?.runtimes ?? [])],
    problems: [...(facts?.problems ?? [])],
    faults: faultsOf(peer, id).map(viewFault),
    copies: facts?.copies.filter((c) => c.state === 'running').length ?? 0,
    ...(status !== 'alive' && viewOnlyCopies(peer, id)),
    priority: record?.priority ?? 0,
    incarnation: facts?.incarnation ?? 0,
    factAgeMs: id === peer.self ? 0 : heard === undefined ? null : Math.max(0, Math.round(now - heard)),
    load: facts?.load ?? null,
    resources: facts?.resources ?? null,
  };
}

function slotState(
  l: Look,
  task: TaskRecord,
  slot: SlotRecord,
  replica: ReplicaFact | undefined,
): { state: string; error: string } {
  const { peer } = l;
  switch (slot.state.kind) {
    case 'pending':
      return task.desired === 'stopped'
        ? { state: 'stopped', error: '' }
        : { state: 'pending', error: named(peer, l.waiting.get(task.id)?.reason ?? slot.state.reason) };
    case 'closed': {
      const { reason, evicted } = slot.state;
      const error = named(peer, l.waiting.get(task.id)?.reason ?? reason);
      const hasLeft = replica === undefined && owesHandOver(task, slot) === undefined;
      return { state: evicted && hasLeft ? 'pending' : 'moving', error };
    }
    case 'finished':
    case 'failed':
      return { state: slot.state.kind, error: slot.state.error };
    case 'assigned': {
      const member = slot.state.node === peer.self ? 'alive' : peer.members().get(slot.state.node)?.status;
      const isRestarting = peer.state().peers.get(slot.state.node)?.maintenance === 'restart';
      const gone = member === 'left' ? 'has left' : 'is dead';
      const absence = isRestarting ? 'stopped its peer; waiting for it to restart' : gone;
      if (member === 'dead' || member === 'left')
        return {
          state: 'lost',
          error: named(peer, l.waiting.get(task.id)?.reason ?? `${nodeName(peer, slot.state.node)} ${absence}`),
        };
      return replica ? { state: replica.state, error: named(peer, replica.error) } : { state: 'assigned', error: '' };
    }
    default:
      return assertNever(slot.state);
  }
}

function viewPort(
  { spec }: TaskRecord,
  port: ReplicaFact['ports'][number],
): ReplicaFact['ports'][number] & { hostIp?: string } {
  const hostIp = spec.ports.find(
    (p) => p.container === port.container && p.protocol === port.protocol && (p.host === 0 || p.host === port.host),
  )?.hostIp;
  return { ...port, ...(hostIp === undefined ? {} : { hostIp }) };
}

/** The task whose restores decide what this one finds in its volumes: its group's owner, if it has one. */
export const dataOwner = (peer: Pick<Peer, 'state'>, task: TaskRecord): TaskRecord | undefined =>
  task.imageVolumes !== undefined || !ownMounts(task.spec).every(isReproducible)
    ? groupOwner(peer.state(), task.spec)
    : undefined;

function exitCodesOf(replica: ReplicaFact | undefined): Pick<SlotView, 'exitCode' | 'lastExitCode'> {
  if (replica === undefined || replica.exitCode === null) return { exitCode: null };
  return isStarted(replica.state) ? { exitCode: null, lastExitCode: replica.exitCode } : { exitCode: replica.exitCode };
}

export function viewSlot(l: Look, task: TaskRecord, slot: SlotRecord): SlotView {
  const placed = placedReplica(l.peer, task, slot, l.replicaOf, l.provisional);
  const replica = placed?.fact;
  const provisional = replica?.generation.provisional !== undefined;
  const { state, error } = provisional ? replica : slotState(l, task, slot, replica);
  const awaited = slot.state.kind === 'assigned' && !provisional ? nodeName(l.peer, slot.state.node) : undefined;
  const wait = l.waiting.get(task.id)?.failovers?.find((one) => one.slot === slot.slot);
  const node = provisional
    ? (placed?.node ?? null)
    : state === 'pending' || slot.state.kind === 'pending'
      ? null
      : slot.state.node;
  const ended = slot.state.kind === 'finished' || slot.state.kind === 'failed';
  const fault = node === null || ended ? undefined : activeFault(l.peer, node, task.spec);
  const isStranded =
    state === 'lost' ||
    (state === 'moving' && node !== null && l.peer.state().peers.has(node) && !isThere(l.peer)(node));
  const unsavedOn = isStranded ? machineWithUnsavedData(l.peer.state(), { task, slot }) : undefined;
  const isUnplaced = !provisional && (slot.state.kind === 'pending' || slot.state.kind === 'closed');
  const cause = (isUnplaced ? l.waiting.get(task.id)?.rejections?.find((one) => one.cause) : replica)?.cause;
  return {
    slot: slot.slot,
    node: node === null ? null : nodeName(l.peer, node),
    nodeId: node,
    state,
    generation: provisional ? named(l.peer, formatGeneration(replica.generation)) : formatGeneration(slot.generation),
    startedAt: replica?.startedAt ?? null,
    health: replica?.health ?? 'none',
    ...(ended ? { exitCode: (slot.state as { exitCode: number | null }).exitCode } : exitCodesOf(replica)),
    restarts: replica?.restarts ?? 0,
    error,
    ...(wait && awaited && { error: describeFailoverWait(wait, awaited), failoverWait: { ...wait, node: awaited } }),
    ...(isStranded && node !== null && { waitsFor: nodeName(l.peer, node) }),
    ...(unsavedOn && { unsavedData: describeUnsavedData(l.peer.state(), { task, slot }, unsavedOn) }),
    ...(cause && { cause }),
    handle: replica?.handle ?? '',
    ...(fault && { fault: viewFault(fault) }),
    ports: (replica?.ports ?? []).map((port) => viewPort(task, port)),
    ...restoreField(provisional ? undefined : (dataOwner(l.peer, task)?.slots[0] ?? slot).restore, (id) =>
      nodeName(l.peer, id),
    ),
    ...l.views.slotFields(task, slot.slot),
  };
}

function taskState(task: TaskRecord, slots: readonly SlotView[]): string {
  if (task.desired === 'stopped')
    return slots.some((s) => s.state === 'running' || s.state === 'stopping') ? 'stopping' : 'stopped';
  if (slots.length === 0) return 'stopped';
  if (slots.some((s) => s.state === 'running' && s.fault) && !slots.some((s) => s.state === 'failed'))
    return 'degraded';
  const all = (state: string): boolean => slots.every((s) => s.state === state);
  for (const state of ['running', 'finished', 'failed', 'pending']) if (all(state)) return state;
  if (slots.some((s) => s.state === 'failed')) return 'failed';
  // A global task's surplus slots are finished.
  if (task.spec.mode === 'global' && slots.every((s) => s.state === 'running' || s.state === 'finished'))
    return 'running';
  if (slots.some((s) => s.state === 'running')) return 'degraded';
  return slots[0]?.state ?? 'pending';
}

export function viewTask(l: Look, task: TaskRecord): TaskView {
  const slots = task.slots.map((s) => viewSlot(l, task, s));
  const started = slots.map((s) => s.startedAt).filter((s) => s !== null);
  const wanted = wantedSlots({ managed: task.spec.managed, slots });
  const faulty = slots.find(({ fault }) => fault);
  const state = taskState(task, slots);
  const [data, unprotected] = [viewTaskData(l.peer, l.looks, task), dataLocation(l.peer.state(), task).leftBehind];
  const fields = l.taskFields?.(task);
  const isEmpty = (slot: SlotRecord): boolean =>
    hasNoDataYet(l.peer, task, slot, placedReplica(l.peer, task, slot, l.replicaOf, l.provisional)?.fact);
  return {
    id: task.id,
    name: task.spec.name,
    image: task.spec.image,
    command: [...task.spec.command, ...task.spec.args],
    runtime: task.spec.runtime,
    node: [...new Set(wanted.map((s) => s.node).filter((n) => n !== null))].join(','),
    // While a stack's data is copied in, its tasks only hold the volumes.
    state: state === 'running' && adoptionPhase(l.peer.state(), task.spec) === 'copying' ? 'copying' : state,
    generation: slots[0]?.generation ?? '',
    desired: task.desired,
    error: wanted.map((s) => s.error).find((e) => e !== '') ?? (faulty ? `${faulty.node}: ${faulty.fault?.cause}` : ''),
    startedAt: started.length > 0 ? Math.max(...started) : null,
    acceptedAt: task.acceptedAt,
    specVersion: task.specVersion,
    ...(task.update && {
      update: { ...task.update, updated: slots.filter(({ slot }) => taskAt(task, slot) === task).length },
    }),
    onPartition: task.spec.onPartition,
    endpoints: stableEndpoints(task.spec),
    ...(task.spec.domains && { domains: task.spec.domains.map(domainKey) }),
    ...(task.spec.managed && { managed: true }),
    ...(task.spec.copyOf && { copyOf: task.spec.copyOf.stack }),
    ...(task.spec.mode && { mode: task.spec.mode }),
    ...(task.spec.group !== undefined && { group: task.spec.group }),
    ...(task.spec.stack !== undefined && { stack: task.spec.stack }),
    job: task.spec.job ?? '',
    labels: { ...task.spec.labels },
    slots,
    data: data?.recoveryMs
      ? { ...data, recoveryMs: fields?.lacksRoom ? null : Math.max(data.recoveryMs, fields?.backInMs ?? 0) }
      : data,
    ...((data !== null || unprotected.length > 0) &&
      started.length === 0 &&
      !data?.error &&
      task.slots.every(isEmpty) && { noDataYet: true }),
    imageVolumes: (task.imageVolumes ?? []).map(({ name, path }) => ({ name, path })),
    unprotected: [...unprotected],
    ...hostPathFields(viewHostPaths(l.peer, l.looks, task)),
    ...(keptTieOf(task.spec) !== undefined && { isTiedToMachine: true }),
    ...fields,
  };
}

/** Decisions of this peer as caretaker stand in no log: they are told last, with index 0. */
function viewProvisional(peer: Peer, task: TaskRecord): DecisionView[] {
  return peer.provisionalDecisions(task.id).map(({ at, order, node, evidence }) => ({
    at,
    index: 0,
    slot: order.slot,
    by: nodeName(peer, peer.self),
    what: 'provisional',
    generation: named(peer, formatGeneration(order.generation)),
    node: nodeName(peer, node),
    reason: named(peer, order.reason),
    evidence: evidence.map((e) => named(peer, e)),
  }));
}

export function viewDecisions(peer: Peer, task: TaskRecord): DecisionView[] {
  const restores = dataOwner(peer, task)?.decisions.filter(
    ({ what, at }) => what === 'restored' && at >= task.acceptedAt,
  );
  const decisions = [...task.decisions, ...(restores ?? [])].sort((a, b) => a.index - b.index);
  const committed = decisions.map((d) => ({
    at: d.at,
    index: d.index,
    slot: d.slot,
    by: nodeName(peer, d.by),
    what: d.what,
    generation: d.generation ? named(peer, formatGeneration(d.generation)) : null,
    node: d.node ? nodeName(peer, d.node) : null,
    reason: named(peer, d.reason),
    ...(d.cause && { cause: d.cause }),
    evidence: d.evidence.map((e) => named(peer, e)),
    ...restoreField(d.restore, (id) => nodeName(peer, id)),
    ...(d.outage && {
      outage: { ...d.outage, previousNode: nodeName(peer, d.outage.previousNode), phases: [...d.outage.phases] },
    }),
  }));
  return [...committed, ...viewProvisional(peer, task)];
}

/** Why slots have no machine; null when none waits. */
export function viewWaiting(l: Look, task: TaskRecord): WaitingView | null {
  const w = l.waiting.get(task.id);
  if (!w) return null;
  return {
    reason: named(l.peer, w.reason),
    slots: [...(w.slots ?? [])],
    rejections: (w.rejections ?? []).map((r) => ({
      node: nodeName(l.peer, r.node),
      filter: r.filter,
      reason: named(l.peer, r.reason),
    })),
  };
}

export const viewEvent = (peer: Peer, { restore, ...e }: ClusterEvent): EventView => ({
  ...e,
  subject: named(peer, e.subject),
  message: named(peer, e.message),
  ...restoreField(restore, (id) => nodeName(peer, id)),
});

/** Set while no majority is in reach: since when, and who is caretaker of this side. */
export function viewSide(peer: Peer, now: MonoMs): ClusterView['side'] {
  const side = peer.side();
  if (side === undefined) return null;
  return {
    sinceMs: Math.max(0, Math.round(now - side.since)),
    caretaker: side.caretaker === null ? null : nodeName(peer, side.caretaker),
    waiting: Object.fromEntries(side.waiting),
  };
}

/** Epochs in reach that neither came before this peer's nor will be left for it. */
export function viewConflicts(peer: Peer): ClusterView['conflicts'] {
  const own = peer.state().cluster;
  const conflicts: ClusterView['conflicts'] = [];
  for (const [id, { epoch }] of peer.facts()) {
    if (id === peer.self || epoch === undefined || own === undefined || peer.members().get(id)?.status !== 'alive')
      continue;
    if (epoch.id === own.epochId || own.parents?.includes(epoch.id) === true) continue;
    conflicts.push({ peer: nodeName(peer, id), epoch: epoch.number, epochId: epoch.id });
  }
  return conflicts;
}

/** A peer left behind by an election or two is disregarded now and then; one that goes on is worth a word. */
const CLAIMS_WORTH_A_WORD = 100;

export function viewMisconduct(peer: Peer, ofTransport: readonly Misconduct[]): ClusterView['misconduct'] {
  const claims = [...(peer.consensus().claims ?? [])].filter(([, c]) => c.disregarded >= CLAIMS_WORTH_A_WORD);
  return [
    ...ofTransport.map((m) => ({ ...m, peer: nodeName(peer, m.peer) })),
    ...claims.map(([id, { disregarded }]) => ({
      peer: nodeName(peer, id),
      what: 'claims elections that nobody else knows of',
      dropped: disregarded,
      heldOffMs: 0,
    })),
  ];
}

export function viewUnaccounted(peer: Peer): string[] {
  const unsettled = peer.state().cluster?.unsettled;
  return (unsettled?.machines ?? []).filter((id) => !unsettled?.accounted.includes(id)).map((id) => nodeName(peer, id));
}

export function oldestFactMs(peer: Peer, now: MonoMs): number {
  let oldest = 0;
  for (const id of peer.state().peers.keys()) {
    const status = peer.members().get(id)?.status;
    const at = peer.factsAt(id);
    if (id !== peer.self && at !== undefined && status !== 'dead' && status !== 'left')
      oldest = Math.max(oldest, now - at);
  }
  return Math.round(oldest);
}

export function knowledge(peer: Peer): { peers: number; of: number; appliedIndex: number; hasQuorum: boolean } {
  const ids = [...peer.state().peers.keys()];
  const reachable = ids.filter(isThere(peer)).length;
  return { peers: reachable, of: ids.length, appliedIndex: peer.state().applied, hasQuorum: quorumOf(peer).ok };
}

/** The answer of a route whose schema is `listOf`. */
export const listing = <T>({ driver: { peer }, clock }: Pick<ApiContext, 'driver' | 'clock'>, items: readonly T[]) => ({
  items,
  seenBy: knowledge(peer),
  oldestFactMs: oldestFactMs(peer, clock.mono()),
});
