import type { Peer } from '#core/peer/peer.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { NodeId } from '#model/ids.ts';

type Source = Pick<Peer, 'state' | 'facts' | 'members' | 'leader'>;

/** Whether a restarted agent has heard of the master, and from every live machine that has replicas. */
export function hasCaughtUp(peer: Source): boolean {
  const hasReported = ([node, slots]: [NodeId, ReadonlyMap<string, unknown>]): boolean =>
    peer.members().get(node)?.status === 'dead' ||
    (peer.facts().get(node)?.copies ?? []).filter(({ state, health }) => state !== 'preparing' && health !== 'starting')
      .length >= slots.size;
  return peer.leader() !== null && [...peer.state().assignments].every(hasReported);
}

const isSame = (a: readonly unknown[], b: readonly unknown[]): boolean =>
  a.length === b.length && a.every((value, i) => value === b[i]);

/** Counts the changes of records, except those of backups and events, which are most of an idle cluster's commits. */
export class RecordChanges {
  #applied = -1;
  #records: readonly unknown[] = [];
  #count = 0;

  /** Costs nothing without a commit. Records are replaced and never mutated, so they are compared by identity. */
  count({ applied, cluster, peers, tasks, settings, tables }: ClusterState): number {
    if (applied === this.#applied) return this.#count;
    const records: unknown[] = [cluster];
    for (const table of [peers, tasks, settings, ...tables.values()])
      for (const [key, record] of table) records.push(key, record);
    if (!isSame(records, this.#records)) this.#count++;
    this.#applied = applied;
    this.#records = records;
    return this.#count;
  }
}

/** Notices changes of those records, and of replicas, addresses, faults and membership. Cheap enough to poll. */
export class ClusterChanges {
  readonly #records = new RecordChanges();
  #inputs: readonly unknown[] = [];

  /** Since the last call. `more`: a further value to compare. */
  hasChanged(peer: Source, more?: unknown): boolean {
    const before = this.#inputs;
    const inputs: unknown[] = [this.#records.count(peer.state()), more];
    for (const { copies: replicas, addresses, faults } of peer.facts().values())
      inputs.push(replicas, JSON.stringify(faults), ...addresses);
    for (const { status } of peer.members().values()) inputs.push(status);
    this.#inputs = inputs;
    return !isSame(inputs, before);
  }

  /** The next call reports a change. */
  invalidate(): void {
    this.#inputs = [];
  }
}
