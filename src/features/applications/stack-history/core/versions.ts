import { dataSetsOf } from '#core/state/apply-data.ts';
import { dataSetsOfSpecs, eventsOf, presentSpecs, type StackEvent, specsOfEvent } from '#core/state/stack-events.ts';
import type { ClusterState } from '#core/state/types.ts';
import { type DataSetId, hasBackups } from '#model/backups.ts';
import type { TaskSpec } from '#model/task-spec.ts';
import { presentRevision } from '#features/applications/compose/core.ts';
import { dataOwnersOf } from '#features/applications/compose/model.ts';

/** A period in which a stack's definition did not change. It begins after `since`, and includes `until`. */
export interface Version {
  readonly since: number;
  readonly until: number;
  /** Undefined if no event has recorded them, as before an upgrade or a restore of the cluster. Empty if the stack was down. */
  readonly specs: readonly TaskSpec[] | undefined;
  /** Of the stored files. Undefined if the specs are. */
  readonly revision: number | undefined;
  /** Those of its data sets that have backups now. */
  readonly sets: readonly DataSetId[];
  /** The event that ended it. */
  readonly event?: StackEvent;
}

/** Oldest first, and without a gap. The last is the present one. */
export function versionsOf(state: ClusterState, stack: string): Version[] {
  const setsOf = (specs: readonly TaskSpec[]): DataSetId[] =>
    dataSetsOfSpecs(specs).filter((set) => hasBackups(state.dataSets.get(set)));
  const unrecorded = (since: number, until: number, next: readonly TaskSpec[]): Version => {
    const left = dataOwnersOf(state, stack).flatMap((owner) => dataSetsOf(state, owner).map(({ id }) => id));
    return { since, until, specs: undefined, revision: undefined, sets: next.length > 0 ? setsOf(next) : left };
  };
  const events = eventsOf(state, stack);
  const present = presentSpecs(state, stack);
  const versions: Version[] = [];
  for (const [i, event] of events.entries()) {
    const specs = specsOfEvent(state, stack, event);
    const { at, since = at } = event;
    const previous = events[i - 1]?.at ?? Number.NEGATIVE_INFINITY;
    if (since > previous) versions.push(unrecorded(previous, since, specs));
    const revision = events.slice(i).find((one) => one.revision !== undefined)?.revision;
    const sets = setsOf(specs);
    versions.push({ since, until: at, specs, revision: revision ?? presentRevision(state, stack), sets, event });
  }
  const since = events.at(-1)?.at;
  const until = Number.POSITIVE_INFINITY;
  if (since === undefined) return [unrecorded(Number.NEGATIVE_INFINITY, until, present)];
  return [
    ...versions,
    { since, until, specs: present, revision: presentRevision(state, stack), sets: setsOf(present) },
  ];
}
