import type { Peer } from '#core/peer/peer.ts';
import { hasContainerName } from '#model/container-name.ts';
import { hasCode, TaskOrgError } from '#model/errors.ts';
import { taskId } from '#model/ids.ts';
import type { TaskRecord } from '#model/records.ts';

/** Fewest characters of an id taken as its start or end (listings show the end). */
const MIN_PART = 6;
export const isPartOf = (text: string, id: string): boolean =>
  text.length >= MIN_PART && (id.startsWith(text) || id.endsWith(text));

/** Without `facts`, the id of a container finds nothing. */
type Source = Pick<Peer, 'state'> & Partial<Pick<Peer, 'facts'>>;

/** As long as the ids that Docker's listings show. */
const CONTAINER_ID = /^[0-9a-f]{12,64}$/;

function taskOfContainer(peer: Source, id: string): TaskRecord | undefined {
  if (!CONTAINER_ID.test(id)) return undefined;
  const replicas = [...(peer.facts?.().values() ?? [])].flatMap((facts) => facts.copies);
  const replica = replicas.find(({ handle }) => handle.startsWith(id));
  return replica && peer.state().tasks.get(replica.taskId);
}

/** Finds a task by id, by name, by a unique start or end of its id, and then by a container's id. Throws not_found or invalid_input. */
export function findTask(peer: Source, text: string): TaskRecord {
  const { tasks, taskNames } = peer.state();
  const namedId = taskNames.get(text);
  const exact = tasks.get(taskId(text)) ?? (namedId === undefined ? undefined : tasks.get(namedId));
  if (exact) return exact;
  const hits = [...tasks.values()].filter(({ id }) => isPartOf(text, id));
  if (hits.length > 1)
    throw new TaskOrgError('invalid_input', `${text} is the start or end of ${hits.length} task ids`, {
      hint: 'give the name: task-org ps -a',
    });
  const hit = hits[0] ?? taskOfContainer(peer, text);
  if (hit) return hit;
  throw new TaskOrgError('not_found', `no task ${text}`, { hint: 'task-org ps -a lists them' });
}

/** A container of `docker run` is adopted as a project and a service of its own name. */
const isDockerName = ({ name, stack, service }: TaskRecord['spec'], text: string): boolean =>
  text === `${name}-1` || (text === stack && text === service);

/** Like `findTask`, and then by the name that the container of a Compose service has under Docker. */
export function findTaskOrContainer(peer: Source, text: string): TaskRecord {
  try {
    return findTask(peer, text);
  } catch (error) {
    if (!hasCode(error, 'not_found')) throw error;
    const [hit, ...others] = [...peer.state().tasks.values()].filter(
      ({ spec }) => hasContainerName(spec, text) || (spec.service !== undefined && isDockerName(spec, text)),
    );
    if (hit === undefined) throw error;
    if (others.length === 0) return hit;
    throw new TaskOrgError('invalid_input', `${text} is a name of ${others.length + 1} services`, {
      hint: `give the task's name: ${[hit, ...others].map(({ spec }) => spec.name).join(', ')}`,
    });
  }
}
