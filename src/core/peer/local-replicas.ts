import type { ReplicaFact } from '#model/facts.ts';
import type { Generation } from '#model/generation.ts';
import type { Incarnation, MonoMs, NodeId, TaskId, WallMs } from '#model/ids.ts';
import type { SlotRecord, TaskRecord } from '#model/records.ts';
import { isExclusive } from '#model/task-spec.ts';
import type { Orders } from '../caretaker/types.ts';
import { createLeaseHolder, type HolderEffect } from '../lease/holder.ts';
import { leaseText } from '../lease/keys.ts';
import { termsOf } from '../lease/terms.ts';
import type { LeaseDeadline, LeaseKey, RenewAckMessage, RenewMessage, SlotKey } from '../lease/types.ts';
import { withUnlimitedLeases } from '../lease/unlimited.ts';
import { createReconcile } from '../reconcile/reconcile.ts';
import { parseReplicaId } from '../reconcile/replica-id.ts';
import type { DesiredReplica, ReconcileEffect, ReconcileEvent, RuntimeEffect } from '../reconcile/types.ts';
import { precedenceOf } from '../starts/precedence.ts';
import { startRanks } from '../starts/start-order.ts';
import { whyNotRunnable } from '../state/adoptions.ts';
import { isNewStartCost } from '../state/start-costs.ts';
import { trialMsOf } from '../state/restart-leases.ts';
import { isAwaited, orderedGraceMs } from '../state/restarts.ts';
import type { ClusterState } from '../state/types.ts';
import { earlier } from './context.ts';
import { IncidentQueue, type IncidentReport } from './incident-queue.ts';
import { createProvisional, isSuperseded } from './provisional.ts';
import type { PeerConfig } from './types.ts';
import { taskAt } from '#model/task-update.ts';

// Runs this machine's replicas: derives the desired set from the records and from a caretaker's orders, passes it to
// core/reconcile, and renews the leases without which exclusive replicas must not run. The records are `current` once a
// read through the master has confirmed them; until then, mere absence from them stops no replica.

export type LocalReplicasEffect =
  | { readonly type: 'runtime'; readonly effect: RuntimeEffect }
  | { readonly type: 'renew'; readonly message: RenewMessage }
  | ({ readonly type: 'deadline' } & LeaseDeadline)
  | { readonly type: 'facts' }
  | { readonly type: 'incident'; readonly report: IncidentReport }
  | Extract<ReconcileEffect, { type: 'start-cost' }>
  | Omit<Extract<ReconcileEffect, { type: 'end' }>, 'replicaId'>;

export interface LocalReplicas {
  recordsChanged(
    state: ClusterState,
    tasks: ReadonlySet<TaskId> | 'all',
    now: MonoMs,
    wall: WallMs,
  ): LocalReplicasEffect[];
  /** The records are known to be as new as every commit before the call. */
  setCurrent(state: ClusterState, now: MonoMs, wall: WallMs): LocalReplicasEffect[];
  current(): boolean;
  setLeader(leader: NodeId | null, now: MonoMs, wall: WallMs): LocalReplicasEffect[];
  runtimeEvent(event: ReconcileEvent, now: MonoMs, wall: WallMs): LocalReplicasEffect[];
  onAck(from: NodeId, message: RenewAckMessage, now: MonoMs, wall: WallMs): LocalReplicasEffect[];
  /** The supervisor has confirmed that every process of these replicas is gone. */
  provenDead(keys: readonly LeaseKey[], now: MonoMs, wall: WallMs): LocalReplicasEffect[];
  /** Applies the starts and drops ordered by the caretaker, which leads a partition without a majority. */
  orders(state: ClusterState, orders: Orders, now: MonoMs, wall: WallMs): LocalReplicasEffect[];
  /** The majority is unreachable. Replicas found superseded after it returns count as lost, so their data is kept. */
  setAlone(): void;
  /** While the agent is starting, the deadlines that it has adopted are not shortened. */
  setStarting(isStarting: boolean): void;
  endCommitted(task: TaskId, slot: number, generation: Generation, now: MonoMs, wall: WallMs): LocalReplicasEffect[];
  incidentApplied(report: IncidentReport, now: MonoMs): void;
  /** Stops every replica gracefully, and starts none from now on. */
  shutDown(state: ClusterState, now: MonoMs, wall: WallMs): LocalReplicasEffect[];
  /** The leases that are valid now. */
  leased(): LeaseKey[];
  /** The leases that are being renewed. The array stays the same until they change. */
  claimed(): readonly LeaseKey[];
  /** When this machine last showed overload: a renewal was late, or starts were queued while it was busy. */
  overloadedAt(): number;
  /** This and the next two are the lease holder's. */
  extend(keys: readonly LeaseKey[], deadline: MonoMs, now: MonoMs, wall: WallMs): LocalReplicasEffect[];
  isExtended(): boolean;
  hasAdoptedDeadline(now: MonoMs): boolean;
  /** For this and the next two, see lease/unlimited.ts. */
  heldUntil(slot: SlotKey): MonoMs | undefined;
  allowUnlimited(keys: readonly LeaseKey[]): void;
  isUnlimited(slot: SlotKey): boolean;
  tick(now: MonoMs, wall: WallMs): LocalReplicasEffect[];
  nextWake(): MonoMs | undefined;
  facts(): ReplicaFact[];
  setIncarnation(incarnation: Incarnation): void;
}

/** Each incarnation has its own range of renewal numbers, so that an answer to an earlier one never matches. */
const SEQS_PER_INCARNATION = 2 ** 30;

export interface LocalReplicasOptions {
  readonly self: NodeId;
  readonly config: PeerConfig;
  readonly seed: string;
  readonly incarnation: Incarnation;
  readonly isOnlyVoter: () => boolean;
  /** Lease deadlines that the supervisor kept across a restart of the agent. */
  readonly adopted: readonly {
    readonly key: LeaseKey;
    readonly deadline: MonoMs;
    readonly shortLeaseMs?: number | undefined;
  }[];
}

/** An assignment has a cause only if the slot had to leave a machine. */
const isSuccessor = ({ decisions }: TaskRecord, { slot }: SlotRecord): boolean =>
  decisions.findLast((one) => one.slot === slot && one.what === 'assigned')?.cause !== undefined;

/** Once Docker has a stack, `docker compose start` would also start the containers that the cluster has left of it. */
function hasLeftCluster(state: ClusterState, id: TaskId): boolean {
  const task = state.tasks.get(id);
  return task === undefined || whyNotRunnable(state, task.spec.stack) !== undefined;
}

export function createLocalReplicas(options: LocalReplicasOptions): LocalReplicas {
  const { self } = options;
  const reconcile = createReconcile({}, options.seed);
  const holder = withUnlimitedLeases(
    createLeaseHolder(options.config.lease, { firstSeq: options.incarnation * SEQS_PER_INCARNATION }),
    { self, config: options.config.lease, isOnlyVoter: options.isOnlyVoter },
  );
  let isAgentStarting = false;
  let isShuttingDown = false;
  /** Leases that a shutdown does not give back, because their tasks wait for this machine (`onNodeLoss: wait`). */
  let staying: ReadonlySet<string> = new Set();
  let ownTasks: ReadonlySet<TaskId> = new Set();
  let current = false;
  let wasCurrent = false;
  let adopted = options.adopted;
  const provisional = createProvisional(self);
  const incidents = new IncidentQueue(self);
  let records: ClusterState | undefined;
  let ranAlone = false;
  /** Undefined at first, so that the holder also learns that none of its adopted leases is wanted. */
  let claims: string | undefined;
  let leaseKeys: string | undefined;
  let claimed: readonly LeaseKey[] = [];
  /** Reconciliation has run since its lease keys were last read. */
  let stepped = false;
  let now = 0 as MonoMs;
  let wall = 0 as WallMs;
  let out: LocalReplicasEffect[] = [];

  function hold(effects: readonly HolderEffect[]): void {
    for (const effect of effects) {
      if (effect.type === 'send') out.push({ type: 'renew', message: effect.message });
      else {
        const { reason: _, ...lease } = effect;
        out.push({ ...lease, type: 'deadline' });
        run(lease);
      }
    }
  }

  function run(event: ReconcileEvent): void {
    for (const effect of reconcile.step(event, now, wall)) {
      switch (effect.type) {
        case 'start':
        case 'stop':
        case 'check-health':
        case 'back-up':
        case 'measure-load':
          out.push({ type: 'runtime', effect });
          break;
        case 'facts':
          out.push({ type: 'facts' });
          break;
        case 'end':
          out.push({
            type: 'end',
            key: effect.key,
            outcome: effect.outcome,
            exitCode: effect.exitCode,
            error: effect.error,
            ...(effect.run ? { run: effect.run } : {}),
          });
          break;
        case 'start-cost':
          if (records && isNewStartCost(records, effect)) out.push(effect);
          break;
        case 'incident':
          incidents.add(effect.incident, now, wall);
          break;
        case 'released':
          if (!staying.has(leaseText(effect.key))) hold(holder.released(effect.key, now));
          break;
      }
    }
    stepped = true;
  }

  /** Updates the set of leases to renew. Runs at the end of a turn, not once for each answered lease. */
  function updateRenewals(): void {
    stepped = false;
    const before = claims;
    claims = reconcile.claims();
    if (claims === before) return;
    const keys = reconcile.leaseKeys();
    const text = keys.map(leaseText).sort().join(' ');
    if (text === leaseKeys) return;
    leaseKeys = text;
    claimed = keys;
    hold(holder.desired(keys, now));
  }

  function desired(state: ClusterState): DesiredReplica[] {
    const replicas: DesiredReplica[] = [];
    const rankOf = startRanks(state);
    for (const { taskId, slot } of state.assignments.get(self)?.values() ?? []) {
      const task = state.tasks.get(taskId);
      const record = task?.slots.find((s) => s.slot === slot);
      if (!task || !record) continue;
      if (task.desired !== 'running' || record.state.kind !== 'assigned' || record.state.node !== self) continue;
      // Records from before a restart may be stale. Until they have been current once, an available replica is not
      // started from them (a running one is left alone). Exclusive replicas cannot start without a lease anyway.
      if (!wasCurrent && !isExclusive(task.spec)) continue;
      const { spec, specVersion } = taskAt(task, slot);
      const precedence = precedenceOf(state, task, slot);
      replicas.push({
        taskId,
        slot,
        generation: record.generation,
        specVersion,
        spec,
        exclusive: isExclusive(task.spec),
        ...(spec.stack !== undefined && { startRank: rankOf(task) }),
        ...(spec.restart.policy === 'no' && spec.stack !== undefined && isAwaited(state, spec) && { isAwaited: true }),
        ...(record.state.adopted === undefined ? {} : { runsAs: record.state.adopted }),
        ...(record.state.base === undefined ? {} : { base: record.state.base }),
        ...(record.state.evicts && { evicts: true }),
        ...(task.need && { isMeasured: true }),
        ...(isSuccessor(task, record) && { isSuccessor: true }),
        ...(precedence && { precedence }),
      });
    }
    return replicas;
  }

  /** Gives reconciliation the desired replicas, and the local ones that lost to another replica of their slot. */
  function updateDesired(state: ClusterState): void {
    records = state;
    holder.agree(termsOf(state.cluster));
    const committed = desired(state);
    const present = reconcile.present();
    const { replicas, lost } = provisional.wish(state, present, current);
    ownTasks = new Set(
      [...(state.assignments.get(self)?.values() ?? []), ...replicas, ...present].map((r) => r.taskId),
    );
    const graces = new Map<string, number>();
    for (const { replicaId, taskId } of present) {
      const task = state.tasks.get(taskId);
      const graceMs = task?.stopOrder && orderedGraceMs(task, parseReplicaId(replicaId)?.specVersion ?? 0);
      if (graceMs !== undefined) graces.set(replicaId, graceMs);
    }
    const removed = present.filter((r) => hasLeftCluster(state, r.taskId)).map((r) => r.replicaId);
    if (ranAlone && current) {
      const kept = new Set([...committed, ...replicas].map(leaseText));
      lost.push(...present.filter((r) => !kept.has(leaseText(r)) && isSuperseded(state, r)).map((r) => r.replicaId));
      ranAlone = false;
    }
    if (isShuttingDown) {
      staying = new Set(committed.filter((r) => r.spec.onNodeLoss === 'wait').map(leaseText));
      run({ type: 'desired', replicas: [], current: true, lost });
    } else run({ type: 'desired', replicas: [...committed, ...replicas], current, lost, removed, graces });
  }

  /** Wraps an entry point: sets the time, runs `work`, and returns the resulting effects. */
  const turn = (at: MonoMs, wallNow: WallMs, work: () => void): LocalReplicasEffect[] => {
    now = at;
    wall = wallNow;
    for (const lease of adopted) hold(holder.adopt(lease.key, lease.deadline, now, lease.shortLeaseMs));
    adopted = [];
    work();
    while (stepped) updateRenewals();
    const report = current ? incidents.take(now) : undefined;
    if (report !== undefined) out.push({ type: 'incident', report });
    const effects = out;
    out = [];
    return effects;
  };

  return {
    recordsChanged: (state, tasks, at, wallAt) =>
      turn(at, wallAt, () => {
        hold(holder.recordsChanged(state, now));
        const assigned = new Set([...(state.assignments.get(self)?.values() ?? [])].map((a) => a.taskId));
        const touched = tasks === 'all' || [...tasks].some((t) => ownTasks.has(t) || assigned.has(t));
        if (touched) updateDesired(state);
      }),
    setCurrent: (state, at, wallAt) =>
      turn(at, wallAt, () => {
        current = true;
        wasCurrent = true;
        updateDesired(state);
      }),
    current: () => current,
    shutDown: (state, at, wallAt) =>
      turn(at, wallAt, () => {
        isShuttingDown = true;
        updateDesired(state);
      }),
    leased: () => holder.held().flatMap(({ key, deadline }) => (deadline === undefined ? [] : key)),
    extend: (keys, deadline, at, wallAt) => turn(at, wallAt, () => hold(holder.extend(keys, deadline, now))),
    claimed: () => claimed,
    overloadedAt: () => Math.max(holder.lateAt(), reconcile.crowdedAt()),
    isExtended: holder.isExtended,
    hasAdoptedDeadline: holder.hasAdoptedDeadline,
    heldUntil: holder.heldUntil,
    allowUnlimited: holder.allowUnlimited,
    isUnlimited: holder.isUnlimited,
    setIncarnation: (incarnation) => holder.skipTo(incarnation * SEQS_PER_INCARNATION),
    setLeader: (leader, at, wallAt) =>
      turn(at, wallAt, () => {
        if (leader === null) current = false;
        hold(holder.master(leader, now));
      }),
    runtimeEvent: (event, at, wallAt) => turn(at, wallAt, () => run(event)),
    incidentApplied: (report, at) => incidents.applied(report, at),
    setStarting: (isStarting) => {
      isAgentStarting = isStarting;
    },
    onAck: (from, message, at, wallAt) =>
      turn(at, wallAt, () => {
        // A new release may yet crash, and the rollback takes longer than an ordinary lease.
        const isOnTrial = records !== undefined && trialMsOf(records, self) !== undefined;
        holder.keepAdopted(isAgentStarting || isOnTrial);
        hold(holder.onAck(from, message, now));
      }),
    provenDead: (keys, at, wallAt) =>
      turn(at, wallAt, () => {
        for (const key of keys) {
          const ids = reconcile.replicaIds(key);
          for (const replicaId of ids)
            run({ type: 'exited', replicaId, exitCode: 137, error: 'killed: its lease ran out' });
          if (ids.length === 0) hold(holder.released(key, now));
        }
      }),
    orders: (state, orders, at, wallAt) =>
      turn(at, wallAt, () => {
        if (provisional.take(state, orders)) updateDesired(state);
      }),
    setAlone: () => {
      ranAlone = true;
    },
    endCommitted: (taskId, slot, generation, at, wallAt) =>
      turn(at, wallAt, () => {
        for (const replicaId of reconcile.replicaIds({ taskId, slot, generation }))
          run({ type: 'end-committed', replicaId });
      }),
    tick: (at, wallAt) =>
      turn(at, wallAt, () => {
        hold(holder.tick(now));
        run({ type: 'tick' });
      }),
    nextWake: () =>
      earlier(earlier(holder.nextWake(), reconcile.nextWake()), current ? incidents.nextWake() : undefined),
    facts: () => reconcile.facts(),
  };
}
