import { excludedBy } from '#core/backup/exclusions.ts';
import type { Peer } from '#core/peer/peer.ts';
import type { NodeId } from '#model/ids.ts';
import { DEFAULT_REPLICATION } from '#model/task-replication.ts';
import type { TaskSpec } from '#model/task-spec.ts';

type Sight = Pick<Peer, 'state' | 'facts'>;

/** The machines that can hold a copy of a replicated volume. */
export const copyHolders = (peer: Sight): NodeId[] =>
  [...peer.state().peers.values()]
    .filter(
      ({ nodeId, witness, availability }) =>
        !witness && availability === 'active' && peer.facts().get(nodeId)?.resources.canReplicate === true,
    )
    .map(({ nodeId }) => nodeId);

/** If a task asks for more copies than it can get. With the default it just runs, and gains its copy when a machine joins. */
export function replicationWarnings(peer: Sight, { name, replication, constraints }: TaskSpec): string[] {
  if (replication === undefined) return [];
  const { copies, minCopies } = replication;
  const excluded = excludedBy({ state: peer.state(), facts: peer.facts() }, constraints);
  const machines = copyHolders(peer).filter((id) => !excluded.includes(id)).length;
  if (machines >= copies || (copies === DEFAULT_REPLICATION.copies && machines >= minCopies)) return [];
  const effect = machines === 0 ? 'it cannot start' : machines < minCopies ? 'its writes wait' : 'it runs degraded';
  return [
    `replication of ${name} needs ${copies} machines, but ${machines} can hold a copy, so ${effect}; add a machine, or run task-org doctor on the others`,
  ];
}
