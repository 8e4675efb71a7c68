import { commonInstants } from '#core/backup/instants.ts';
import type { ClusterState } from '#core/state/types.ts';
import {
  type BackupRecord,
  backupOf,
  type ChunkId,
  completedAt,
  type DataSetId,
  dataSetOf,
  newestBackup,
  partsOfDataSet,
} from '#model/backups.ts';
import { formatTime } from '#model/dates.ts';
import { TaskOrgError } from '#model/errors.ts';
import { isActive, type TaskRecord } from '#model/records.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import { findSlot, viewBackups } from '#services/api/views-data.ts';
import type { SnapshotSource } from '#storage/paths/snapshot-paths.ts';
import { dataOwnersOf, stackTasks } from '#features/applications/compose/model.ts';
import { historyOf } from '#features/applications/rolling-updates/core.ts';
import { choosePoint } from '#features/applications/stack-history/core.ts';
import { type Definition, stackAt } from '#features/applications/stack-history/service.ts';
import type { StackHistory } from '#features/data/backup/schemas.ts';
import { chooseBackups, instantAt } from '#features/data/backup/client.ts';
import type { StoredStack } from '#features/data/offsite/service.ts';
import type { TestStackSnapshot, DataChoice } from '../model.ts';
import type { TestStackContext } from './context.ts';

// Chooses the snapshots that a test stack starts from, by the same rules as a restore of the stack.

export interface Chosen {
  readonly snapshot: TestStackSnapshot;
  readonly source: SnapshotSource;
}

export interface ChosenData {
  readonly items: readonly Chosen[];
  /** The moment whose files and images the test stack gets. Undefined: the present ones. */
  readonly atMs: number | undefined;
  /** The stack at the chosen point of its history. */
  readonly definition?: Definition;
  /** The stack as the off-site snapshot of the items has it. Absent if it was down then. */
  readonly saved?: StoredStack;
  readonly notes: readonly string[];
}

const DIFFERENT_MOMENTS = 'its backups are from different moments, so a database may name files that are missing';

/** A test stack runs one replica of each service, so it takes the data of the first. */
const firstSet = (task: string): DataSetId => dataSetOf(task, 0);

/** The data sets of the stack's tasks; after `down`, those that they left. */
function setsOf(state: ClusterState, stack: string): DataSetId[] {
  const tasks = stackTasks(state, stack);
  if (tasks.length === 0) return dataOwnersOf(state, stack).map(firstSet);
  return tasks.flatMap(({ spec }) => (spec.backup === undefined ? [] : firstSet(spec.name)));
}

function inCluster({ blobs }: TestStackContext, set: DataSetId, backup: BackupRecord | undefined): Chosen[] {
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

function newestInCluster(ctx: TestStackContext, stack: string): ChosenData {
  const { peer } = ctx.api.driver;
  const state = peer.state();
  const tasks = stackTasks(state, stack);
  const items = setsOf(state, stack)
    .flatMap((id) => (state.dataSets.has(id) ? { id, kept: viewBackups(peer, findSlot(peer, id)) } : []))
    .filter(({ kept }) => kept.length > 0);
  const instants = commonInstants(items.length > 1 ? items.map(({ id }) => state.dataSets.get(id)) : []).map(
    ({ at, roots, isManual }) => ({ at, backups: [...roots], isManual: isManual === true }),
  );
  const running = tasks.filter(isActive).map(({ spec }) => spec.name);
  const instant = presentInstant(state, tasks, { items, instants, running, warnings: [] });
  const chosen = chooseBackups(items, [], undefined, instant?.backups);
  const isOneInstant = instants.some(({ backups }) => backups.every((id, i) => id === chosen[i]?.id));
  const data = chosen.map(({ set, id }) => ({ set: set as DataSetId, root: id as ChunkId }));
  return {
    items: data.flatMap(({ set, root }) => inCluster(ctx, set, backupOf(state.dataSets.get(set), root))),
    atMs: undefined,
    notes: isOneInstant || chosen.length < 2 || running.length === 0 ? [] : [DIFFERENT_MOMENTS],
  };
}

async function atPoint(
  ctx: TestStackContext,
  stack: string,
  choice: DataChoice,
  signal: AbortSignal,
): Promise<ChosenData> {
  const { api, blobs } = ctx;
  const present = api.driver.peer.state();
  const point = choosePoint(present, stack, choice);
  const partsIn = (backup: BackupRecord) => blobs.paths.call('parts', [blobs.paths.of(backup)], { path: '' }, signal);
  const { data, ...definition } = await stackAt(api, stack, point, partsIn);
  // The project files of a deleted stack are in the trash too.
  const seeds = new Set(
    definition.specs.flatMap(({ volumes }) => volumes.flatMap(({ seed }) => (seed ? firstSet(seed) : []))),
  );
  const files = [...seeds].filter((set) => !present.dataSets.has(set));
  return {
    items: [
      ...data.flatMap(({ set, backup }) => (partsOfDataSet(set).slot === 0 ? inCluster(ctx, set, backup) : [])),
      ...files.flatMap((set) => inCluster(ctx, set, newestBackup(point.state.dataSets.get(set)))),
    ],
    atMs: point.at,
    definition,
    notes: point.isMixed ? [DIFFERENT_MOMENTS] : [],
  };
}

async function fromCluster(
  ctx: TestStackContext,
  stack: string,
  choice: DataChoice,
  signal: AbortSignal,
): Promise<ChosenData> {
  const away = stackTasks(ctx.api.driver.peer.state(), stack).find(({ spec }) => isOffsiteOnly(spec));
  if (away !== undefined)
    throw new TaskOrgError('refused', `the backups of ${away.spec.name} are only off-site`, { hint: 'add --offsite' });
  const isNewest = (choice.point ?? choice.atMs ?? choice.backups) === undefined;
  return isNewest ? newestInCluster(ctx, stack) : await atPoint(ctx, stack, choice, signal);
}

/** The data sets of a stack in a snapshot, and its project files that the cluster lacks. */
const savedSets = (state: ClusterState, { tasks }: StoredStack): DataSetId[] =>
  tasks.flatMap(({ name, seeds = [] }) => [
    firstSet(name),
    ...seeds.map((seed) => firstSet(seed.name)).filter((set) => !state.dataSets.has(set)),
  ]);

/** The target's last snapshot up to `atMs` in which the stack ran, and the last that has any of its present data sets. */
async function atTarget(
  { offsite, api }: TestStackContext,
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
  ctx: TestStackContext,
  stack: string,
  choice: DataChoice,
  signal: AbortSignal,
): Promise<ChosenData> {
  const { offsite } = ctx;
  const { atMs = Number.MAX_SAFE_INTEGER } = choice;
  const targets = typeof choice.offsite === 'string' ? [choice.offsite] : offsite.targets();
  if ((choice.backups ?? choice.point) !== undefined)
    throw new TaskOrgError('invalid_input', 'give a time for an off-site snapshot, and no point or backup');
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
export const chooseData = async (ctx: TestStackContext, stack: string, choice: DataChoice, signal: AbortSignal) =>
  await (choice.offsite === undefined ? fromCluster : fromOffsite)(ctx, stack, choice, signal);
