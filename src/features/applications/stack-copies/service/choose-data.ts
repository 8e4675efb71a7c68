import { commonInstants } from '#core/backup/instants.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import type { ClusterState } from '#core/state/types.ts';
import { backupOf, type ChunkId, completedAt, type DataSetId, dataSetOf, snapshotAt } from '#model/backups.ts';
import { formatTime } from '#model/dates.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { isOffsiteOnly, type TaskSpec } from '#model/task-spec.ts';
import { findSlot, viewBackups } from '#services/api/views-data.ts';
import type { SnapshotSource } from '#storage/paths/snapshot-paths.ts';
import { dataOwnersOf, stackTasks } from '#features/applications/compose/model.ts';
import { historyOf } from '#features/applications/rolling-updates/core.ts';
import type { StackHistory } from '#features/data/backup/schemas.ts';
import { chooseBackups, instantAt } from '#features/data/backup/client.ts';
import type { StoredStack } from '#features/data/offsite/service.ts';
import type { CopySnapshot, DataChoice } from '../model.ts';
import type { CopyContext } from './context.ts';

// Chooses the snapshots that a copy starts from, by the same rules as a restore of the stack.

export interface Chosen {
  readonly snapshot: CopySnapshot;
  readonly source: SnapshotSource;
}

export interface ChosenData {
  readonly items: readonly Chosen[];
  /** The moment whose files and images the copy gets. Undefined: the present ones. */
  readonly atMs: number | undefined;
  /** The stack as the off-site snapshot of the items has it. Absent if it was down then. */
  readonly saved?: StoredStack;
  readonly notes: readonly string[];
}

const DIFFERENT_MOMENTS = 'its backups are from different moments, so a database may name files that are missing';

/** A copy runs one replica of each service, so it takes the data of the first. */
const firstSet = (task: string): DataSetId => dataSetOf(task, 0);

/** The data sets of the stack's tasks; after `down`, those that they left. */
function setsOf(state: ClusterState, stack: string): DataSetId[] {
  const tasks = stackTasks(state, stack);
  if (tasks.length === 0) return dataOwnersOf(state, stack).map(firstSet);
  return tasks.flatMap(({ spec }) => (spec.backup === undefined ? [] : firstSet(spec.name)));
}

function inCluster({ api, blobs }: CopyContext, set: DataSetId, root: string): Chosen[] {
  const backup = backupOf(api.driver.peer.state().dataSets.get(set), root as ChunkId);
  if (backup === undefined) return [];
  const snapshot = { set, root: backup.root, at: completedAt(backup), sizeBytes: backup.sizeBytes };
  return [{ snapshot: { ...snapshot, holders: [...backup.holders] }, source: blobs.paths.of(backup) }];
}

/** The last common instant, unless the stack has been deployed or restored since, or somebody has taken a backup. */
function presentInstant(state: ClusterState, tasks: readonly TaskRecord[], history: StackHistory) {
  const instant = instantAt(history, Number.MAX_SAFE_INTEGER);
  if (instant === undefined || tasks.some((task) => (historyOf(state, task).at(-1)?.at ?? 0) > instant.at))
    return undefined;
  const isSuperseded = history.items.some(({ kept }, i) =>
    kept.some(({ id, at, pinned, restored }) => id !== instant.backups[i] && (restored || (pinned && at > instant.at))),
  );
  return isSuperseded ? undefined : instant;
}

function fromCluster(ctx: CopyContext, stack: string, { atMs, backups: ids = [] }: DataChoice): ChosenData {
  const { peer } = ctx.api.driver;
  const state = peer.state();
  const tasks = stackTasks(state, stack);
  const away = tasks.find(({ spec }) => isOffsiteOnly(spec));
  if (away !== undefined)
    throw new TaskOrgError('refused', `the backups of ${away.spec.name} are only off-site`, { hint: 'add --offsite' });
  const all = setsOf(state, stack).flatMap((id) =>
    state.dataSets.has(id) ? { id, kept: viewBackups(peer, findSlot(peer, id)) } : [],
  );
  // A service that was added later has no backup of that time, and is not in the copy.
  const isLater = ({ id, kept }: (typeof all)[0]): boolean =>
    atMs !== undefined &&
    (ownerOf(state, id)?.task.acceptedAt ?? 0) > atMs &&
    snapshotAt(kept, atMs, completedAt) === undefined;
  const items = all.filter((one) => one.kept.length > 0 && (!isLater(one) || all.every(isLater)));
  const instants = commonInstants(items.length > 1 ? items.map(({ id }) => state.dataSets.get(id)) : []).map(
    ({ at, roots, isManual }) => ({ at, backups: [...roots], isManual: isManual === true }),
  );
  const running = tasks.filter(isActive).map(({ spec }) => spec.name);
  const isNewest = atMs === undefined && ids.length === 0;
  const history = { items, instants, running, warnings: [] };
  const instant = isNewest
    ? presentInstant(state, tasks, history)
    : atMs === undefined
      ? undefined
      : instantAt(history, atMs);
  const chosen = chooseBackups(items, ids, atMs, completedAt, instant?.backups);
  const isOneInstant = instants.some(({ backups }) => backups.every((id, i) => id === chosen[i]?.id));
  const times = chosen.map(completedAt);
  return {
    items: chosen.flatMap(({ set, id }) => inCluster(ctx, set as DataSetId, id)),
    atMs: isNewest ? undefined : times.length > 0 ? Math.max(...times) : atMs,
    notes: isOneInstant || chosen.length < 2 || running.length === 0 ? [] : [DIFFERENT_MOMENTS],
  };
}

/** The data sets of a stack in a snapshot, and its project files that the cluster lacks. */
const savedSets = (state: ClusterState, { tasks }: StoredStack): DataSetId[] =>
  tasks.flatMap(({ name, seeds = [] }) => [
    firstSet(name),
    ...seeds.map((seed) => firstSet(seed.name)).filter((set) => !state.dataSets.has(set)),
  ]);

/** The target's last snapshot up to `atMs` in which the stack ran, and the last that has any of its present data sets. */
async function atTarget(
  { offsite, api }: CopyContext,
  target: string,
  stack: string,
  atMs: number,
  signal: AbortSignal,
) {
  const state = api.driver.peer.state();
  async function itemsOf(sets: readonly DataSetId[]): Promise<Chosen[]> {
    const items: Chosen[] = [];
    for (const set of new Set(sets))
      for (const { at, root, dataKeys } of await offsite.snapshots(target, set, signal))
        items.push({
          snapshot: { set, root, at, sizeBytes: 0, holders: [], target },
          source: { root, dataKeys, fetch: (ids, until) => offsite.chunks(target, ids, until) },
        });
    return items.filter(({ snapshot }) => snapshot.at <= atMs);
  }
  const asOf = (at: number, items: readonly Chosen[]) => ({
    items: items.filter(({ snapshot }) => snapshot.at === at),
    atMs: at,
    notes: [],
  });
  const [saved, kept] = [await offsite.stack(target, stack, atMs, signal), await itemsOf(setsOf(state, stack))];
  return [
    ...(saved ? [{ ...asOf(saved.at, await itemsOf(savedSets(state, saved))), saved }] : []),
    ...(kept.length > 0 ? [asOf(Math.max(...kept.map(({ snapshot }) => snapshot.at)), kept)] : []),
  ];
}

async function fromOffsite(
  ctx: CopyContext,
  stack: string,
  choice: DataChoice,
  signal: AbortSignal,
): Promise<ChosenData> {
  const { offsite } = ctx;
  const { atMs = Number.MAX_SAFE_INTEGER } = choice;
  const targets = typeof choice.offsite === 'string' ? [choice.offsite] : offsite.targets();
  if (choice.backups !== undefined)
    throw new TaskOrgError('invalid_input', 'backups: give a time for an off-site snapshot');
  if (targets.length === 0)
    throw new TaskOrgError('not_found', 'the cluster has no off-site target', { hint: 'task-org offsite add --help' });
  const found: (ChosenData & { readonly atMs: number })[] = [];
  for (const target of targets) found.push(...(await atTarget(ctx, target, stack, atMs, signal)));
  const [newest] = found.sort((a, b) => b.atMs - a.atMs);
  if (newest === undefined) {
    const when = choice.atMs === undefined ? '' : ` from ${formatTime(choice.atMs)} or earlier`;
    throw new TaskOrgError('not_found', `there is no off-site snapshot of stack ${stack}${when}`, {
      hint: `task-org restore --stack ${stack} --offsite lists them`,
    });
  }
  return newest;
}

/** Throws not_found if there is no such backup. */
export const chooseData = async (ctx: CopyContext, stack: string, choice: DataChoice, signal: AbortSignal) =>
  choice.offsite === undefined ? fromCluster(ctx, stack, choice) : await fromOffsite(ctx, stack, choice, signal);

/** The backups of that time of the tasks that the stack had then, and has no longer. */
export function ofFormerTasks(
  ctx: CopyContext,
  { items, atMs, saved }: ChosenData,
  specs: readonly TaskSpec[],
): Chosen[] {
  if (atMs === undefined || saved !== undefined || items.some(({ snapshot }) => snapshot.target !== undefined))
    return [];
  return specs.flatMap(({ name }) => {
    const set = firstSet(name);
    const { backups = [] } = ctx.api.driver.peer.state().dataSets.get(set) ?? {};
    const last = backups.findLast((one) => completedAt(one) <= atMs);
    return last === undefined || items.some(({ snapshot }) => snapshot.set === set)
      ? []
      : inCluster(ctx, set, last.root);
  });
}
