import { clusterSupports } from '#model/cluster-version.ts';
import type { NodeFacts } from '#model/facts.ts';
import { type MonoMs, monoMs, type NodeId } from '#model/ids.ts';
import { unreservedNeed } from '#model/needs.ts';
import type { TaskRecord } from '#model/records.ts';
import type { MemberView } from '../membership/types.ts';
import { reserve } from '../scheduling/scheduling.ts';
import type { Candidate } from '../scheduling/types.ts';
import { isOfEpoch } from './recovery.ts';
import { grantedTo, hostAccessOf, OWN_GRANTS_VERSION } from '../state/host-grants.ts';
import { mayBeRollingBack, trialMsOf } from '../state/restart-leases.ts';
import type { FailoverWait, MasterContext } from './types.ts';

// The master's view of machines: the condition of each, and the resources reserved on it. Reservations are updated slot
// by slot from the records and from proposals in flight, so that a placement never has to read all tasks.

export type Condition =
  | { readonly kind: 'ok' }
  /** Suspected, restarting or briefly silent. Its slots stay where they are; `until` is when that may change. */
  | (OnTrial & { readonly kind: 'unsure'; readonly until: MonoMs | undefined; readonly awaits?: FailoverWait['kind'] })
  | (OnTrial & {
      readonly kind: 'lost';
      readonly why: string;
      /** Removed from the cluster, so it cannot return. */
      readonly removed: boolean;
    });

interface OnTrial {
  /** Set while the silent machine may still roll back a new release. Decide about a slot with `conditionFor` (trial-wait.ts). */
  readonly trialUntil?: MonoMs;
}

/** How long the tasks of a peer that announced a restart wait for it. */
export const RESTART_WAIT_MS = 45_000;

export function conditionOf(
  node: NodeId,
  self: NodeId,
  ctx: Pick<MasterContext, 'state' | 'members'>,
  masterSince: MonoMs,
  now: MonoMs,
  agentDownMs: number,
): Condition {
  const peer = ctx.state.peers.get(node);
  if (peer === undefined) return { kind: 'lost', why: 'was removed from the cluster', removed: true };
  if (node === self) return { kind: 'ok' };
  const member = ctx.members.get(node);
  if (member?.status === 'alive') return { kind: 'ok' };
  const since = member?.since ?? masterSince;
  const trialMs = trialMsOf(ctx.state, node);
  const trial = trialMs !== undefined && now < since + trialMs && { trialUntil: monoMs(since + trialMs) };
  const isRestarting = peer.maintenance === 'restart' || mayBeRollingBack(ctx.state, node);
  if (isRestarting && now < since + RESTART_WAIT_MS)
    return { kind: 'unsure', until: monoMs(since + RESTART_WAIT_MS), awaits: 'restart', ...trial };
  return { ...silentCondition(member?.status, since, now, agentDownMs), ...trial };
}

function silentCondition(
  status: Exclude<MemberView['status'], 'alive'> | undefined,
  since: MonoMs,
  now: MonoMs,
  agentDownMs: number,
): Condition {
  const until = monoMs(since + agentDownMs);
  switch (status) {
    case 'suspect':
      return { kind: 'unsure', until: undefined };
    case 'dead':
      return { kind: 'lost', why: 'is dead', removed: false };
    case 'left':
      return { kind: 'lost', why: 'has left', removed: false };
    case 'agent-down':
    case undefined: {
      if (now < until) return { kind: 'unsure', until };
      const why =
        status === undefined ? 'has never been seen by this master' : `has had no agent for ${agentDownMs / 1000} s`;
      return { kind: 'lost', why, removed: false };
    }
  }
}

interface Reservation {
  readonly node: NodeId;
  readonly task: TaskRecord;
}

interface Usage {
  readonly reservations: Set<string>;
  used: Candidate['used'];
  replicasOf: Map<string, number>;
  /** `used` and `replicasOf` are outdated, and are recomputed from `reservations` when next needed. */
  stale: boolean;
}

const emptyUsed = (): Candidate['used'] => ({
  cpus: 0,
  memoryBytes: 0,
  gpus: 0,
  replicas: 0,
  hostPorts: new Set<string>(),
});

const reserveFor = (usage: Usage, task: TaskRecord): void =>
  reserve(usage, { taskId: task.id, spec: task.spec, measured: unreservedNeed(task) });

export interface Fleet {
  /** The slots (`TASK.SLOT`) reserved on this machine, by their record or by a proposal in flight. */
  slotsOn(node: NodeId): Iterable<string>;
  holderOf(slot: string): NodeId | undefined;
  /** Moves a slot's reservation to `node`. `placed`: place() has counted it already. True if capacity may be freed. */
  hold(slot: string, node: NodeId | undefined, task: TaskRecord | undefined, placed: boolean): boolean;
  /** Undoes what place() counted on this machine for a placement that will not be proposed. */
  discardReservation(node: NodeId): void;
  /** Whether the facts that placement depends on, apart from load, have changed since the last call. */
  headChanged(facts: NodeFacts): boolean;
  forget(node: NodeId): void;
  candidate(ctx: Pick<MasterContext, 'state' | 'facts'>, node: NodeId): Candidate | undefined;
  clear(): void;
}

export function createFleet(): Fleet {
  const usages = new Map<NodeId, Usage>();
  const reservations = new Map<string, Reservation>();
  const signatures = new Map<NodeId, string>();

  const usageOf = (node: NodeId): Usage => {
    let usage = usages.get(node);
    if (usage === undefined) {
      usage = { reservations: new Set(), used: emptyUsed(), replicasOf: new Map(), stale: false };
      usages.set(node, usage);
    }
    return usage;
  };
  const fresh = (node: NodeId): Usage => {
    const usage = usageOf(node);
    if (!usage.stale) return usage;
    usage.stale = false;
    usage.used = emptyUsed();
    usage.replicasOf = new Map();
    for (const slot of usage.reservations) {
      const reservation = reservations.get(slot);
      if (reservation !== undefined) reserveFor(usage, reservation.task);
    }
    return usage;
  };

  return {
    slotsOn: (node) => usages.get(node)?.reservations ?? [],
    holderOf: (slot) => reservations.get(slot)?.node,
    hold(slot, node, task, placed) {
      const old = reservations.get(slot);
      if (old !== undefined && task !== undefined && old.node === node) {
        // A new spec version may need more or less; the records in `reservations` are what a recount reads.
        reservations.set(slot, { node, task });
        const hasChanged = old.task.spec !== task.spec || old.task.need !== task.need;
        if (hasChanged || placed) usageOf(node).stale = true;
        return hasChanged;
      }
      if (old !== undefined) {
        const usage = usageOf(old.node);
        usage.reservations.delete(slot);
        usage.stale = true;
        reservations.delete(slot);
      }
      if (node !== undefined && task !== undefined) {
        const usage = usageOf(node);
        usage.reservations.add(slot);
        reservations.set(slot, { node, task });
        if (!placed && !usage.stale) reserveFor(usage, task);
      }
      return old !== undefined;
    },
    discardReservation: (node) => {
      usageOf(node).stale = true;
    },
    headChanged(facts) {
      const { name, os, arch, runtimes, canFence, resources, labels, witness, images } = facts;
      const signature = JSON.stringify([
        facts.epoch?.id,
        facts.emulates,
        facts.cpuVariant,
        facts.faults,
        facts.links,
        name,
        os,
        arch,
        runtimes,
        canFence,
        resources,
        labels,
        witness,
        images,
      ]);
      if (signatures.get(facts.nodeId) === signature) return false;
      signatures.set(facts.nodeId, signature);
      return true;
    },
    forget: (node) => {
      signatures.delete(node);
      if (usages.get(node)?.reservations.size === 0) usages.delete(node);
    },
    candidate(ctx, node) {
      const facts = ctx.facts.get(node);
      const peer = ctx.state.peers.get(node);
      if (facts === undefined || peer === undefined) return undefined;
      if (peer.availability !== 'active' || peer.witness || facts.witness) return undefined;
      if (peer.maintenance !== undefined || !isOfEpoch(ctx, node)) return undefined;
      const { used, replicasOf } = fresh(node);
      const hostAccess = hostAccessOf(ctx.state, facts);
      return {
        id: node,
        name: peer.name,
        labels: { ...facts.labels, ...peer.labels },
        os: facts.os,
        arch: facts.arch,
        ...(facts.emulates && { emulates: facts.emulates }),
        ...(facts.cpuVariant && { cpuVariant: facts.cpuVariant }),
        cpus: facts.resources.cpus,
        memoryBytes: facts.resources.memoryBytes,
        room: facts.resources.room,
        gpus: facts.resources.gpus.length,
        devices: facts.resources.devices,
        hostAccess,
        ...(hostAccess &&
          clusterSupports(ctx.state, OWN_GRANTS_VERSION) && {
            grantedTo: (grantee) => grantedTo(ctx.state, node, hostAccess, grantee),
          }),
        runtimes: facts.runtimes,
        images: facts.images,
        canFence: facts.canFence,
        canFenceProcesses: facts.resources.canFenceProcesses,
        canReplicate: facts.resources.canReplicate,
        ...(facts.standbys && { standbys: facts.standbys }),
        used,
        replicasOf,
        load: facts.load.cpuUsage,
        ...(facts.resources.diskBytes > 0 && { freeDiskBytes: facts.resources.diskBytes - facts.load.diskUsedBytes }),
      };
    },
    clear: () => {
      usages.clear();
      reservations.clear();
      signatures.clear();
    },
  };
}
