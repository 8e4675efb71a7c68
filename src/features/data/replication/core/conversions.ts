import type { ClusterView } from '#core/master/cluster-view.ts';
import { replicaOf } from '#core/master/slots.ts';
import { isReplicationOff, ownsLastingVolumes, withDefaultProtection } from '#core/state/default-protection.ts';
import { dependentsOf } from '#core/state/groups.ts';
import { conflictOf } from '#core/state/operations.ts';
import { activeVolume } from '#core/state/replicated-volumes.ts';
import type { ClusterState } from '#core/state/types.ts';
import { dataSetOf } from '#model/backups.ts';
import type { TaskRecord } from '#model/records.ts';
import type { TaskSpec } from '#model/task-spec.ts';

// Chooses the next existing task that gets the default protection of its volumes.

/** A conversion restarts the task, which must not interrupt its first steps, such as creating a database. */
export const SETTLED_MS = 30_000;

type View = Pick<ClusterView, 'state' | 'facts' | 'isAlive' | 'wall'>;

const runsWhereItCanReplicate = ({ facts }: Pick<View, 'facts'>, { slots }: TaskRecord): boolean =>
  slots.every(({ state }) => !('node' in state) || facts.get(state.node)?.resources.canReplicate === true);

function isSettled({ facts, isAlive, wall }: View, task: TaskRecord): boolean {
  return task.slots.every((slot) => {
    if (slot.state.kind !== 'assigned' || !isAlive(slot.state.node)) return false;
    const replica = replicaOf(facts.get(slot.state.node), task, slot);
    const upMs = Math.abs(wall - (replica?.startedAt ?? wall));
    return replica?.state === 'running' && replica.health !== 'starting' && upMs >= SETTLED_MS;
  });
}

/** A restart would run a one-off command of the group again, or end it. */
const hasOneOff = (state: ClusterState, { spec }: TaskRecord): boolean =>
  dependentsOf(state, spec.name).some((member) => member.spec.oneOff && member.slots[0]?.state.kind === 'assigned');

/** Whether a live machine is filling the task's replicated volume. */
const isFilling = ({ state, isAlive }: View, { spec, slots }: TaskRecord): boolean =>
  spec.replication !== undefined &&
  slots.some(
    ({ slot, state: slotState }) =>
      slotState.kind === 'assigned' &&
      isAlive(slotState.node) &&
      activeVolume(state, dataSetOf(spec.name, slot)) === undefined,
  );

/** Why a task that has volumes is not replicated, although its owner has not chosen that. */
export function whyNotReplicated(
  view: Pick<View, 'state' | 'facts'>,
  task: TaskRecord,
): 'settings' | 'machine' | 'not-yet' | undefined {
  const { state } = view;
  const { spec } = task;
  if (spec.replication !== undefined || !ownsLastingVolumes(state, task) || isReplicationOff(state, spec))
    return undefined;
  if (withDefaultProtection(state, spec, () => true).replication === undefined) return 'settings';
  return runsWhereItCanReplicate(view, task) ? 'not-yet' : 'machine';
}

export interface Conversion {
  readonly task: TaskRecord;
  /** With backups, and with replication if its machines can replicate. */
  readonly spec: TaskSpec;
}

/** The tasks that could be converted now, oldest first. None during another conversion, nor any that an operation concerns. */
export function dueConversions(view: View): Conversion[] {
  const { state } = view;
  const tasks = [...state.tasks.values()];
  const due = tasks.flatMap((task) => {
    if (task.spec.replication !== undefined || task.desired !== 'running' || task.spec.volumesOnly) return [];
    if (task.slots.length === 0 || task.rollout !== undefined || !ownsLastingVolumes(state, task)) return [];
    const spec = withDefaultProtection(state, task.spec, () => runsWhereItCanReplicate(view, task));
    return spec !== task.spec && isSettled(view, task) && !hasOneOff(state, task) ? { task, spec } : [];
  });
  if (due.length === 0 || tasks.some((task) => task.rollout !== undefined && isFilling(view, task))) return [];
  return due
    .filter(({ task: { id, spec } }) => {
      const claim = { kind: 'update', tasks: [id], ...(spec.stack !== undefined && { stack: spec.stack }) } as const;
      return conflictOf(state, claim) === undefined;
    })
    .sort((a, b) => a.task.acceptedIndex - b.task.acceptedIndex);
}
