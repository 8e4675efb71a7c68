import { ownerOf } from '#core/state/apply-data.ts';
import { partsOfDataSet } from '#model/backups.ts';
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
import { importCommand, importRefusal, type StagedBackup } from '#features/data/backup/core.ts';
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
import { type PathRequest, type ReplacedPath, type SwitchRequest, WHOLE_FOLDER } from './schemas.ts';

// The peer's side of a restore from off-site. The snapshots are downloaded while the tasks still run, and no record refers to them yet.
// The tasks are then stopped, and one `backup.import` makes the snapshots their newest backups. Until that command is committed, a
// failure or a client that disconnects changes nothing. README.md lists the steps.

/** Replaces whole data sets by snapshots that the client has put on this machine. */
export async function switchData(
  ctx: WriterContext,
  { stack, sets, dryRun }: SwitchRequest,
  signal: AbortSignal,
): Promise<ReplacedData> {
  const { slots, tasks } = await checkRestorable(ctx, sets, stack);
  if (dryRun) return { items: [] };
  const sendToHolders = async (): Promise<StagedBackup[]> => {
    const backups: StagedBackup[] = [];
    for (const [i, snapshot] of sets.entries()) {
      const { files, sizeBytes } = ctx.blobs.foreign.snapshots.get(snapshot.root);
      const holders = await storeCopies(ctx, slots[i] as SlotData, snapshot.root, signal);
      backups.push({ ...snapshot, files, sizeBytes, holders });
    }
    return backups;
  };
  const targets = await sendToHolders();
  return await replaceData(ctx, {
    what: `off-site restore of ${stack === undefined ? sets.map(({ set }) => set).join(', ') : `stack ${stack}`}`,
    kind: 'restore',
    stop: stopWavesKeepingEnded(tasks),
    sets: sets.map(({ set }) => set),
    targets,
    readsData: false,
    ...(stack !== undefined && { stack: { isOneInstant: new Set(sets.map(({ at }) => at)).size === 1 } }),
    // Holders keep data that no record refers to for only a few minutes, and stopping the tasks may take longer. Sending it again
    // renews that time, and transfers only what they have dropped.
    stage: async () => importCommands(ctx, await sendToHolders(), signal),
  });
}

/**
 * Replaces one file or folder of a data set by its version in a snapshot. The new backup is the task's newest one with that path
 * exchanged. The client has put a snapshot of that path on this machine.
 */
export async function replacePath(
  ctx: WriterContext,
  { set, path, root, dryRun, partOfDatabase }: PathRequest,
  signal: AbortSignal,
): Promise<ReplacedPath> {
  const { paths } = ctx.blobs;
  const query = { path: inBackup(undefined, path), deletes: true };
  const { slots, tasks } = await checkRestorable(ctx, [{ set }], undefined);
  const [slot] = slots;
  if (slot?.task === undefined) throw new TaskOrgError('not_found', `no task has the data ${set}`);
  // This throws if the path is in none of the task's volumes.
  await partsIn(ctx, slot, signal, query.path);
  return await paths.writing(async () => {
    const source = paths.of({ ...ctx.blobs.foreign.snapshots.get(root), holders: [] });
    // The plan compares with the newest backup, so a preview first brings that up to date.
    const backupWarnings = dryRun ? await refreshNewest(ctx, slot) : [];
    let plan: PathPlan = await planOnNewest(ctx, slot, source, query, signal);
    // A file that the disk has damaged looks unchanged in the backup. Reading the files finds it, and the restore then rewrites it.
    const present = await readPresentFiles(ctx, slot, [{ path: query.path, source }], { delete: true }, signal);
    if (dryRun) {
      const warnings = [...backupWarnings, ...warningsAbout(present.fields), ...plan.warnings];
      const preview = withPresentFiles({ ...plan, warnings }, present);
      return { items: [], plan: preview, cost: await costOfPath(ctx, set, preview) };
    }

    // The snapshot may hold more than the path.
    const ifPartial = partOfDatabase ? undefined : WHOLE_FOLDER;
    const changes = [{ ...query, ifPartial, root: await paths.call('extract', [source], query, signal) }];
    const combineWithNewest = async () => ({ set, ...(await graftOntoNewest(ctx, slot, changes, signal)) });
    const replaced = await replaceData(ctx, {
      what: `off-site restore into ${set}`,
      kind: 'restore',
      stop: stopWavesKeepingEnded(tasks),
      sets: [set],
      targets: [await combineWithNewest()],
      readsData: true,
      // Stopping the task has made a final backup, whose other files must be kept.
      stage: async () => {
        const backup = await combineWithNewest();
        plan = backup.plan;
        return importCommands(ctx, [backup], signal);
      },
    });
    return { ...replaced, plan: withPresentFiles(plan, present) };
  });
}

function warningsAbout({ differing, unread }: Awaited<ReturnType<typeof readPresentFiles>>['fields']): string[] {
  if (differing?.count) return [describeDiffering(differing)];
  return unread === undefined ? [] : [unread];
}

/** Throws if the import would be refused, so that no task is stopped in vain. Returns the slots in the order of `sets`, and the tasks to stop. */
async function checkRestorable(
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
  const obstacle = importRefusal(state, sets, false)?.reason;
  if (obstacle !== undefined) throw new TaskOrgError('refused', `nothing was changed: ${obstacle}`);
  return { slots, tasks };
}

/** This is the last point at which a client that disconnects cancels the restore. */
function importCommands(ctx: WriterContext, sets: readonly StagedBackup[], signal: AbortSignal): Command[] {
  signal.throwIfAborted();
  return [importCommand(metaOf(ctx), sets)];
}
