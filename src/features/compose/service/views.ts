import type { TaskRecord } from '../../../model/records.ts';
import { isIngress } from '../../../model/task-network.ts';
import type { TaskView } from '../../../services/api/schemas.ts';
import { type Look, viewTask } from '../../../services/api/views.ts';
import { stacks } from '../model.ts';
import type { StackDetail } from '../schemas.ts';

function progressOf(task: TaskRecord, view: TaskView): string {
  if (task.desired === 'stopped') return 'stopped';
  if (task.slots.some(({ state }) => state.kind === 'failed')) return 'failed';
  // A global replica on a machine that is down has nowhere else to go.
  const slots = view.slots.filter(
    ({ state }) => state !== 'finished' && !(state === 'lost' && task.spec.mode === 'global'),
  );
  if (slots.every(({ state, health }) => state === 'running' && (health === 'healthy' || health === 'none')))
    return 'ready';
  return slots.every(({ state, restarts }) => state === 'running' || restarts > 0) ? 'started' : 'waiting';
}

export function viewStack(look: Look, name: string, records: readonly TaskRecord[]): StackDetail {
  const {
    revision = 0,
    updatedAt = records[0]?.acceptedAt ?? 0,
    source = '',
  } = stacks.get(look.peer.state(), name) ?? {};
  const tasks = records.map((task) => {
    const { spec } = task;
    const view = viewTask(look, task);
    const isOwner = records.some((other) => other.spec.group === spec.name);
    const ingress = spec.ports
      .filter(isIngress)
      .map(({ host, container, protocol }) => `${host}->${container}/${protocol}`);
    return { ...view, service: spec.service ?? (isOwner ? '' : spec.name), ingress, progress: progressOf(task, view) };
  });
  const byState = Map.groupBy(
    tasks.filter(({ service }) => service !== ''),
    ({ state }) => state,
  );
  const status = [...byState]
    .map(([state, all]) => `${state}(${all.length})`)
    .sort()
    .join(', ');
  return { name, status, revision, updatedAt, source, tasks };
}
