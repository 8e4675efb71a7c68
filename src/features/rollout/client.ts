import { Poll } from '../../terminal/poll.ts';
import type { ApiClient } from '../../client/api-client.ts';
import { TaskOrgError } from '../../model/errors.ts';
import type { TaskView } from '../../services/api/schemas.ts';
import { note } from '../../terminal/output.ts';

const POLL_MS = 200;

/** Follows a task's latest update to its end. Throws if it failed, or made no progress for `timeoutMs`. */
export async function waitForUpdate(client: ApiClient, id: string, timeoutMs: number): Promise<void> {
  for (const poll = new Poll(POLL_MS, timeoutMs); ; await poll.pause()) {
    const task = await client.get<TaskView>(`/v1/tasks/${encodeURIComponent(id)}`).catch((error: unknown) => {
      // It may have removed itself.
      if (error instanceof TaskOrgError && error.code === 'not_found') return undefined;
      throw error;
    });
    if (task?.update === undefined || task.update.status === 'completed') return;
    const { status, message, updated } = task.update;
    const hint = `task-org history ${task.name}; task-org why ${task.name}`;
    if (status !== 'updating' && status !== 'rolling-back')
      throw new TaskOrgError('runtime_failed', `update of ${task.name} ${status.replace('-', ' ')}: ${message}`, {
        hint,
      });
    const progress = `${task.name}: ${status.replace('-', ' ')}, ${updated} of ${task.slots.length} replicas`;
    if (poll.isNew(progress)) {
      note(progress);
      poll.restart();
    }
    if (poll.isOverdue)
      throw new TaskOrgError('timeout', `${progress}: no progress for ${timeoutMs / 1000} s; the update continues`, {
        hint,
      });
  }
}
