import { noSuchPath } from '#model/data-paths.ts';
import { databaseWarnings, expectWholeDatabases, withWholeDatabases } from '#model/databases.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isActive } from '#model/records.ts';
import { quoteWord } from '#model/shell-words.ts';
import { mountPointsOf, usersOf } from '#services/api/mount-points.ts';
import { costOfPath } from '#services/api/restore-plan.ts';
import type { SlotData } from '#services/api/views-data.ts';
import {
  graftOntoNewest,
  importIntoSlot,
  newestIn,
  planOnNewest,
  type PresentFiles,
  readPresentFiles,
  refreshNewest,
  withPresentFiles,
  type WriterContext,
} from '#features/data/backup/service.ts';
import { stopWavesKeepingEnded } from '#features/applications/compose/service.ts';
import type { RestorePlan, RestoreRequest } from '../schemas.ts';
import { changesAnything, nestedIn } from '../text.ts';
import { planLive } from './live-plan.ts';
import type { LiveRestores } from './live-restore.ts';
import { expectInVolume, findPlace } from './places.ts';
import { mergePlans, type Selected, withoutOverlaps } from './selection.ts';
import type { Snapshots } from './snapshots.ts';

const LISTED_DATABASES = 20;

export interface FilesContext extends WriterContext {
  readonly snapshots: Snapshots;
  readonly live: LiveRestores;
}

/** One of the request's paths. `given` is the path as the request has it. */
type Wanted = Selected & { readonly given: string };

/** Plans each path against the newest backup. With `wholeDatabases`, a path grows to the databases that it touches. */
async function planEach(
  ctx: FilesContext,
  slot: SlotData,
  all: Wanted[],
  request: RestoreRequest,
  signal: AbortSignal,
) {
  const planOf = ({ source, path, exact }: Wanted) =>
    planOnNewest(ctx, slot, source, { path, exact, deletes: request.delete }, signal);
  const planned = [];
  for (let one of all) {
    let plan = await planOf(one);
    if (request.wholeDatabases && plan.databases.length > 0) {
      one = { ...one, ...withWholeDatabases(one.path, plan.databases) };
      plan = await planOf(one);
    }
    planned.push({ ...one, plan });
  }
  return withoutOverlaps(planned);
}

function wholeDatabaseRemedy(volume: string, { given, source: { view } }: Wanted): string {
  const id = view.kind === 'offsite' ? view.id : view.id.slice(-12);
  return `to restore all of it, run task-org restore ${quoteWord(`${volume}:${given}`)} --backup ${id} --whole-database`;
}

/** Puts files and folders of snapshots back, with at most one restart. `signal` cancels it only until the tasks are stopped. */
export async function restorePaths(
  ctx: FilesContext,
  volume: string,
  request: RestoreRequest,
  signal: AbortSignal,
): Promise<RestorePlan> {
  const { snapshots } = ctx;
  const { peer } = ctx.driver;
  const { slot } = findPlace(peer, volume, request.path);
  const { id: set, task } = slot;
  if (task === undefined)
    throw new TaskOrgError('refused', `the task of ${set} was removed`, {
      hint: 'deploy it again, or download the files',
    });
  const wanted: Wanted[] = [];
  for (const { path: given, backup } of [request, ...(request.also ?? [])])
    wanted.push({
      given,
      path: findPlace(peer, volume, given).path,
      source: await snapshots.find(slot, backup, signal),
    });
  const selected = withoutOverlaps(wanted);
  // A plan would also refuse a missing path, but by its name in the backup, or as a volume that the task has lost.
  for (const { given, path, source } of selected) {
    if (await snapshots.call('lookUp', [source], { path }, signal)) continue;
    expectInVolume(volume, path, given);
    throw noSuchPath(given);
  }
  const points = mountPointsOf(peer.state(), slot.task);
  const nested = selected.flatMap(({ path }) => nestedIn(path, points)).map(({ at }) => at);
  const live = await planLive(ctx, slot, selected, request, signal);
  if (live?.isCertain && !live.keepsEntries) return { ...(await live.carryOut()), nested };
  let files: PresentFiles | undefined;
  if (live?.isCertain) {
    // A file that looks equal may be damaged on the disk. The newest backup may have that damage too.
    files = await readPresentFiles(ctx, slot, selected, request, signal);
    const later = selected.filter(({ source }) => (newestIn(ctx, slot)?.at ?? 0) > source.view.at);
    const { counts } = mergePlans((await planEach(ctx, slot, later, request, signal)).map((one) => one.plan));
    if (files.count + counts.changed === 0) return { ...(await live.carryOut()), ...files.fields, nested };
  }
  const unsaved = await refreshNewest(ctx, slot);
  const each = await planEach(ctx, slot, selected, request, signal);
  const present = files ?? (await readPresentFiles(ctx, slot, each, request, signal));
  let plan = withPresentFiles(mergePlans(each.map((one) => one.plan)), present);
  const { added, changed, removed } = plan.counts;
  const onlyAdds = added > 0 && changed + removed + plan.databases.length + unsaved.length === 0;
  if (live !== undefined && onlyAdds) return { ...(await live.carryOut()), ...present.fields, nested };
  const databases = plan.databases.slice(0, LISTED_DATABASES);
  const splitting = each.find((one) => one.plan.databases.some(({ isPartial }) => isPartial));
  const mixed = splitting ? databaseWarnings(plan.databases, wholeDatabaseRemedy(volume, splitting)) : [];
  const restarts = usersOf(peer.state(), slot.task)
    .filter(isActive)
    .map(({ spec }) => spec.name);
  const isPresent = !changesAnything(plan) && unsaved.length === 0;
  const planned = { set, ...plan, restarts, nested, databases, warnings: [...unsaved, ...mixed] };
  // Only a refusal is expected, as for a stopped task. After a failure it is unknown whether anything needs restoring.
  if (isPresent && present.failure && present.failure.code !== 'refused') throw present.failure;
  if (isPresent) return { ...planned, warnings: [] };
  if (request.dryRun) return { ...planned, cost: await costOfPath(ctx, set, plan) };
  const changes: Parameters<typeof graftOntoNewest>[2][number][] = [];
  for (const one of each) {
    const { source, path, exact } = one;
    const ifPartial = request.partOfDatabase ? undefined : wholeDatabaseRemedy(volume, one);
    // Only this plan sees the database's other files in the snapshot.
    if (ifPartial !== undefined) expectWholeDatabases(one.plan.databases, ifPartial);
    const query = { path, exact, deletes: request.delete };
    changes.push({ ...query, ifPartial, root: await snapshots.call('extract', [source], query, signal) });
  }
  const target = { set, ...(await graftOntoNewest(ctx, slot, changes, signal)) };
  signal.throwIfAborted();
  const done = await importIntoSlot(ctx, task, slot.slot, {
    targets: [target],
    readsData: true,
    restore: { what: `restore of files in ${set}`, stop: stopWavesKeepingEnded([task]) },
    stage: async () => {
      const grafted = await graftOntoNewest(ctx, slot, changes);
      plan = withPresentFiles({ ...grafted.plan, databases }, present);
      return grafted;
    },
  });
  return { set, ...plan, restarts, nested, ...done, warnings: [...mixed, ...(done.warnings ?? [])] };
}
