import { logHasReached } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import type { NodeId } from '#model/ids.ts';
import { OPERATIONS_VERSION, type OperationKind } from '#model/operations.ts';
import { Closed, Str } from '#model/record-schemas.ts';
import type { TaskRecord } from '#model/records.ts';
import { lastHolder } from './apply-slots.ts';
import { addEvent } from './change.ts';
import { dataLocation } from './data-location.ts';
import { defineCommand } from './descriptors.ts';
import { groupOwner } from './groups.ts';
import { CONFLICTS } from './operation-conflicts.ts';
import { machineOperations, movesIn } from './planned-moves.ts';
import { replacementId, replacementOperations } from './replacements.ts';
import { OK, type Refusal, refused } from './results.ts';
import type { Claim, ClusterState, Operation } from './types.ts';

// Lists the long operations, and decides whether another may begin. README.md ("Operations") has the rules.

/** Leaves out the moves that have not begun, since finding those reads every slot. */
const operationsOf = (state: ClusterState, isWanted = (_: OperationKind): boolean => true): Operation[] => [
  ...replacementOperations(state),
  ...(isWanted('move') ? movesIn(state, state.closedSlots.values()) : []),
  ...machineOperations(state),
  ...state.catalog.hooks.flatMap(({ operations }) =>
    operations && isWanted(operations.kind) ? operations.list(state) : [],
  ),
];

const byId = (a: Operation, b: Operation): number => (a.id < b.id ? -1 : 1);

export const listOperations = (state: ClusterState): Operation[] =>
  [...operationsOf(state), ...movesIn(state, state.openSlots.values())].sort(byId);

/** A member of a group stops and moves with its owner, and has its data there. */
export function tasksIn(state: ClusterState, { stack, tasks = [] }: Claim): TaskRecord[] {
  const ofStack = stack === undefined ? [] : [...state.tasks.values()].filter(({ spec }) => spec.stack === stack);
  const named = tasks.flatMap((id) => state.tasks.get(id) ?? []);
  return [...new Set([...ofStack, ...named, ...named.flatMap(({ spec }) => groupOwner(state, spec) ?? [])])];
}

/** The machines that run the task, or count as a copy of its replicated volume. */
const machinesOf = (state: ClusterState, task: TaskRecord): (NodeId | undefined)[] =>
  task.slots.flatMap((slot) => {
    const data = dataLocation(state, task, slot);
    const copies = data.kind === 'replicated' ? data.inSync : [];
    const active = copies.filter((node) => state.peers.get(node)?.availability === 'active');
    return 'exitCode' in slot.state ? active : [lastHolder(task, slot), ...active];
  });

function overlaps(state: ClusterState, a: Claim, b: Claim): boolean {
  if (a.stack !== undefined && a.stack === b.stack) return true;
  const [ofA, ofB] = [tasksIn(state, a), tasksIn(state, b)];
  const isOnMachineOf = (one: Claim, tasks: TaskRecord[], { machines = [] }: Claim): boolean =>
    machines.length > 0 &&
    [one.driver, ...tasks.flatMap((task) => machinesOf(state, task))].some((node) => node && machines.includes(node));
  return ofA.some((task) => ofB.includes(task)) || isOnMachineOf(a, ofA, b) || isOnMachineOf(b, ofB, a);
}

function conflictsOf(state: ClusterState, claim: Claim): Operation[] {
  const keepsOut = (one: Operation): boolean => {
    const conflict = CONFLICTS[claim.kind][one.kind];
    if (conflict === 'never' || !one.hasBegun || one.id === claim.id) return false;
    return (
      conflict === 'always' || ((conflict === 'overlap' || one.isCritical === true) && overlaps(state, claim, one))
    );
  };
  return operationsOf(state, (kind) => CONFLICTS[claim.kind][kind] !== 'never')
    .filter(keepsOut)
    .sort(byId);
}

/** The operation that must end before this one can begin. */
export const conflictOf = (state: ClusterState, claim: Claim): Operation | undefined => conflictsOf(state, claim)[0];

export const describeConflict = ({ what, phase, id }: Operation): string =>
  `the ${what} is under way (${phase}); wait for it, or end it with task-org operation cancel ${id}`;

/** The operation that a command begins. A stop, a removal and a failover begin none, so nothing keeps them out. */
function claimOf(state: ClusterState, command: Command): Claim | undefined {
  switch (command.type) {
    case 'feature':
      return state.catalog.commands.get(command.name)?.begins?.(state, command.body, command.by);
    case 'task.update':
      return { kind: 'rollout', tasks: [command.taskId] };
    case 'task.desire': {
      const starts = command.restart || state.tasks.get(command.taskId)?.desired === 'stopped';
      return command.desired === 'running' && starts ? { kind: 'restart', tasks: [command.taskId] } : undefined;
    }
    case 'slot.move':
      return command.canWait && { kind: 'move', tasks: [command.taskId] };
    case 'peer.update':
      return command.patch.availability === 'drain' ? { kind: 'drain', machines: [command.nodeId] } : undefined;
    default:
      return undefined;
  }
}

/** Runs before each command. Peers of earlier versions refuse only a second machine's turn, and all must apply alike. */
export function operationRefusal(state: ClusterState, command: Command): Refusal | undefined {
  const claim = claimOf(state, command);
  if (claim === undefined) return undefined;
  const conflict = conflictsOf(state, claim).find(
    ({ id, kind }) =>
      !command.commits?.some((own) => id === replacementId(kind, own)) &&
      (logHasReached(state, OPERATIONS_VERSION) || CONFLICTS[claim.kind][kind] === 'always'),
  );
  return conflict && refused('refused', describeConflict(conflict));
}

export const cancelOperation = defineCommand({
  name: 'operation.cancel',
  schema: Closed({ id: Str(256) }),
  apply: (change, { id }) => {
    const operation = listOperations(change.state).find((one) => one.id === id);
    if (operation === undefined) return refused('not_found', 'it has ended');
    const result = operation.cancel?.(change) ?? OK;
    if (result.ok && operation.cancel !== undefined && change.events.length === 0)
      addEvent(change, 'operation.cancelled', id, `the ${operation.what} was cancelled`);
    return result;
  },
});
