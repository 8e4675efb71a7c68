import { ownerOf } from '#core/state/apply-data.ts';
import { type ChunkId, partsOfDataSet } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import type { Command } from '#model/commands.ts';
import { inBackup } from '#model/data-paths.ts';
import { TaskOrgError } from '#model/errors.ts';
import type { TaskRecord } from '#model/records.ts';
import { describeDiffering } from '#model/restore-cost-text.ts';
import type { PathPlan } from '#model/snapshot-paths.ts';
import { expectOk, metaOf } from '#services/api/context.ts';
import { expectStoppable, replaceData } from '#services/api/replace-data.ts';
import { costOfPath } from '#services/api/restore-plan.ts';
import type { ReplacedData } from '#services/api/schemas-data.ts';
import type { SlotData } from '#services/api/views-data.ts';
import { IMPORT_VERSION, importCommand, importRefusal, type StagedBackup } from '#features/data/backup/core.ts';
import {
  graftOntoNewest,
  partsIn,
  planOnNewest,
  readPresentFiles,
  refreshNewest,
  storeCopies,
  withPresentFiles,
  type WriterContext,
} from '#features/data/backup/service.ts';
import { stackTasks } from '#features/applications/compose/model.ts';
import { stopWavesKeepingEnded } from '#features/applications/compose/service.ts';
import type { PathRequest, ReplacedPath, SwitchRequest } from './schemas.ts';

// The peer's side of `offsite restore`. Everything arrives while the tasks still run, and no record names it. One command then
// switches the data, so a failure or a client that leaves before it changes nothing.

export async function switchData(
  ctx: WriterContext,
  { stack, sets, dryRun }: SwitchRequest,
  signal: AbortSignal,
): Promise<ReplacedData> {
  const { slots, tasks } = await prepare(ctx, sets, stack);
  if (dryRun) return { items: [] };
  const storeAll = async (): Promise<StagedBackup[]> => {
    const stored: StagedBackup[] = [];
    for (const [i, one] of sets.entries()) {
      const { files, sizeBytes } = ctx.blobs.foreign.snapshots.get(one.root);
      stored.push({
        ...one,
        files,
        sizeBytes,
        holders: await storeCopies(ctx, slots[i] as SlotData, one.root, signal),
      });
    }
    return stored;
  };
  const targets = await storeAll();
  return await replaceData(ctx, {
    what: `off-site restore of ${stack === undefined ? sets.map(({ set }) => set).join(', ') : `stack ${stack}`}`,
    kind: 'restore',
    stop: stopWavesKeepingEnded(tasks),
    sets: sets.map(({ set }) => set),
    targets,
    readsData: false,
    ...(stack !== undefined && { stack: { isOneInstant: new Set(sets.map(({ at }) => at)).size === 1 } }),
    // The second round sends nothing new. It renews the holders' pins, which last only minutes without a record.
    stage: async () => commit(ctx, await storeAll(), signal),
  });
}

/** Replaces one path by that of a snapshot, which `load` puts on this machine. The path is printable. */
export async function replacePath(
  ctx: WriterContext,
  { set, path: given, dryRun }: Omit<PathRequest, 'root'>,
  load: (path: string) => Promise<{ readonly root: ChunkId }>,
  signal: AbortSignal,
): Promise<ReplacedPath> {
  const { paths } = ctx.blobs;
  const query = { path: inBackup(undefined, given), deletes: true };
  const { slots, tasks } = await prepare(ctx, [{ set }], undefined);
  const [slot] = slots;
  if (slot?.task === undefined) throw new TaskOrgError('not_found', `no task has the data ${set}`);
  await partsIn(ctx, slot, signal, query.path);
  return await paths.writing(async () => {
    const source = paths.of({ ...(await load(query.path)), holders: [] });
    const unsaved = dryRun ? await refreshNewest(ctx, slot) : [];
    let plan: PathPlan = await planOnNewest(ctx, slot, source, query, signal);
    // The restore also rewrites the files that this finds.
    const present = await readPresentFiles(ctx, slot, [{ path: query.path, source }], { delete: true }, signal);
    const { differing, unread } = present.fields;
    if (dryRun) {
      const onDisk = differing?.count ? describeDiffering(differing) : unread;
      const warnings = [...unsaved, ...(onDisk === undefined ? [] : [onDisk]), ...plan.warnings];
      plan = withPresentFiles({ ...plan, warnings }, present);
      return { items: [], plan, cost: await costOfPath(ctx, set, plan) };
    }
    // The snapshot may hold more than the path.
    const changes = [{ ...query, root: await paths.call('extract', [source], query, signal) }];
    const target = { set, ...(await graftOntoNewest(ctx, slot, changes, signal)) };
    const replaced = await replaceData(ctx, {
      what: `off-site restore into ${set}`,
      kind: 'restore',
      stop: stopWavesKeepingEnded(tasks),
      sets: [set],
      targets: [target],
      readsData: true,
      stage: async () => {
        const grafted = await graftOntoNewest(ctx, slot, changes, signal);
        plan = grafted.plan;
        return commit(ctx, [{ set, ...grafted }], signal);
      },
    });
    return { ...replaced, plan: withPresentFiles(plan, present) };
  });
}

/** Refuses what can be foreseen. Returns the data sets in their order, and the tasks to stop. */
async function prepare(
  { driver }: WriterContext,
  sets: Parameters<typeof importRefusal>[1],
  stack: string | undefined,
): Promise<{ slots: SlotData[]; tasks: TaskRecord[] }> {
  expectOk(await driver.readCurrent(), 'restore');
  const state = driver.peer.state();
  const slots = sets.map(({ set: id }) => {
    return { id, set: state.dataSets.get(id), task: ownerOf(state, id)?.task, slot: partsOfDataSet(id).slot };
  });
  const owners = slots.flatMap(({ task }) => task ?? []);
  const tasks = [...new Set([...owners, ...(stack === undefined ? [] : stackTasks(state, stack))])];
  expectStoppable(tasks);
  const obstacle = clusterSupports(state, IMPORT_VERSION)
    ? importRefusal(state, sets, false)?.reason
    : 'some machines run an older release; upgrade them first';
  if (obstacle !== undefined) throw new TaskOrgError('refused', `nothing was changed: ${obstacle}`);
  return { slots, tasks };
}

function commit(ctx: WriterContext, sets: readonly StagedBackup[], signal: AbortSignal): Command[] {
  signal.throwIfAborted();
  return [importCommand(metaOf(ctx), sets)];
}
