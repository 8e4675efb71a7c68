import type { ReplicaFact } from '#model/facts.ts';
import { type Generation, sameBase } from '#model/generation.ts';
import type { MonoMs, NodeId } from '#model/ids.ts';
import { whyItWaits } from '#model/machine-ties.ts';
import type { ProvisionalKey } from '#model/message-schemas.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { isExclusive } from '#model/task-spec.ts';
import { taskAt } from '#model/task-update.ts';
import { whyAwaitsMachine } from '../state/descriptors.ts';
import { dataLocation } from '../state/data-location.ts';
import { slotText } from '../lease/keys.ts';
import { type Condition, conditionOf, createFleet } from '../master/fleet.ts';
import { conditionFor } from '../master/trial-wait.ts';
import { placeOnCluster } from '../master/place-on-cluster.ts';
import { hasEnded, isLive, longestRunning } from '../master/provisional.ts';
import type { PlacementRequest } from '../scheduling/types.ts';
import { peerName } from '../state/peer-name.ts';
import { hasLost } from '../state/provisional.ts';
import {
  type CaretakerConfig,
  type CaretakerContext,
  ORDERS_PER_MACHINE,
  type Orders,
  type ProvisionalOrder,
} from './types.ts';
import { machineWithUnsavedData } from '../state/unsaved-data.ts';

// The plan of a caretaker, the peer that acts for a side without a Raft majority: each slot of a non-exclusive task should
// have one replica on a reachable machine. Missing ones are ordered as provisional (uncommitted) replicas, and
// duplicates are dropped. Each run starts over from the machines' reports (facts), since this state is rare and brief.

/** Limits the reason, which is sent with every order. */
const REASON_CHARS = 256;

interface Ordered {
  readonly order: ProvisionalOrder;
  readonly node: NodeId;
  readonly at: MonoMs;
}

interface Lacking {
  readonly task: TaskRecord;
  readonly slot: SlotRecord;
  readonly text: string;
  readonly why: string;
  readonly about: NodeId | null;
  readonly avoid: ReadonlyMap<NodeId, string>;
  readonly n: number;
}

/** A replica on a reachable machine. */
export interface SideReplica {
  readonly node: NodeId;
  readonly fact: ReplicaFact;
}

export interface Plan {
  /** `since`: when this side began its election. A machine that has not reported by then gets time to do so. */
  make(
    ctx: CaretakerContext,
    since: MonoMs,
    now: MonoMs,
  ): {
    readonly changed: ReadonlySet<NodeId>;
    readonly decided: readonly {
      readonly order: ProvisionalOrder;
      readonly node: NodeId;
      readonly evidence: readonly string[];
    }[];
    /** When to plan again even if nothing changes. */
    readonly wakeAt: number | undefined;
  };
  orders(): ReadonlyMap<NodeId, Orders>;
  waiting(): ReadonlyMap<string, string>;
  clear(): void;
}

/** The replica failed before it ever started. */
const neverStarted = (fact: ReplicaFact): boolean => fact.state === 'failed' && fact.startedAt === null;

export function createPlan(self: NodeId, config: CaretakerConfig): Plan {
  const ordered = new Map<string, Ordered>();
  let drops = new Map<NodeId, ProvisionalKey[]>();
  let waiting = new Map<string, string>();
  let sent = new Map<NodeId, string>();

  /** By slot: the replicas on reachable machines, and the highest provisional number that any machine reports. */
  function survey(ctx: CaretakerContext, condition: (id: NodeId) => Condition) {
    const replicas = new Map<string, SideReplica[]>();
    const numbers = new Map<string, number>();
    for (const [node, facts] of ctx.facts) {
      const inReach = condition(node).kind === 'ok';
      for (const fact of facts.copies) {
        const text = slotText(fact);
        const slot = ctx.state.tasks.get(fact.taskId)?.slots[fact.slot];
        if (slot === undefined || !sameBase(slot.generation, fact.generation)) continue;
        const n = fact.generation.provisional?.n ?? 0;
        numbers.set(text, Math.max(numbers.get(text) ?? 0, n));
        if (inReach) replicas.set(text, [...(replicas.get(text) ?? []), { node, fact }]);
      }
    }
    return { replicas, numbers };
  }

  const nameOf = (ctx: CaretakerContext, id: NodeId): string => peerName(ctx.state, id);

  const drop = (replica: SideReplica): void => {
    const { taskId, slot, generation } = replica.fact;
    const list = drops.get(replica.node) ?? [];
    if (list.length < ORDERS_PER_MACHINE) list.push({ taskId, slot, generation });
    drops.set(replica.node, list);
  };

  /** Keeps one replica of the slot; the others that are provisional stop. */
  function keepOne(slot: SlotRecord, text: string, live: readonly SideReplica[]): SideReplica {
    const committed = live.find((r) => r.fact.generation.provisional === undefined);
    const best = longestRunning(live) as SideReplica;
    const kept = committed !== undefined && committed.fact.state === 'running' ? committed : best;
    const serves = kept.fact.state === 'running';
    for (const replica of live) {
      if (replica === kept || replica.fact.generation.provisional === undefined) continue;
      // Drop no other replica until the kept one is running.
      if (serves) drop(replica);
    }
    const order = ordered.get(text);
    if (kept.fact.generation.provisional === undefined) ordered.delete(text);
    else if (order === undefined || order.node !== kept.node || !isSame(order.order.generation, kept.fact.generation))
      ordered.set(text, {
        order: {
          taskId: kept.fact.taskId,
          slot: slot.slot,
          generation: kept.fact.generation,
          reason: order?.order.reason ?? 'it runs here already',
        },
        node: kept.node,
        at: 0 as MonoMs,
      });
    return kept;
  }

  function lackOf(
    ctx: CaretakerContext,
    task: TaskRecord,
    slot: SlotRecord,
    condition: (id: NodeId) => Condition,
    until: (at: number) => void,
  ): { readonly why: string; readonly about: NodeId | null } | { readonly waits: string } {
    const { state } = slot;
    const waits = whyAwaitsMachine(ctx.state, { task, slot }, (id) => condition(id).kind === 'ok');
    if (waits !== undefined) return { waits };
    if (state.kind !== 'assigned') return { why: 'it has no machine on this side', about: null };
    const there = conditionFor({ state: ctx.state, condition }, { task, slot }, state.node);
    const name = nameOf(ctx, state.node);
    if (there.kind === 'unsure') {
      if (there.until !== undefined) until(there.until);
      return { waits: `${name} may still have it` };
    }
    if (there.kind === 'ok') return { why: `${name} does not run it, and no master can tell it to`, about: state.node };
    if (task.spec.onNodeLoss === 'wait') return { waits: `waits for ${name} (${whyItWaits(task.spec)})` };
    if (machineWithUnsavedData(ctx.state, { task, slot })) return { waits: `waits for ${name}, which has its data` };
    return { why: `${name} ${there.why}`, about: state.node };
  }

  function make(ctx: CaretakerContext, since: MonoMs, now: MonoMs): ReturnType<Plan['make']> {
    let wakeAt: number | undefined;
    const until = (at: number): void => {
      if (at > now && (wakeAt === undefined || at < wakeAt)) wakeAt = at;
    };
    const known = new Map<NodeId, Condition>();
    const condition = (id: NodeId): Condition => {
      const found = known.get(id) ?? conditionOf(id, self, ctx, since, now, config.agentDownMs);
      known.set(id, found);
      return found;
    };
    drops = new Map();
    waiting = new Map();
    const { replicas, numbers } = survey(ctx, condition);
    const fleet = createFleet();
    const lacking: Lacking[] = [];
    const seen = new Set<string>();
    for (const task of ctx.state.tasks.values()) {
      if (task.desired !== 'running') continue;
      for (const slot of task.slots) {
        const text = slotText({ taskId: task.id, slot: slot.slot });
        if (isExclusive(task.spec)) {
          if (slot.state.kind === 'assigned') fleet.hold(text, slot.state.node, task, false);
          continue;
        }
        if (slot.state.kind === 'finished' || slot.state.kind === 'failed') continue;
        seen.add(text);
        const here = (replicas.get(text) ?? []).filter(
          (r) => r.fact.generation.provisional === undefined || !hasLost(slot, r.fact.generation),
        );
        const live = here.filter((r) => isLive(r.fact));
        if (live.length > 0) {
          fleet.hold(text, keepOne(slot, text, live).node, task, false);
          continue;
        }
        // The run ended on this side. Only a master can decide whether to restart it.
        if (here.some((r) => hasEnded(r.fact))) continue;
        const order = ordered.get(text);
        const refusedBy = new Map(
          here.filter((r) => neverStarted(r.fact)).map((r) => [r.node, `could not run it: ${r.fact.error}`] as const),
        );
        if (
          order !== undefined &&
          sameBase(order.order.generation, slot.generation) &&
          condition(order.node).kind === 'ok' &&
          !refusedBy.has(order.node) &&
          now - order.at < config.orderTimeoutMs
        ) {
          until(order.at + config.orderTimeoutMs);
          fleet.hold(text, order.node, task, false);
          continue;
        }
        const lack = lackOf(ctx, task, slot, condition, until);
        if ('waits' in lack) {
          waiting.set(text, lack.waits);
          continue;
        }
        const before = Math.max(
          numbers.get(text) ?? 0,
          slot.dropped?.provisional?.n ?? 0,
          order?.order.generation.provisional?.n ?? 0,
        );
        lacking.push({ task, slot, text, ...lack, avoid: refusedBy, n: before + 1 });
      }
    }
    for (const text of ordered.keys()) if (!seen.has(text)) ordered.delete(text);
    const decided = placeLacking(ctx, lacking, condition, fleet, now);
    if (waiting.size > 0) until(now + config.ordersEveryMs);
    return { changed: changedMachines(), decided, wakeAt };
  }

  function placeLacking(
    ctx: CaretakerContext,
    lacking: readonly Lacking[],
    condition: (id: NodeId) => Condition,
    fleet: ReturnType<typeof createFleet>,
    now: MonoMs,
  ) {
    const decided: { order: ProvisionalOrder; node: NodeId; evidence: readonly string[] }[] = [];
    if (lacking.length === 0) return decided;
    const requests = lacking.map(
      (lack): PlacementRequest => ({
        taskId: lack.task.id,
        slot: lack.slot.slot,
        spec: taskAt(lack.task, lack.slot.slot).spec,
        avoid: lack.avoid,
        data: dataLocation(ctx.state, lack.task, lack.slot).places,
      }),
    );
    const found = placeOnCluster(ctx, requests, { fleet, isReachable: (id) => condition(id).kind === 'ok' });
    for (const lack of lacking) {
      const placed = found.get(lack.text);
      ordered.delete(lack.text);
      if (!placed?.ok) {
        waiting.set(lack.text, placed?.reason ?? 'no machine is available');
        continue;
      }
      const generation: Generation = {
        epoch: lack.slot.generation.epoch,
        g: lack.slot.generation.g,
        provisional: { caretaker: self, n: lack.n },
      };
      const reason = `${lack.why}; no majority in reach; ${placed.reason}`.slice(0, REASON_CHARS);
      const order: ProvisionalOrder = { taskId: lack.task.id, slot: lack.slot.slot, generation, reason };
      ordered.set(lack.text, { order, node: placed.node, at: now });
      const evidence = [...(lack.about === null ? [] : ctx.evidenceOf(lack.about)), ...placed.evidence];
      decided.push({ order, node: placed.node, evidence });
    }
    return decided;
  }

  function ordersNow(): Map<NodeId, Orders> {
    const starts = new Map<NodeId, ProvisionalOrder[]>();
    for (const { order, node } of ordered.values()) {
      const list = starts.get(node) ?? [];
      if (list.length < ORDERS_PER_MACHINE) list.push(order);
      starts.set(node, list);
    }
    const nodes = new Set([...starts.keys(), ...drops.keys()]);
    return new Map([...nodes].map((id) => [id, { starts: starts.get(id) ?? [], drops: drops.get(id) ?? [] }] as const));
  }

  function changedMachines(): Set<NodeId> {
    const now = new Map([...ordersNow()].map(([id, orders]) => [id, JSON.stringify(orders)]));
    const changed = new Set([...now].filter(([id, text]) => sent.get(id) !== text).map(([id]) => id));
    sent = now;
    return changed;
  }

  return {
    make,
    orders: ordersNow,
    waiting: () => waiting,
    clear: () => {
      ordered.clear();
      drops.clear();
      waiting.clear();
      sent = new Map();
    },
  };
}

const isSame = (a: Generation, b: Generation): boolean =>
  sameBase(a, b) && a.provisional?.n === b.provisional?.n && a.provisional?.caretaker === b.provisional?.caretaker;
