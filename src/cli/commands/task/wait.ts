import type { ApiClient } from '../../../client/api-client.ts';
import { ignoreNotFound, TaskOrgError } from '../../../model/errors.ts';
import type { SubmitView, TaskView, VerdictView } from '../../../services/api/schemas.ts';
import { note } from '../../../terminal/output.ts';
import { Poll } from '../../../terminal/poll.ts';
import { warnOfTaskFaults } from '../fault-warnings.ts';

const POLL_MS = 100;

/** A replica that fails at startup may be reported as `running` for an instant, so it must run this long. */
const STEADY_MS = 1000;

/** Waits until a master has settled a published task. Throws refused with its reason, or timeout. */
export async function waitForVerdict(client: ApiClient, { id, name }: SubmitView, timeoutMs: number): Promise<void> {
  for (const poll = new Poll(POLL_MS, timeoutMs); ; await poll.pause()) {
    const { verdict, reason } = await client.get<VerdictView>(`/v1/submissions/${encodeURIComponent(id)}`);
    // A removal with a reason is automatic: the task was accepted and has already run.
    if (verdict === 'accepted' || (verdict === 'removed' && reason !== '')) return;
    if (verdict === 'refused' || verdict === 'removed')
      throw new TaskOrgError('refused', `task ${name} was ${verdict}${reason ? `: ${reason}` : ''}`);
    if (poll.isOverdue)
      throw new TaskOrgError('timeout', `task ${name} is kept, but no master has taken it up yet`, {
        hint: 'task-org cluster status',
      });
  }
}

/** True once every replica is older than `STEADY_MS`. Where the clocks differ by more than that it is true at once. */
const isSteady = (task: TaskView): boolean =>
  task.slots.every(({ startedAt }) => startedAt === null || Math.abs(Date.now() - startedAt) >= STEADY_MS);

const runsDespiteFault = ({ state, slots }: TaskView): boolean =>
  state === 'degraded' && slots.some(({ fault }) => fault) && slots.every((s) => /^(running|finished)$/.test(s.state));

/** Whether an `autoRemove` task has run successfully. Throws if the task was removed in any other way. */
async function finishedAndRemoved(client: ApiClient, id: string): Promise<boolean> {
  const { verdict, reason } = await client.get<VerdictView>(`/v1/submissions/${encodeURIComponent(id)}`);
  if (verdict !== 'removed') return false;
  if (reason === 'finished') return true;
  throw new TaskOrgError('runtime_failed', `task ${id} ${reason === '' ? '' : `${reason} and `}was removed`, {
    hint: 'task-org events',
  });
}

/** Waits until the task runs steadily (or has ended well), saying what it waits for when that changes. */
export async function waitForTask(client: ApiClient, id: string, timeoutMs: number): Promise<TaskView | undefined> {
  let failure: { readonly generations: string; readonly since: number } | undefined;
  for (const poll = new Poll(POLL_MS, timeoutMs); ; await poll.pause()) {
    // The master may have accepted the task before this peer has applied it.
    const task = await client.get<TaskView>(`/v1/tasks/${encodeURIComponent(id)}`).catch(ignoreNotFound);
    if (task === undefined && (await finishedAndRemoved(client, id))) return undefined;
    if (task?.state === 'finished' || (task?.state === 'running' && isSteady(task))) return task;
    if (task !== undefined && runsDespiteFault(task) && isSteady(task)) {
      warnOfTaskFaults([task]);
      return task;
    }
    const failed = task?.slots.filter((s) => s.state === 'failed') ?? [];
    const generations = failed.map((s) => s.generation).join();
    if (failure?.generations !== generations) failure = { generations, since: Date.now() };
    // A replica that could not start may be about to move to another machine.
    const isFinal = failed.some((s) => s.exitCode !== null) || Date.now() - failure.since >= STEADY_MS;
    if (task?.state === 'failed' && isFinal)
      throw new TaskOrgError('runtime_failed', `task ${task.name} failed: ${task.error}`, {
        hint: `task-org logs ${task.name}`,
      });
    const words = task ? `${task.state}${task.error ? `: ${task.error}` : ''}` : 'waiting for the record';
    if (poll.isNew(words) && process.stderr.isTTY) note(`${task?.name ?? id}: ${words}`);
    if (poll.isOverdue)
      throw new TaskOrgError(
        'timeout',
        `task ${task?.name ?? id} does not run after ${Math.round(timeoutMs / 1000)} s (${words})`,
        { hint: `task-org why ${task?.name ?? id}` },
      );
  }
}
