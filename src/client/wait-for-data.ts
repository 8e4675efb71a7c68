import { TaskOrgError } from '#model/errors.ts';
import type { OnProgress } from '#model/progress.ts';
import type { SlotView, TaskView } from '#services/api/schemas.ts';

// A restore only records which data a task gets. The task's machine writes that data at the next start, which can take hours.

const POLL_MS = 200;
/** A machine retries a failure, and one such as a busy peer passes within this time. */
const FAILING_MS = 10_000;
/** The longest wait for a task that neither starts nor gets its data. */
const IDLE_MS = 30_000;

const hasStarted = ({ state, startedAt, exitCode }: SlotView): boolean =>
  state === 'running' || state === 'finished' || startedAt !== null || exitCode !== null;

type TaskReader = (name: string) => Promise<TaskView | undefined>;

/** The stopped task that this one waits for, directly or through other tasks. */
export async function stoppedDependency(readTask: TaskReader, task: TaskView): Promise<string | undefined> {
  const seen = new Set<string>();
  for (let one: TaskView | undefined = task; one !== undefined;) {
    const [cause] = one.slots.flatMap((slot) => (slot.cause?.kind === 'dependency' ? slot.cause : []));
    if (cause === undefined || seen.has(cause.task)) break;
    seen.add(cause.task);
    one = await readTask(cause.task);
    if (cause.isBlocked && one?.desired === 'stopped') return cause.task;
  }
  return undefined;
}

/**
 * Waits until the replicas of these data sets (TASK.SLOT) have started on their restored data, however long that data takes to
 * write. Returns a sentence for each that has not started. Throws runtime_failed if a machine cannot write the data.
 */
export async function untilStartedOnData(
  readTask: TaskReader,
  sets: readonly string[],
  onProgress: OnProgress,
): Promise<string[]> {
  const notStarted: string[] = [];
  let activeAt = Date.now();
  for (const set of sets) {
    const name = set.replace(/\.\d+$/, '');
    let [shown, failedAt] = ['', Infinity];
    for (; ; await new Promise((resolve) => setTimeout(resolve, POLL_MS))) {
      const task = await readTask(name);
      const slot = task?.slots.find((one) => `${name}.${one.slot}` === set);
      if (slot === undefined || task?.desired !== 'running') {
        notStarted.push(`${set} is stopped, and gets the data at its next start.`);
        break;
      }
      const kind = slot.cause?.kind;
      if (kind !== 'filling' && kind !== 'fill-failed' && hasStarted(slot)) break;
      const stopped = await stoppedDependency(readTask, task);
      if (stopped !== undefined) {
        notStarted.push(`${set} waits for a stopped task, and gets the data after task-org start ${stopped}.`);
        break;
      }
      // The cause of a failure stays during the next attempt.
      const hasFailed = kind === 'fill-failed' && slot.state !== 'starting';
      if (hasFailed) failedAt = Math.min(failedAt, Date.now());
      if (hasFailed && (slot.state === 'failed' || Date.now() - failedAt >= FAILING_MS))
        throw new TaskOrgError('runtime_failed', `${set} cannot get its data on ${slot.node}: ${slot.error}`, {
          hint: `the machine keeps trying; task-org why ${name} shows its attempts`,
        });
      if (slot.error !== shown && slot.error !== '' && slot.state !== 'pending') onProgress(`${set}: ${slot.error}`);
      shown = slot.error;
      if (kind === 'filling' || kind === 'fill-failed') activeAt = Date.now();
      else if (slot.state === 'failed' || Date.now() - activeAt >= IDLE_MS) {
        notStarted.push(`${set} has not started (${slot.error || slot.state}), and gets the data when it does.`);
        break;
      }
    }
  }
  return notStarted;
}
