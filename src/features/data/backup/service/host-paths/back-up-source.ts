import { constants, open, readlink } from 'node:fs/promises';
import { basename } from 'node:path';
import { readMounts } from '#adapters/host/mounts.ts';
import { sameValue } from '#core/state/stable.ts';
import { type BackupRecord, type ChunkId, MIN_SPAN_MS, type TakenBackup } from '#model/backups.ts';
import { TaskOrgError } from '#model/errors.ts';
import { HOST_PATH_PART } from '#model/host-path-backups.ts';
import type { TreeSelection } from '#ports/data-trees.ts';
import { commit } from '#services/commit.ts';
import { mountOf } from '#features/applications/host-access/service.ts';
import { commitHostPathBackup, declareHostPath } from '#features/data/backup/core-host-paths.ts';
import { type BackupContext, commandMeta, newestOf } from '../context.ts';
import { type Pausable, pauseTogether } from '../group-writers.ts';
import { withLoss } from '../measure-loss.ts';
import { MAX_PAUSE_MS } from '../snapshots.ts';
import { checkStillHeld, storeBackup } from '../store-backup.ts';
import { chooseReceivers } from './holders.ts';
import { directoryOf, type Source } from './sources.ts';

// One backup of a host path: a scan, and only if that finds a change, a snapshot, its transfer and its record.

const LIST_TIMEOUT_MS = 10_000;

/** What one backup leaves for the next. It is kept in memory only. */
export interface Memory {
  /** The snapshot that the scan cache describes. */
  root?: ChunkId;
  /** Of the files just before the backup `root` was taken. Set once that is recorded. */
  fingerprint?: string | undefined;
}

export interface Outcome {
  readonly backup: BackupRecord;
  readonly scanMs: number;
  readonly pauseMs: number;
}

export async function backUpSource(
  ctx: BackupContext,
  source: Source,
  { memory, mayReplaceHolders }: { readonly memory: Memory; readonly mayReplaceHolders: boolean },
  signal: AbortSignal,
): Promise<Outcome> {
  const { set, record } = source;
  const { clock, peer } = ctx;
  await declare(ctx, source);
  // All reads go through this descriptor, so neither an unmount nor a new symbolic link can put other files in its place.
  await using directory = await open(directoryOf(source), constants.O_RDONLY | constants.O_DIRECTORY);
  const opened = `/proc/self/fd/${directory.fd}`;
  const mountPoint = mountOf(readMounts(), source.realPath)?.point ?? '/';
  if ((await readlink(opened)) !== directoryOf(source) || mountPoint !== record.mountPoint)
    throw new TaskOrgError('busy', 'it was moved or unmounted just now', { retryable: true });
  const selection: TreeSelection = {
    parts: [{ name: HOST_PATH_PART, path: `${opened}/.` }],
    ...(record.isFile ? { paths: [basename(source.realPath)] } : { excluded: source.excluded }),
  };
  const at = clock.wall();
  const begunAt = clock.mono();
  const { sizeBytes, fingerprint } = await ctx.trees.measure(selection, signal);
  const scanMs = clock.mono() - begunAt;
  const before = newestOf(ctx, set);
  if (before !== undefined && before.root === memory.root && fingerprint && fingerprint === memory.fingerprint)
    return { backup: before, scanMs, pauseMs: 0 };

  memory.fingerprint = undefined;
  const previous = memory.root ?? before?.root ?? null;
  const { copies } = record.policy;
  let spanMs = 0;
  const { taken, holders } = await storeBackup(
    ctx,
    {
      set,
      previous,
      isOnOneMachine: false,
      placement: () => ({ key: set, copies, previous: newestOf(ctx, set)?.holders }),
      receivers: () => chooseReceivers(ctx, { set, sizeBytes, copies, mayReplaceHolders }, signal),
      take: async (trees) => {
        const cache = record.isFile ? `${set} file` : set;
        const freeze = freezeOf(ctx, source, signal);
        const taken = await trees.capture({ ...selection, set: cache, previous, freeze }, signal);
        memory.root = taken.root;
        spanMs = Math.ceil(clock.mono() - begunAt);
        return { taken };
      },
    },
    signal,
  );
  const newest = newestOf(ctx, set);
  const { root, files, newBytes, leftOut, pauseMs } = taken;
  const backup: TakenBackup = {
    root,
    generation: { epoch: 0, g: 0 },
    sequence: (newest?.sequence ?? 0) + 1,
    parent: newest?.root ?? null,
    at,
    ...(spanMs >= MIN_SPAN_MS && { spanMs }),
    source: peer.self,
    holders,
    files,
    sizeBytes: taken.sizeBytes,
    newBytes,
    ...(leftOut !== undefined && { leftOut }),
  };
  if (newest?.root !== root) {
    const confirmedAt = clock.mono();
    const measured = await withLoss(ctx, set, backup, { isStopped: false, isReread: false }, signal);
    checkStillHeld(ctx, backup.sizeBytes, false, confirmedAt);
    await commit(
      ctx,
      'its backup',
      commitHostPathBackup.create(commandMeta(ctx), { set, backup: { ...measured, holders: [...holders] } }),
    );
  }
  ctx.blobs.large.release(set, holders);
  memory.fingerprint = fingerprint;
  return { backup, scanMs, pauseMs };
}

async function declare(ctx: BackupContext, { set, record: hostPath, constraints }: Source): Promise<void> {
  const known = ctx.peer.state().dataSets.get(set);
  if (sameValue(known?.hostPath, hostPath) && sameValue(known?.constraints, constraints)) return;
  await commit(ctx, 'its backup', declareHostPath.create(commandMeta(ctx), { set, hostPath, constraints }));
  await ctx.catchUp();
}

/** Pauses the writers that run at that moment, since a first backup can outlast a replica. Other programs cannot be paused. */
function freezeOf(ctx: BackupContext, { writers }: Source, signal: AbortSignal) {
  let paused = pauseTogether([], signal);
  async function running(): Promise<Pausable[]> {
    const runtime = ctx.runtime('docker');
    if (runtime === undefined) return [];
    const replicas = await runtime.list(AbortSignal.any([signal, AbortSignal.timeout(LIST_TIMEOUT_MS)]));
    return replicas
      .filter((replica) => replica.running && writers.some(({ id }) => id === replica.taskId))
      .map(({ replicaId }) => ({ replicaId, runtime }));
  }
  return {
    maxMs: MAX_PAUSE_MS,
    pause: async (): Promise<void> => {
      paused = pauseTogether(await running(), signal);
      await paused.pause();
    },
    resume: (): Promise<void> => paused.resume(),
  };
}
