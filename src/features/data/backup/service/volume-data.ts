import { readdir } from 'node:fs/promises';
import { openLocalData } from '#adapters/data-dir/local-data.ts';
import { canReuseLocalData, isRolledBack, isSameReplica, type LocalStamp, withNewestBase } from '#core/backup/start.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { epochIdOf } from '#core/state/epoch-id.ts';
import { backupOf, baseOf, type ChunkId, type DataBase, type DataSetId, dataSetOf } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { sameGeneration } from '#model/generation.ts';
import type { OnProgress } from '#model/progress.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import type { Runtime } from '#ports/runtime.ts';
import { backUp, backUpSetAside } from './back-up.ts';
import type { BackupScheduler } from './backup-scheduler.ts';
import { baselineOf, continueFrom, readBaselines, withBaseline } from './baselines.ts';
import { type BackupContext, newestOf } from './context.ts';
import { requireNotBranch } from './final-backup.ts';
import { partsOf, partsToBackUp, withRemovedVolumes } from './image-parts.ts';
import { isBackedUp, isInUse, removeData, wasRemoved } from './orphaned-data.ts';
import { restoreAtRest } from './restore-at-rest.ts';
import { prefetchData, type RestoreOutcome, restoreData } from './restore.ts';
import { saveReplaced } from './restore-in-place.ts';
import type { RestoreReporter } from './restore-reporter.ts';
import { trustedStamp, unknownStamp } from './trusted-stamp.ts';
import { dataOf, inVolume } from './volume-context.ts';
import { memberRoot, moveMembersIn } from './volume-members.ts';

// Moves a slot's data into and out of a replicated volume, always through a recorded backup. `root` is the volume's data directory.

/** The passes of a prefetch end once one was this quick. */
const PREFETCH = { passes: 4, quickMs: 1000 };

interface VolumeStart {
  readonly replica: DesiredReplica;
  readonly runtime: Runtime;
  readonly root: string;
  readonly signal: AbortSignal;
  readonly onProgress: OnProgress;
}

/** The caller of the first six holds the data set's lock, and no replica is running. */
export interface VolumeData {
  /** The replica continues with whatever the volume holds. No backup replaces any of it. */
  resume(start: VolumeStart): Promise<void>;
  /** Returns the backup or branch that has all data of a volume which is to be restored in place, and takes it if need be. */
  saveReplaced(set: DataSetId, root: string, signal: AbortSignal): Promise<ChunkId>;
  /** Fills a volume that holds nothing but a backup. Returns the backup that it then equals. */
  moveIn(start: VolumeStart): Promise<DataBase | undefined>;
  /** Backs the volume up and restores that on this machine's own disk. */
  moveOut(start: VolumeStart): Promise<void>;
  /** Precedes edits of a mounted volume that no replica uses, so that its next backup looks for them. */
  beginEdits(set: DataSetId, root: string, signal: AbortSignal): Promise<void>;
  /** Changes a volume that holds nothing but a backup to the newest one, and returns that. Throws refused if only a start can. */
  restoreAtRest(set: DataSetId, root: string, signal: AbortSignal): Promise<DataBase>;
  /** Backs up a mounted volume that no replica uses, unless that has been done. Returns the backup. A start cancels it. */
  save(set: DataSetId, signal: AbortSignal): Promise<ChunkId | undefined>;
  /** While the replica runs, restores its data into `root`, or without one out of its volume. */
  prefetch(set: DataSetId, root: string | undefined, signal: AbortSignal): Promise<void>;
  /** Deletes the directories that a slot has left for its volume, once a backup has been taken from the volume. */
  removeDirectories(set: DataSetId, signal: AbortSignal): Promise<void>;
  /** The directory for the image volumes of the members of a running owner, if its data has one or is replicated. */
  memberRoot(set: DataSetId, signal: AbortSignal): Promise<string | undefined>;
  /** Keeps what an abandoned copy holds as a branch, unless a backup has all of it or an operator has removed the data. */
  saveAsBranch(set: DataSetId, root: string, signal: AbortSignal): Promise<void>;
  /** Where a path below `root` is in the task's data, and the newest backup that has it. Undefined if it is no part of that data. */
  findInBackups(
    set: DataSetId,
    root: string,
    path: string,
    signal: AbortSignal,
  ): Promise<{ readonly part: string; readonly path: string; readonly backup: ChunkId | undefined } | undefined>;
}

const setOf = ({ spec, slot }: DesiredReplica): DataSetId => dataSetOf(spec.name, slot);

function fromNewest(ctx: BackupContext, replica: DesiredReplica): DesiredReplica {
  const newest = newestOf(ctx, setOf(replica));
  return newest === undefined ? replica : { ...replica, base: baseOf(newest) };
}

const restore = (ctx: BackupContext, { replica, runtime, signal, onProgress }: VolumeStart): Promise<RestoreOutcome> =>
  restoreData(ctx, replica, runtime, signal, onProgress);

/** Stamps the volume for this replica. Returns the stamp, and whether the same replica had the volume before. */
async function stampVolume(
  ctx: BackupContext,
  { replica, runtime, signal }: VolumeStart,
): Promise<[LocalStamp, boolean]> {
  const set = setOf(replica);
  const { taskId, generation } = replica;
  const before = await ctx.local.stamp(set);
  const epochId = epochIdOf(ctx.peer.state().cluster, generation.epoch);
  const isSame = before !== undefined && isSameReplica(replica, epochId, before);
  const parts = withRemovedVolumes(before, await partsOf(ctx, runtime, replica, { stamp: before }, signal));
  const writer = { set, taskId, generation, epochId, parts: partsToBackUp(ctx, replica, parts) };
  const sequence = isSame && { sequence: before.sequence ?? 0 };
  return [await stampForWrites(ctx, before, { ...writer, ...sequence }, signal), isSame];
}

/** Replaces the stamp `before` by one that says that the files may change from now on. */
async function stampForWrites(
  ctx: BackupContext,
  before: LocalStamp | undefined,
  writer: Pick<LocalStamp, 'set' | 'taskId' | 'generation' | 'epochId' | 'parts' | 'sequence'>,
  signal: AbortSignal,
): Promise<LocalStamp> {
  const { set } = writer;
  const state = ctx.peer.state();
  const newest = newestOf(ctx, set);
  // The volume descends from every backup that is recorded, whichever of them its stamp knows, unless its disk has lost writes.
  const hasLostWrites = before !== undefined && newest !== undefined && isRolledBack(before, newest, undefined);
  const parent = hasLostWrites ? before.parent : (newest?.root ?? null);
  const recorded = (before?.root && backupOf(state.dataSets.get(set), before.root)?.root) ?? null;
  const baseline = baselineOf(ctx, before);
  const settled = before?.settled ? recorded : null;
  // The next backup fetches the index of `root`, and needs that of the baseline unless the files equal a backup.
  const root = settled ?? baseline?.root ?? recorded;
  const stamp: LocalStamp = {
    ...writer,
    root,
    parent,
    settled: false,
    ...(parent !== null && { recorded: true }),
    ...(baseline && { baseline }),
  };
  if (before !== undefined && settled !== null) await continueFrom(ctx, before, { ...stamp, root: settled }, signal);
  await ctx.local.write(stamp);
  return stamp;
}

async function holdsAnything({ parts }: LocalStamp): Promise<boolean> {
  for (const { path } of parts) if ((await readdir(path)).length > 0) return true;
  return false;
}

/** Makes the directories on this machine the newest backup, if the replica would have continued with them. */
async function saveDirectories(ctx: BackupContext, start: VolumeStart): Promise<RestoreOutcome | undefined> {
  const { replica, signal } = start;
  const set = setOf(replica);
  const found = await trustedStamp(ctx, set);
  const epochId = epochIdOf(ctx.peer.state().cluster, replica.generation.epoch);
  const isUsed =
    found === undefined ? replica.base === undefined : !found.partial && canReuseLocalData(replica, epochId, found);
  if (!isUsed) return undefined;
  const isSaved = found?.settled === true && found.root === newestOf(ctx, set)?.root;
  const outcome = isSaved ? 'resumed' : await restore(ctx, start);
  let stamp = await ctx.local.stamp(set);
  if (stamp === undefined)
    throw new TaskOrgError('internal', `the data of ${set} has changed during its conversion`, { retryable: true });
  if (newestOf(ctx, set) === undefined && !(await holdsAnything(stamp))) {
    await ctx.local.forget(set);
    return outcome;
  }
  if (!isSaved) {
    requireNotBranch(ctx, set, await backUp(ctx, stamp, undefined, signal));
    stamp = (await ctx.local.stamp(set)) ?? stamp;
  }
  // From here on they are only a restored backup, so that no later start can take them for newer than the volume.
  await ctx.local.write({ ...stamp, partial: true });
  return outcome;
}

export function createVolumeData(
  ctx: BackupContext,
  scheduler: Pick<BackupScheduler, 'backUpNow' | 'lastCapture'>,
  reporter: RestoreReporter,
): VolumeData {
  const report = (replica: DesiredReplica): ((outcome: RestoreOutcome) => void) => {
    const record = reporter.beforeRestore(replica);
    return (outcome) =>
      void record(outcome).catch((error: unknown) => ctx.log.warn({ error: String(error) }, 'restore not reported'));
  };
  const skipsBackups = (set: DataSetId): boolean => isOffsiteOnly(ownerOf(ctx.peer.state(), set)?.task.spec);
  return {
    resume: async (start) => {
      const [, isSame] = await stampVolume(inVolume(ctx, start.root), start);
      if (!isSame) report(start.replica)('replica');
    },
    saveReplaced: async (set, root, signal) => {
      const volume = inVolume(ctx, root);
      return await saveReplaced(volume, await volume.local.stamp(set), signal);
    },
    moveIn: async (start) => {
      const set = setOf(start.replica);
      const assigned = withNewestBase(start.replica, newestOf(ctx, set), ownerOf(ctx.peer.state(), set)?.slot);
      const done = report(assigned);
      const outcome = await saveDirectories(ctx, { ...start, replica: assigned });
      const replica = fromNewest(ctx, assigned);
      await openLocalData(start.root, ctx.log);
      const volume = inVolume(ctx, start.root);
      // An earlier attempt may have restored another backup.
      const earlier = await volume.local.stamp(set);
      if (earlier !== undefined && !earlier.partial)
        await volume.local.write({ ...earlier, partial: true, settled: true });
      const restored = await restore(volume, { ...start, replica });
      const filled = await volume.local.stamp(set);
      if (filled?.root) {
        await volume.trees.markUnchanged(set, filled.root, filled.parts, start.signal);
        const baselines = await readBaselines(volume, { set, stored: undefined }, false, start.signal);
        await volume.local.write(withBaseline(filled, baselines, filled.root));
      }
      await moveMembersIn(volume, start.root, set, replica.base?.root, start.signal);
      const isRestart = replica.base !== undefined && sameGeneration(replica.base.generation, replica.generation);
      if (!isRestart || outcome !== undefined) done(outcome ?? restored);
      return replica.base;
    },
    moveOut: async (start) => {
      const volume = inVolume(ctx, start.root);
      const [stamp] = await stampVolume(volume, start);
      requireNotBranch(ctx, stamp.set, await backUp(volume, stamp, undefined, start.signal));
      // An earlier attempt may have restored it already, and the volume may have been used since.
      const earlier = await ctx.local.stamp(stamp.set);
      if (earlier !== undefined && !earlier.partial && isSameReplica(start.replica, stamp.epochId, earlier))
        await ctx.local.write({ ...earlier, partial: true, settled: true });
      await restore(ctx, { ...start, replica: fromNewest(ctx, start.replica) });
    },
    beginEdits: async (set, root, signal) => {
      const volume = inVolume(ctx, root);
      const before = await volume.local.stamp(set);
      if (before === undefined || before.partial)
        throw new TaskOrgError('refused', `the volume of ${set} is not complete until its task has started`);
      const { taskId, generation, epochId, parts, sequence = 0 } = before;
      await stampForWrites(volume, before, { set, taskId, generation, epochId, parts, sequence }, signal);
    },
    restoreAtRest: (set, root, signal) => restoreAtRest(inVolume(ctx, root), set, root, signal),
    save: (set, outer) =>
      ctx.locks.run(set, outer, async (signal) => {
        const volume = dataOf(ctx, set);
        const stamp = await volume.local.stamp(set);
        if (stamp === undefined || isInUse(ctx, stamp)) return undefined;
        if (stamp.settled && stamp.root !== null && stamp.root === newestOf(ctx, set)?.root) return stamp.root;
        // The first backup of a task that has been removed could not be recorded.
        const isUnwanted = ownerOf(ctx.peer.state(), set) === undefined && newestOf(ctx, set) === undefined;
        if (isUnwanted || skipsBackups(set)) return undefined;
        return (await backUp(volume, stamp, undefined, signal)).root;
      }),
    prefetch: async (set, root, signal) => {
      if (root !== undefined) await openLocalData(root, ctx.log);
      for (let pass = 1; pass <= PREFETCH.passes; pass++) {
        const begun = ctx.clock.mono();
        await scheduler.backUpNow(set);
        await prefetchData(root === undefined ? ctx : inVolume(ctx, root), set, signal, 'soon');
        if (ctx.clock.mono() - begun < PREFETCH.quickMs) break;
      }
    },
    removeDirectories: async (set, signal) => {
      const awaitsBackup = scheduler.lastCapture(set) === undefined && !skipsBackups(set);
      if (awaitsBackup || (await ctx.local.stamp(set))?.partial !== true) return;
      await ctx.locks.run(set, signal, async () => {
        const stamp = await ctx.local.stamp(set);
        if (stamp?.partial) await removeData(ctx, stamp);
      });
    },
    memberRoot: (set, signal) => memberRoot(ctx, set, signal),
    findInBackups: async (set, root, path, signal) => {
      const stamp = await inVolume(ctx, root)
        .local.stamp(set)
        .catch(() => undefined);
      const part = stamp?.parts.find((one) => `${root}${path}/`.startsWith(`${one.path}/`));
      if (part === undefined) return undefined;
      const found = { part: part.name, path: `${root}${path}`.slice(part.path.length) };
      for (const { root: backup } of (ctx.peer.state().dataSets.get(set)?.backups ?? []).toReversed())
        try {
          for await (const _ of ctx.trees.walk(backup, `${found.part}${found.path}`, signal))
            return { ...found, backup };
        } catch {
          // No machine in reach has its index.
        }
      return { ...found, backup: undefined };
    },
    saveAsBranch: async (set, root, signal) => {
      const volume = inVolume(ctx, root);
      const stamp = await volume.local.stamp(set);
      if (stamp === undefined || stamp.partial || wasRemoved(ctx, stamp)) return;
      if (isBackedUp(ctx, stamp)) return;
      // Under the slot's current generation it would become the newest backup.
      const slot = ownerOf(ctx.peer.state(), set)?.slot;
      const isPast = slot !== undefined && slot.generation.g > stamp.generation.g;
      const origin = isPast ? { ...stamp, root: null } : unknownStamp(set, stamp.taskId, stamp.parts);
      await backUpSetAside({ ...ctx, local: volume.local, dataRoot: root }, origin, signal);
    },
  };
}
