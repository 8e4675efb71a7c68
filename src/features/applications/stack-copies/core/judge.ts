import type { ClusterView } from '#core/master/cluster-view.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { hasEnded, type SlotRecord, type TaskRecord } from '#model/records.ts';
import { problemOf, reportOf } from '#features/applications/stack-updates/core.ts';

// Reads from the machines' reports whether the services of a copy work.

/** A service without a health check must run for this long. */
const UNCHECKED_MS = 10_000;
/** A service may keep crashing for this long, because a service that it needs may still be starting. */
const CRASH_GRACE_MS = 20_000;
const CRASHES = 3;

/**
 * `preparing`: its machine fetches its image or data, and `unprepared`: it could not. `blocked`: the engine refuses its container.
 * `settling`: it runs, and has no health check. `starting` may still become `failed`.
 */
export type Phase = 'unprepared' | 'failed' | 'blocked' | 'preparing' | 'starting' | 'settling';
const BY_IMPORTANCE: readonly Phase[] = ['unprepared', 'failed', 'blocked', 'preparing', 'starting', 'settling'];

export interface Finding {
  readonly task: TaskRecord;
  readonly phase: Phase;
  readonly text: string;
  /** Its container has been started at least once. */
  readonly hasRun: boolean;
}

export interface Observer extends Pick<ClusterView, 'state' | 'facts' | 'isAlive'> {
  /** The milliseconds since this key was first asked for. */
  elapsed(key: string): number;
}

/** Whether the task may exit with code 0, as a migration does. A service that runs in the real stack must keep running. */
function mayEnd({ state }: Observer, { spec }: TaskRecord): boolean {
  const real = taskNamed(state, spec.copyOf?.task ?? '');
  return real === undefined || real.desired === 'stopped' || hasEnded(real) || spec.restart.policy === 'no';
}

function examine(observer: Observer, task: TaskRecord, slot: SlotRecord): Finding | undefined {
  const fact = reportOf(observer, task, slot);
  const { restarts = 0, startedAt = null, cause, error = '' } = fact ?? {};
  const { state } = slot;
  const hasRun = startedAt !== null || restarts > 0 || ('exitCode' in state && state.exitCode !== null);
  const found = (phase: Phase, text: string): Finding => ({ task, phase, text, hasRun });
  if (state.kind === 'finished') return mayEnd(observer, task) ? undefined : found('failed', 'exited with code 0');
  const text = problemOf(observer, task, slot);
  if (text === undefined) {
    const isUnchecked = fact?.health === 'none' && task.spec.runtime === 'docker' && !task.spec.volumesOnly;
    const isSettling = isUnchecked && observer.elapsed(`running ${task.id} ${restarts}`) < UNCHECKED_MS;
    return isSettling ? found('settling', 'has only just started, and has no health check') : undefined;
  }
  if (state.kind === 'failed') return found(hasRun ? 'failed' : 'blocked', text);
  if (cause?.kind === 'filling' || cause?.kind === 'image-transfer') return found('preparing', error || text);
  if (fact?.state !== 'backoff' && fact?.state !== 'failed') return found('starting', text);
  const isLooping = observer.elapsed(`${fact.state} ${task.id}`) >= CRASH_GRACE_MS;
  if (fact.state === 'failed') return found(isLooping ? (cause ? 'unprepared' : 'blocked') : 'starting', error || text);
  return found(isLooping && restarts >= CRASHES ? 'failed' : 'starting', text);
}

/** What is wrong with the tasks, with the likeliest cause first. A service that waits for another comes after it. */
export function findingsOf(observer: Observer, tasks: readonly TaskRecord[]): Finding[] {
  const depth = ({ task }: Finding): number => task.spec.dependsOn?.length ?? 0;
  return tasks
    .flatMap((task) => task.slots.flatMap((slot) => examine(observer, task, slot) ?? []))
    .sort(
      (a, b) =>
        BY_IMPORTANCE.indexOf(a.phase) - BY_IMPORTANCE.indexOf(b.phase) ||
        Number(b.hasRun) - Number(a.hasRun) ||
        depth(a) - depth(b),
    );
}

/** Whether waiting longer would not help. */
export const isFinal = ({ phase }: Finding): boolean =>
  phase === 'unprepared' || phase === 'failed' || phase === 'blocked';

export const serviceOf = ({ service, copyOf, name }: TaskRecord['spec']): string => service ?? copyOf?.task ?? name;

export const describeFinding = ({ task, text }: Finding): string => `${serviceOf(task.spec)}: ${text}`;
