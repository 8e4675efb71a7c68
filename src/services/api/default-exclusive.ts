import type { ClusterView } from '#core/master/cluster-view.ts';
import { mayFence } from '#core/master/place-on-cluster.ts';
import { isRecord } from '#model/schema-check.ts';
import { isExclusive, type TaskSpec } from '#model/task-spec.ts';

// A worker, such as a scheduler or a queue's consumer, acts without being asked. Two of them would do everything twice.

const servesNobody = (spec: TaskSpec): boolean =>
  spec.ports.length === 0 && spec.domains === undefined && spec.mode !== 'global';

/** Of a spec that `withDefaultExclusivity` has returned, it means that its machines cannot stop it in time. */
export const isWorkerByDefault = (spec: TaskSpec, given: { readonly onPartition?: unknown }): boolean =>
  given.onPartition === undefined && !isExclusive(spec) && servesNobody(spec);

/**
 * Makes a single replica without a port or a domain exclusive, unless its document has `onPartition`. It stays so when it is scaled up,
 * which therefore replaces no replica. Where its machines cannot stop a replica in time, it waits for a lost machine instead.
 */
export function withDefaultExclusivity(
  view: Pick<ClusterView, 'state' | 'facts' | 'isAlive'>,
  spec: TaskSpec,
  document: unknown,
  before: TaskSpec | undefined,
): TaskSpec {
  const given = isRecord(document) ? document : {};
  if (!isWorkerByDefault(spec, given)) return spec;
  const exclusive: TaskSpec = { ...spec, onPartition: 'stop' };
  const wasWorker = before !== undefined && isExclusive(before) && servesNobody(before);
  if (spec.replicas > 1) return wasWorker ? exclusive : spec;
  if (mayFence(view, exclusive)) return exclusive;
  return given.onNodeLoss === undefined ? { ...spec, onNodeLoss: 'wait' } : spec;
}
