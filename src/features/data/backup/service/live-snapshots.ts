import { hash } from 'node:crypto';
import { mkdir, readdir, readFile, rm, stat, writeFile } from 'node:fs/promises';
import { join } from 'node:path';
import { isBaseline } from '#adapters/data-dir/local-data.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { type ChunkId, type DataSetId, partsOfDataSet } from '#model/backups.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import { parseJson } from '#model/json.ts';
import { isOffsiteOnly } from '#model/task-spec.ts';
import type { Capture, CaptureRequest } from '#ports/data-trees.ts';
import { isChunkName } from '#storage/chunks/layout.ts';
import type { BackupScheduler } from './backup-scheduler.ts';
import { readBaselines } from './baselines.ts';
import type { BackupContext } from './context.ts';
import { pauseInTurn } from './group-writers.ts';
import { watchStreamed } from './measure-loss.ts';
import { createSetLocks } from './set-locks.ts';
import { HOOK_TIMEOUT_MS, MAX_PAUSE_MS, runBeforeHook, runHook } from './snapshots.ts';
import { dataOf } from './volume-context.ts';

// Snapshots of a running replica whose content goes straight to an export, for `history: offsite`. No record names them. This machine
// keeps the index of the last one for each receiver, so that the next reads only what has changed.

/** The index for a receiver that has not asked for this long is released. */
const UNUSED_MS = 40 * 24 * 3_600_000;

interface LiveSnapshotRequest {
  readonly set: DataSetId;
  readonly receiver: string;
  /** A snapshot that is complete at the receiver. */
  readonly previous: ChunkId | null;
}

export type TakeLiveSnapshot = (
  request: LiveSnapshotRequest,
  send: NonNullable<CaptureRequest['send']>,
  signal: AbortSignal,
) => Promise<Capture & { readonly at: number }>;

export function createLiveSnapshots(
  ctx: BackupContext,
  scheduler: Pick<BackupScheduler, 'running'>,
  dataDir: string,
): TakeLiveSnapshot {
  /** Each file is named `SET RECEIVER`, and holds a root. Beside it, `SET RECEIVER.baseline` has that root's baseline. */
  const dir = join(dataDir, 'exported-roots');
  const locks = createSetLocks();
  let wasUsed = false;
  ctx.blobs.register({
    inUse: () => wasUsed,
    snapshots: async () => {
      const indexes = new Set<ChunkId>();
      for (const name of (await readdir(dir).catch(ignoreEnoent)) ?? []) {
        const [path, set] = [join(dir, name), name.split(' ')[0] as DataSetId];
        const [root, { mtimeMs }] = await Promise.all([readFile(path, 'utf8'), stat(path)]);
        const isWanted = isOffsiteOnly(ownerOf(ctx.peer.state(), set)?.task.spec);
        if (!isWanted || ctx.clock.wall() - mtimeMs > UNUSED_MS) await rm(path);
        else if (isChunkName(root)) indexes.add(root);
      }
      return { roots: [], storedHere: new Set(), indexes };
    },
  });

  return ({ set, receiver, previous }, send, outer) => {
    const name = `${set} ${hash('sha256', receiver, 'hex').slice(0, 16)}`;
    // A new request ends the one of a runner that was given up.
    return locks.soon(name as DataSetId, outer, async (until) => {
      const { writer, stamp, stopped } = await scheduler.running(set, until);
      const signal = AbortSignal.any([until, stopped]);
      const at = ctx.clock.wall();
      wasUsed = true;
      const baselinePath = join(dir, `${name}.baseline`);
      const saved = parseJson((await readFile(baselinePath, 'utf8').catch(ignoreEnoent)) ?? '');
      const stored = isBaseline(saved) && saved.root === previous ? saved : undefined;
      const baselines = await readBaselines(dataOf(ctx, set), { set, stored }, true, signal);
      await runBeforeHook(writer, signal);
      let taken: Capture;
      try {
        const freeze = { ...pauseInTurn(ctx, partsOfDataSet(set).taskName, writer, signal), maxMs: MAX_PAUSE_MS };
        const request = { set: name, parts: stamp.parts, previous, freeze, send, background: true };
        taken = await dataOf(ctx, set).trees.capture({ ...request, baseline: baselines?.last }, signal);
        // A volume that was unmounted meanwhile would have looked empty.
        signal.throwIfAborted();
        dataOf(ctx, set);
      } catch (cause) {
        if (!stopped.aborted) throw cause;
        throw new TaskOrgError('busy', 'interrupted because the task stopped or moved', { retryable: true, cause });
      } finally {
        if (!stopped.aborted) await runHook(writer, 'after', writer.policy.after, AbortSignal.timeout(HOOK_TIMEOUT_MS));
      }
      await watchStreamed(ctx, set, { root: taken.root, at, files: taken.files, sizeBytes: taken.sizeBytes }, signal);
      await mkdir(dir, { recursive: true });
      await writeFile(join(dir, name), taken.root);
      if (baselines !== undefined && taken.flushError === undefined)
        await writeFile(baselinePath, JSON.stringify({ ...baselines.next, root: taken.root }));
      return { ...taken, at };
    });
  };
}
