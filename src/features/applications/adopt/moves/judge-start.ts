import type { ServiceView } from '#features/applications/compose/schemas.ts';
import type { AdoptMove } from './journal.ts';

/** A service without a health check counts as up once it has run this long. */
const STEADY_MS = 2000;
/** Services often exit a few times while their database starts. */
const MAX_RESTARTS = 5;

export type StartStatus = { readonly kind: 'up' } | { readonly kind: 'waiting' | 'failed'; readonly reason: string };

export function describeState({ name, service, state, slots, error }: ServiceView): string {
  const states = slots.map((slot) =>
    slot.state === 'running' && slot.health !== 'none' ? `running (${slot.health})` : slot.state,
  );
  return `${service || name}: ${[...new Set(states)].join(', ') || state}${error && `: ${error}`}`;
}

/** Whether the services of an adopted stack have come up. */
export function judgeStart(expected: AdoptMove['tasks'], tasks: readonly ServiceView[], nowMs: number): StartStatus {
  let waiting: string | undefined;
  for (const { name, mustBeHealthy } of expected) {
    const task = tasks.find((one) => one.name === name);
    if (task === undefined) return { kind: 'failed', reason: `${name} was removed` };
    const { progress, slots } = task;
    const failures = ['failed', 'stopped', ...(mustBeHealthy ? ['unhealthy'] : [])];
    if (failures.includes(progress) || slots.some(({ restarts }) => restarts >= MAX_RESTARTS))
      return { kind: 'failed', reason: describeState(task) };
    const isUp =
      (progress === 'ready' || (!mustBeHealthy && progress !== 'waiting')) &&
      slots.every(
        ({ state, health, startedAt }) =>
          state === 'finished' ||
          (state === 'running' &&
            (health === 'healthy' || task.service === '' || Math.abs(nowMs - (startedAt ?? nowMs)) >= STEADY_MS)),
      );
    if (!isUp) waiting ??= describeState(task);
  }
  return waiting === undefined ? { kind: 'up' } : { kind: 'waiting', reason: waiting };
}
