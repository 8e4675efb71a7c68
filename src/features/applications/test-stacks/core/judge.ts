import type { ClusterView } from '#core/master/cluster-view.ts';
import { taskNamed } from '#core/state/task-named.ts';
import { hasEnded, type SlotRecord, type TaskRecord } from '#model/records.ts';
import { shortList } from '#model/short-list.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { problemOf, reportOf } from '#features/applications/stack-updates/core.ts';

// Reads from the machines' reports whether the services of a test stack work.

/** A service without a health check must run for this long. */
const UNCHECKED_MS = 10_000;
/** A service may keep crashing for this long, because a service that it needs may still be starting. */
const CRASH_GRACE_MS = 20_000;
const CRASHES = 3;
const NAMES_SHOWN = 5;

/** In the order in which they explain why a test stack does not work. */
const PHASES = [
  /** Its machine could not get its image or data. */
  'unprepared',
  'failed',
  /** The engine refuses its container. */
  'blocked',
  /** Its machine fetches its image or data. */
  'preparing',
  'crashing',
  'unhealthy',
  /** It runs, and its health check has neither passed nor given up. */
  'checking',
  'starting',
  /** It has only just started, and has no health check. */
  'settling',
] as const;
type Phase = (typeof PHASES)[number];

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
  if (real === undefined || real.desired === 'stopped' || hasEnded(real)) return true;
  // The real migration may be running just now.
  return stackTasks(state, spec.stack ?? '').some((other) =>
    other.spec.dependsOn?.some(({ task, condition }) => task === spec.name && condition === 'completed'),
  );
}

function examine(observer: Observer, task: TaskRecord, slot: SlotRecord): Finding | undefined {
  const fact = reportOf(observer, task, slot);
  const { restarts = 0, startedAt = null, cause, error = '' } = fact ?? {};
  const { state } = slot;
  const hasRun = startedAt !== null || restarts > 0 || ('exitCode' in state && state.exitCode !== null);
  const found = (phase: Phase, text: string): Finding => ({ task, phase, text, hasRun });
  const hasLasted = (what: string, ms: number): boolean => observer.elapsed(`${what} ${task.id}`) >= ms;
  if (state.kind === 'finished') return mayEnd(observer, task) ? undefined : found('failed', 'exited with code 0');
  const text = problemOf(observer, task, slot);
  if (text === undefined) {
    const isUnchecked = fact?.health === 'none' && task.spec.runtime === 'docker' && !task.spec.volumesOnly;
    const isSettling = isUnchecked && !hasLasted(`running ${restarts}`, UNCHECKED_MS);
    return isSettling ? found('settling', 'does not keep running') : undefined;
  }
  if (state.kind === 'failed') return found(hasRun ? 'failed' : 'blocked', text);
  if (cause?.kind === 'filling' || cause?.kind === 'image-transfer') return found('preparing', error || text);
  const restarted = restarts === 0 ? '' : `was restarted ${restarts === 1 ? 'once' : `${restarts} times`}, and `;
  if (fact?.state === 'running') return found(fact.health === 'unhealthy' ? 'unhealthy' : 'checking', restarted + text);
  if (fact?.state === 'failed' && hasLasted('refused', CRASH_GRACE_MS))
    return found(cause ? 'unprepared' : 'blocked', error || text);
  // Its machine retries such a start without end, for example if the backup is damaged.
  if (fact?.state === 'backoff' && !hasRun && hasLasted('refused', CRASH_GRACE_MS)) return found('unprepared', text);
  const isCrashing = fact?.state === 'backoff' && hasLasted('crashing', CRASH_GRACE_MS) && restarts >= CRASHES;
  return found(isCrashing ? 'crashing' : 'starting', text);
}

/** What is wrong with the tasks, with the likeliest cause first. A service that waits for another comes after it. */
export function findingsOf(observer: Observer, tasks: readonly TaskRecord[]): Finding[] {
  const depth = ({ task }: Finding): number => task.spec.dependsOn?.length ?? 0;
  return tasks
    .flatMap((task) => task.slots.flatMap((slot) => examine(observer, task, slot) ?? []))
    .sort(
      (a, b) =>
        PHASES.indexOf(a.phase) - PHASES.indexOf(b.phase) || Number(b.hasRun) - Number(a.hasRun) || depth(a) - depth(b),
    );
}

/** Whether waiting longer would not help. A service may crash for as long as its database is recovering. */
export function isFinal([first, ...others]: readonly Finding[]): boolean {
  if (first?.phase === 'crashing') return !others.some(({ phase }) => phase === 'checking');
  return first?.phase === 'unprepared' || first?.phase === 'failed' || first?.phase === 'blocked';
}

export const serviceOf = ({ service, copyOf, name }: TaskRecord['spec']): string => service ?? copyOf?.task ?? name;

export const describeFinding = ({ task, text }: Finding): string => `${serviceOf(task.spec)}: ${text}`;

/** A start that goes as usual is described without the words of a failure. Empty if all services work. */
export function describeProgress(findings: readonly Finding[]): string {
  const [first] = findings;
  if (first === undefined) return '';
  if (PHASES.indexOf(first.phase) < PHASES.indexOf('unhealthy')) return describeFinding(first);
  const names = findings.flatMap(({ task }) => task.spec.service ?? []).sort();
  return names.length === 0 ? 'starting' : `starting ${shortList(names, NAMES_SHOWN)}`;
}
