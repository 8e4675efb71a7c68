import { type Static, Type } from 'typebox';
import { clusterSupports } from '#model/cluster-version.ts';
import { type Generation, sameGeneration } from '#model/generation.ts';
import { namedMachine } from '#model/host-paths.ts';
import type { NodeId, TaskId } from '#model/ids.ts';
import { Closed, GenerationSchema, NodeIdSchema, Str, TaskIdSchema, Whole } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { isInTestStack } from '#model/test-stacks.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';
import { adoptions } from './adoptions.ts';
import { defineCommand, defineRecord } from './descriptors.ts';
import { foldersOf } from '#model/task-mounts.ts';
import { groupOwner } from './groups.ts';
import { peerName } from './peer-name.ts';
import { OK, refused } from './results.ts';
import type { ClusterState } from './types.ts';

// A replica that no other machine would replace need not be frozen when the master is out of reach. Its machine commits a
// record that keeps every other machine from running the slot. ../lease/README.md ("Unlimited leases") has the safety argument.

export const UNLIMITED_LEASE_VERSION = 15;

const Id = Str(256);

const UnlimitedLease = Closed({
  node: NodeIdSchema,
  taskId: TaskIdSchema,
  /** The task's name, so that the record also holds for a task that replaces it. */
  name: Str(256),
  slot: Whole(),
  epoch: Whole(),
});
export type UnlimitedLease = Static<typeof UnlimitedLease>;

/** By an id that is never used again. A record outlives its task. */
export const unlimitedLeases = defineRecord({ prefix: 'unlimited-lease', schema: UnlimitedLease });

/** The records that hold. The removal of their machine voids the others, as does a forced recovery. */
export function unlimitedLeasesInForce(state: ClusterState): [id: string, lease: UnlimitedLease][] {
  const epoch = state.cluster?.epoch ?? 0;
  return [...unlimitedLeases.all(state)].filter(([, lease]) => lease.epoch === epoch && state.peers.has(lease.node));
}

export const unlimitedLeasesOf = (state: ClusterState, node: NodeId): [id: string, lease: UnlimitedLease][] =>
  unlimitedLeasesInForce(state).filter(([, lease]) => lease.node === node);

/** Returns a lookup of the machine that may run a slot without renewals. */
export function unlimitedHolders(state: ClusterState): (task: TaskRecord, slot: number) => NodeId | undefined {
  const byTask = new Map<string, NodeId>();
  const byName = new Map<string, NodeId>();
  for (const [, { node, taskId, name, slot }] of unlimitedLeasesInForce(state)) {
    byTask.set(`${taskId}.${slot}`, node);
    byName.set(`${name}.${slot}`, node);
  }
  return (task, slot) => byTask.get(`${task.id}.${slot}`) ?? byName.get(`${task.spec.name}.${slot}`);
}

/** Whether the task waits for a lost machine, and nothing replaces it with another task meanwhile. `node`: where it runs. */
export function cannotFailOver(state: ClusterState, own: TaskSpec, node?: NodeId): boolean {
  const spec = groupOwner(state, own)?.spec ?? own;
  const isReplaceable = spec.job !== undefined || spec.mode === 'global' || isInTestStack(spec);
  // Its folder task may fail over without it, and has to wait for its lease.
  if (foldersOf(own).length + foldersOf(spec).length > 0) return false;
  // The service that takes its place must be able to fail over from its first moment.
  if (adoptions.get(state, own.stack ?? '')?.phase === 'copying') return false;
  // Another task may be given the address.
  if (isReplaceable || own.oneOff || own.address !== undefined) return false;
  if (spec.onNodeLoss === 'wait') return true;
  const named = namedMachine(spec);
  if (named === undefined || node === undefined) return named !== undefined;
  return [node, peerName(state, node)].some((one) => one.toLowerCase() === named);
}

/** Whether its replicas are frozen while their machine reaches no majority. */
export const needsMajority = (state: ClusterState, spec: TaskSpec): boolean =>
  isExclusive(spec) && !(cannotFailOver(state, spec) && clusterSupports(state, UNLIMITED_LEASE_VERSION));

interface Assignment {
  readonly taskId: TaskId;
  readonly slot: number;
  readonly generation: Generation;
}

export function isAssignedTo(state: ClusterState, key: Assignment, node: NodeId): boolean {
  const slot = state.tasks.get(key.taskId)?.slots[key.slot];
  return slot?.state.kind === 'assigned' && slot.state.node === node && sameGeneration(slot.generation, key.generation);
}

/** Why a slot does not start on another machine than `node`, and how to let it. */
export function describeUnlimitedLease(state: ClusterState, node: NodeId): string {
  const name = peerName(state, node);
  return `it may still run on ${name}; if that machine is switched off: task-org cluster recover --force --dead ${name}`;
}

export const beginUnlimitedLease = defineCommand({
  name: 'unlimited-lease.begin',
  schema: Closed({ id: Id, taskId: TaskIdSchema, slot: Whole(), generation: GenerationSchema }),
  apply: (change, { id, ...key }) => {
    const { state, by: node } = change;
    const { taskId, slot, generation } = key;
    const task = state.tasks.get(taskId);
    const isOpen = isAssignedTo(state, key, node) && generation.epoch === (state.cluster?.epoch ?? 0);
    if (task === undefined || !isOpen || (unlimitedHolders(state)(task, slot) ?? node) !== node)
      return refused('stale', 'the slot is not assigned to that machine');
    if (unlimitedLeases.get(state, id) === undefined)
      unlimitedLeases.put(change, id, { node, taskId, name: task.spec.name, slot, epoch: generation.epoch });
    return OK;
  },
});

/** Proposed by the holder, or for a machine that an operator has named dead. It also deletes the records that are void. */
export const endUnlimitedLeases = defineCommand({
  name: 'unlimited-lease.end',
  affectsPlacement: true,
  schema: Closed({ ids: Type.Array(Id, { maxItems: 4096 }) }),
  apply: (change, { ids }) => {
    const kept = new Set(unlimitedLeasesInForce(change.state).map(([id]) => id));
    for (const id of ids) kept.delete(id);
    for (const id of [...unlimitedLeases.all(change.state).keys()].sort())
      if (!kept.has(id)) unlimitedLeases.delete(change, id);
    return OK;
  },
});
