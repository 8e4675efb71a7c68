import { within } from '#model/databases.ts';
import { type TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { Comparison } from '#model/restore-needs.ts';
import { type Difference, firstOfEachKind, type PathPlan } from '#model/snapshot-paths.ts';
import { comparePresent } from '#services/api/present-data.ts';
import type { SlotData } from '#services/api/views-data.ts';
import { isSameVersion } from '#storage/paths/queries.ts';
import { newestIn, type WriterContext } from './import-files.ts';
import type { SnapshotSource } from '#storage/paths/snapshot-paths.ts';

// Reads the files that a restore names. The indexes cannot show that a disk has changed one.

interface Selected {
  readonly path: string;
  readonly source: SnapshotSource;
  readonly exact?: readonly string[] | undefined;
}

export interface PresentFiles {
  /** For the plan. */
  readonly fields: { readonly differing?: Comparison; readonly unread?: string };
  readonly failure?: TaskOrgError;
  /** The differing files that no plan from the indexes has, and the first of them. */
  readonly count: number;
  readonly items: readonly Difference[];
}

export async function readPresentFiles(
  ctx: WriterContext,
  slot: SlotData,
  selected: readonly Selected[],
  request: { readonly differing?: string[]; readonly delete?: boolean },
  signal: AbortSignal,
): Promise<PresentFiles> {
  const pathsOf = ({ path, exact = [] }: Selected): string[] => [path, ...exact.filter((one) => !within([path])(one))];
  const paths = request.differing ?? selected.flatMap(pathsOf);
  let differing: Comparison;
  try {
    if (paths.length === 0) return { fields: {}, count: 0, items: [] };
    differing = await comparePresent(ctx, { set: slot.id, paths }, signal);
  } catch (error) {
    signal.throwIfAborted();
    const failure = toTaskOrgError(error);
    return { fields: { unread: failure.message }, failure, count: 0, items: [] };
  }
  const snapshots = ctx.blobs.paths;
  const items: Difference[] = [];
  for (const path of differing.paths) {
    const { source } = selected.find((one) => within(pathsOf(one))(path)) ?? {};
    const was = await snapshots.call('lookUp', [snapshots.of(newestIn(ctx, slot))], { path }, signal);
    const is = source && (await snapshots.call('lookUp', [source], { path }, signal));
    // The snapshot may lack the file. It then returns to its newest backup, unless it is deleted.
    if (was && (is ? isSameVersion(was, is) : !(source && request.delete))) items.push({ ...was, change: 'changed' });
  }
  return { fields: { differing }, count: items.length + differing.count - differing.paths.length, items };
}

export const withPresentFiles = <T extends PathPlan>(plan: T, present: PresentFiles): T => ({
  ...plan,
  ...present.fields,
  counts: { ...plan.counts, changed: plan.counts.changed + present.count },
  writeBytes: present.items.reduce((sum, { sizeBytes }) => sum + sizeBytes, plan.writeBytes),
  items: firstOfEachKind([...present.items, ...plan.items]),
});
