import { within } from '#model/databases.ts';
import { TaskOrgError } from '#model/errors.ts';
import { firstOfEachKind } from '#model/snapshot-paths.ts';
import type { DatabasePlan } from '#storage/paths/databases.ts';
import type { Difference } from '../schemas.ts';
import type { Snapshot } from './snapshots.ts';

/** One path of a restore. `exact` has the files of the databases that go back whole with it. */
export interface Selected {
  readonly path: string;
  readonly source: Snapshot;
  readonly exact?: readonly string[];
}

/** Leaves out each path that another one includes. Throws refused if the two are from different snapshots. */
export function withoutOverlaps<T extends Selected>(all: readonly T[]): T[] {
  const kept: T[] = [];
  for (const one of all.toSorted((a, b) => a.path.length - b.path.length)) {
    const outer = kept.find(({ path, exact = [] }) => within([path, ...exact])(one.path));
    if (outer === undefined) kept.push(one);
    else if (outer.source.root !== one.source.root)
      throw new TaskOrgError('refused', `nothing was changed: ${outer.path} would come from two different backups`, {
        hint: 'select a folder and its files, or the files of a database, in the same backup',
      });
  }
  return all.filter((one) => kept.includes(one));
}

export const sumOf = <T>(all: readonly T[], value: (one: T) => number): number =>
  all.reduce((sum, one) => sum + value(one), 0);

/** The plans must be of paths that do not overlap. Partial databases come first. */
export function mergePlans(plans: readonly DatabasePlan[]): DatabasePlan {
  const count = (change: Difference['change']): number => sumOf(plans, ({ counts }) => counts[change]);
  const databases = plans.flatMap((plan) => plan.databases).sort((a, b) => Number(b.isPartial) - Number(a.isPartial));
  const seen = new Set<string>();
  return {
    counts: { added: count('added'), changed: count('changed'), removed: count('removed') },
    items: firstOfEachKind(plans.flatMap(({ items }) => items)),
    writeBytes: sumOf(plans, ({ writeBytes }) => writeBytes),
    warnings: plans.flatMap(({ warnings }) => warnings),
    databases: databases.filter(({ path }) => !seen.has(path) && seen.add(path)),
  };
}
