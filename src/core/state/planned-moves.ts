import { peerUpdate } from './apply-cluster.ts';
import { slotMove } from './apply-slots.ts';
import { peerName } from './peer-name.ts';
import { slotLabel } from './preemption.ts';
import type { Change, ClusterState, Operation, SlotRef } from './types.ts';

// Moves, drains and restarts of peers as operations. Their state is in the records of slots and peers.

/** A move begins when its slot is closed. Until then it may wait without a limit, so it keeps nothing out. */
export const movesIn = (state: ClusterState, slots: Iterable<SlotRef>): Operation[] =>
  [...slots].flatMap(({ taskId, slot }): Operation[] => {
    const task = state.tasks.get(taskId);
    const slotState = task?.slots[slot]?.state;
    if (task === undefined || (slotState?.kind !== 'assigned' && slotState?.kind !== 'closed') || !slotState.move)
      return [];
    const [label, from] = [slotLabel(task, slot), peerName(state, slotState.node)];
    const to = slotState.move.to === null ? 'another machine' : peerName(state, slotState.move.to);
    const move = { id: `move:${label}`, kind: 'move', what: `move of ${label}`, tasks: [taskId] } as const;
    if (slotState.kind === 'closed') {
      const ifCancelled = `it has left ${from} already, so the move goes on`;
      return [{ ...move, phase: `from ${from} to ${to}`, hasBegun: true, ifCancelled }];
    }
    const cancel = (change: Change) =>
      slotMove(change, { type: 'slot.move', by: change.by, at: change.at, taskId, slot, to: slotState.node });
    return [{ ...move, phase: `until ${to} can take it`, hasBegun: false, ifCancelled: `it stays on ${from}`, cancel }];
  });

/** Each lasts only while its machine has replicas, so a machine that is gone for good keeps nothing out. */
export const machineOperations = (state: ClusterState): Operation[] =>
  [...state.peers.values()].flatMap(({ nodeId, name, availability, maintenance }): Operation[] => {
    const replicas = state.assignments.get(nodeId)?.size ?? 0;
    if (replicas === 0 || (availability !== 'drain' && maintenance !== 'restart')) return [];
    const scope = { machines: [nodeId], hasBegun: true };
    if (availability !== 'drain') {
      const [what, ifCancelled] = [`restart of the peer on ${name}`, 'it goes on, and ends within a minute'];
      return [{ ...scope, id: `restart:${name}`, kind: 'restart', what, phase: 'its tasks keep running', ifCancelled }];
    }
    const undrain = { type: 'peer.update', nodeId, patch: { availability: 'active' } } as const;
    const drain: Operation = {
      ...scope,
      id: `drain:${name}`,
      kind: 'drain',
      what: `drain of ${name}`,
      phase: `${replicas} ${replicas === 1 ? 'replica is' : 'replicas are'} left`,
      ifCancelled: `${name} takes tasks again, and those that have moved stay where they are`,
      cancel: (change) => peerUpdate(change, { ...undrain, by: change.by, at: change.at }),
    };
    return [drain];
  });
