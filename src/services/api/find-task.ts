import type { Peer } from '../../core/peer/peer.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { taskId } from '../../model/ids.ts';
import type { TaskRecord } from '../../model/records.ts';

const MIN_PART = 6;

/** Finds a task by id, then by name, then by a unique start or end of its id. Throws not_found or invalid_input. */
export function findTask(peer: Pick<Peer, 'state'>, text: string): TaskRecord {
  const { tasks, taskNames } = peer.state();
  const namedId = taskNames.get(text);
  const exact = tasks.get(taskId(text)) ?? (namedId === undefined ? undefined : tasks.get(namedId));
  if (exact) return exact;
  const hits =
    text.length < MIN_PART ? [] : [...tasks.values()].filter(({ id }) => id.startsWith(text) || id.endsWith(text));
  if (hits.length > 1)
    throw new TaskOrgError('invalid_input', `${text} is the start or end of ${hits.length} task ids`, {
      hint: 'give the name: task-org ps -a',
    });
  const [hit] = hits;
  if (hit) return hit;
  throw new TaskOrgError('not_found', `no task ${text}`, { hint: 'task-org ps -a lists them' });
}
