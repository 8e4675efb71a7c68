import type { ClusterState } from '#core/state/types.ts';
import { volumeHolds } from '#core/state/volume-holds.ts';
import type { TaskRecord } from '#model/records.ts';
import { isIngress } from '#model/task-network.ts';
import type { TaskView } from '#services/api/schemas.ts';
import { type Look, viewTask } from '#services/api/views.ts';
import { stacks } from '../model.ts';
import type { StackDetail } from '../schemas.ts';
import { isUnhealthy, meets, unhealthyDependency } from '../core/dependencies.ts';

/** A replica that crashes at its start is reported as running for a moment. */
const STEADY_MS = 500;

function progressOf({ peer }: Look, task: TaskRecord, view: TaskView): string {
  if (task.desired === 'stopped') return 'stopped';
  if (isUnhealthy(peer.facts(), task)) return 'unhealthy';
  if (task.update?.status === 'updating' || task.update?.status === 'rolling-back') return 'waiting';
  if (task.slots.some(({ state }) => state.kind === 'failed')) return 'failed';
  const isLost = (slot: number): boolean => view.slots[slot]?.state === 'lost';
  // A global replica on a machine that is down has nowhere else to go.
  const slots = task.slots.filter(
    ({ slot, state }) => state.kind !== 'finished' && !(isLost(slot) && task.spec.mode === 'global'),
  );
  const all = (condition: 'started' | 'healthy'): boolean =>
    slots.every((one) => !isLost(one.slot) && meets(peer.facts(), task, one, condition));
  const isSteady = view.slots.every(
    ({ health, startedAt }) => health === 'healthy' || Math.abs(Date.now() - (startedAt ?? 0)) >= STEADY_MS,
  );
  if (isSteady && all('healthy')) return 'ready';
  return all('started') ? 'started' : 'waiting';
}

/** A service whose task only holds its volumes for a one-off task is listed as it was left: ended, or else stopped. */
function asService(state: ClusterState, task: TaskRecord): TaskRecord {
  const { spec, before } = volumeHolds.get(state, task.id) ?? {};
  if (spec === undefined || before === undefined) return task;
  const slotState = before.ended ?? ({ kind: 'pending', reason: 'stopped' } as const);
  const slots = task.slots.map((slot) => ({ ...slot, state: slotState }));
  return { ...task, spec, slots, desired: before.ended ? before.desired : 'stopped' };
}

export function viewStack(look: Look, name: string, stored: readonly TaskRecord[]): StackDetail {
  const records = stored.map((task) => asService(look.peer.state(), task));
  const {
    revision = 0,
    updatedAt = records[0]?.acceptedAt ?? 0,
    source = '',
  } = stacks.get(look.peer.state(), name) ?? {};
  const views = records.map((task) => {
    const { spec } = task;
    const view = viewTask(look, task);
    const isOwner = spec.volumesOnly || records.some((other) => other.spec.group === spec.name);
    const ingress = spec.ports
      .filter(isIngress)
      .map(({ host, container, protocol }) => `${host}->${container}/${protocol}`);
    const loopbackPorts = spec.ports.filter(({ everyMachine }) => everyMachine);
    const progress = progressOf(look, task, view);
    const awaited = progress === 'waiting' && unhealthyDependency(look.peer.state(), look.peer.facts(), task);
    return {
      ...view,
      service: spec.service ?? spec.oneOff?.service ?? (isOwner ? '' : spec.name),
      ingress,
      ...(loopbackPorts.length > 0 && { loopbackPorts }),
      progress,
      ...(awaited && { unhealthyDependency: awaited.spec.service ?? awaited.spec.name }),
    };
  });
  const oneOffs = views.filter((_, i) => records[i]?.spec.oneOff);
  const tasks = views.filter((view) => !oneOffs.includes(view));
  const byState = Map.groupBy(
    tasks.filter(({ service }) => service !== ''),
    ({ state }) => state,
  );
  const status = [...byState]
    .map(([state, all]) => `${state}(${all.length})`)
    .sort()
    .join(', ');
  const copyOf = tasks[0]?.copyOf;
  return {
    name,
    status,
    revision,
    updatedAt,
    source,
    ...(copyOf && { copyOf }),
    tasks,
    ...(oneOffs.length > 0 && { oneOffs }),
  };
}
