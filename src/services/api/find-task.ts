import type { Peer } from '../../core/peer/peer.ts';
import { TaskOrgError } from '../../model/errors.ts';
import { taskId } from '../../model/ids.ts';
import type { TaskRecord } from '../../model/records.ts';

const MIN_PART = 6;
/** Listings show this many characters from the end of an id. */
const SHORT_ID = 12;
/** Content ids, hashes and UUIDs. Other ids were chosen with `--id`, and a part of one can look like a task name. */
const GENERATED_ID = /^(bafy[a-z2-7]{55}|[0-9a-f-]{32,})$/i;

/**
 * Finds a task by id, then by name, then by a unique start or end of its id. Throws not_found or invalid_input.
 * Only `read` accepts every part of a chosen id: `rm backup` must not hit the task with the id `backup-2026`.
 * `remove` also refuses text that is the id of one task and the name of another.
 */
export function findTask(
  peer: Pick<Peer, 'state'>,
  text: string,
  purpose: 'read' | 'change' | 'remove' = 'change',
): TaskRecord {
  const { tasks, taskNames } = peer.state();
  const namedId = taskNames.get(text);
  const exact = tasks.get(taskId(text)) ?? (namedId === undefined ? undefined : tasks.get(namedId));
  if (exact && purpose === 'remove' && namedId !== undefined && namedId !== exact.id)
    throw new TaskOrgError('invalid_input', `${text} is the name of one task and the id of task ${exact.spec.name}`, {
      hint: `give ${namedId} for the first, or ${exact.spec.name} for the second`,
    });
  if (exact) return exact;
  const hits =
    text.length < MIN_PART ? [] : [...tasks.values()].filter(({ id }) => id.startsWith(text) || id.endsWith(text));
  if (hits.length > 1)
    throw new TaskOrgError('invalid_input', `${text} is the start or end of ${hits.length} task ids`, {
      hint: 'give the name: task-org ps -a',
    });
  const [hit] = hits;
  if (hit && (purpose === 'read' || GENERATED_ID.test(hit.id) || hit.id.slice(-SHORT_ID) === text)) return hit;
  throw new TaskOrgError('not_found', `no task ${text}`, {
    hint: hit
      ? `if you mean task ${hit.spec.name}, give its name or its whole id, ${hit.id}`
      : 'task-org ps -a lists them',
  });
}
