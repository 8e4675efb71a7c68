import { groupOwner } from '#core/state/groups.ts';
import { hostPathUses } from '#core/state/host-path-data.ts';
import { partsOfDataSet } from '#model/backups.ts';
import { dataLocation } from '#core/state/data-location.ts';
import type { ClusterState } from '#core/state/types.ts';
import type { TaskRecord } from '#model/records.ts';
import type { OffsiteCoverageView } from '#model/offsite-views.ts';
import { type Snapshot, type Target, targets } from '../model.ts';
import { CLOCK_SKEW_MS, staleAfterMs } from './schedule.ts';
import { isStale } from './status.ts';

// What the newest snapshots hold of a task or schedule, from the records alone. In doubt it is not covered.

type Gap = Pick<Snapshot['gaps'][number], 'dataAt' | 'reason'>;

interface Subject {
  /** The names under which a snapshot lists its gaps. */
  readonly names: readonly string[];
  readonly createdAt: number;
  /** A gap that every snapshot has. */
  readonly gap?: Gap;
}

export interface Coverage {
  ofTask(task: TaskRecord): OffsiteCoverageView;
  ofSchedule(name: string, addedAt: number): OffsiteCoverageView;
}

const UNLISTED: Gap = { dataAt: null, reason: 'the snapshot lacks the data of too many tasks to list them' };
const none = (reason: string): OffsiteCoverageView => ({
  state: 'none',
  target: null,
  snapshotAt: null,
  dataAt: null,
  reason,
});

/** The location was emptied, or its disk is not mounted. A later run that succeeds shows that it is back. */
function isNotFound({ results }: Target): boolean {
  const conclusive = results.find(({ kind, error }) => kind !== 'prune' && (!error || error.code === 'not_found'));
  return conclusive?.error !== undefined;
}

function coverageAt(target: Target, { names, createdAt, gap }: Subject, wall: number): OffsiteCoverageView | undefined {
  const { snapshot } = target;
  if (snapshot === undefined || createdAt > snapshot.dataAt) return undefined;
  const gaps: Gap[] = [gap ?? [], snapshot.gaps.filter(({ task }) => names.includes(task))].flat();
  if (snapshot.moreGaps && gaps.length < names.length) gaps.push(UNLISTED);
  const [{ dataAt, reason } = { dataAt: snapshot.dataAt, reason: '' }] = gaps.sort(
    (a, b) => (a.dataAt ?? 0) - (b.dataAt ?? 0),
  );
  const view = { target: target.name, snapshotAt: snapshot.dataAt, dataAt, reason };
  if (isNotFound(target))
    return { ...view, state: 'not-found', reason: `the last run found no snapshots at ${target.name}` };
  if (target.check?.problems.length && !target.check.isNewestIntact)
    return { ...view, state: 'damaged', reason: `${target.name} is damaged` };
  if (dataAt === null) return { ...view, state: 'incomplete' };
  return { ...view, state: isStale(target, wall) || wall - dataAt > staleAfterMs(target) ? 'stale' : 'ok' };
}

/** Higher is better: a whole snapshot, then one that is not in doubt, then a fresh one. A time in the future says nothing. */
function rank({ state, dataAt, snapshotAt }: OffsiteCoverageView, wall: number): number[] {
  const at = dataAt ?? snapshotAt ?? 0;
  return [
    Number(dataAt !== null),
    Number(state !== 'damaged' && state !== 'not-found'),
    at > wall + CLOCK_SKEW_MS ? 0 : at,
  ];
}

export function coverageOf(state: ClusterState, wall: number): Coverage {
  const all = [...targets.all(state).values()].sort((a, b) => (a.name < b.name ? -1 : 1));

  function compare(a: OffsiteCoverageView, b: OffsiteCoverageView): number {
    const ofA = rank(a, wall);
    return rank(b, wall).reduce((order, value, i) => order || value - (ofA[i] ?? 0), 0);
  }

  function best(subject: Subject): OffsiteCoverageView {
    if (all.length === 0) return none('there is no off-site target');
    const [view] = all.flatMap((target) => coverageAt(target, subject, wall) ?? []).sort(compare);
    return (
      view ??
      none(
        all.some(({ snapshot }) => snapshot)
          ? 'created after the newest snapshot'
          : 'this cluster has written no snapshot yet',
      )
    );
  }

  return {
    ofSchedule: (name, addedAt) => best({ names: [`schedule/${name}`], createdAt: addedAt }),
    ofTask(task) {
      if (task.spec.oneOff) return none('a one-off task is not backed up');
      // A member's data is in its owner's backups.
      const both = [task, groupOwner(state, task.spec) ?? []].flat();
      const paths = both.flatMap((one) => dataLocation(state, one).leftBehind);
      const hostPaths = hostPathUses(state, task);
      return best({
        names: [...both.map(({ spec }) => spec.name), ...hostPaths.map(({ set }) => partsOfDataSet(set).taskName)],
        createdAt: Math.max(...both.map(({ acceptedAt }) => acceptedAt)),
        ...(paths.length > 0 && { gap: { dataAt: null, reason: `no backup of ${[...new Set(paths)].join(', ')}` } }),
      });
    },
  };
}
