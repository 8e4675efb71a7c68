import { partDirectory } from '#adapters/data-dir/data-root.ts';
import { localDataIn } from '#adapters/data-dir/local-data.ts';
import { runProgram } from '#adapters/process/run-program.ts';
import type { LocalStamp } from '#core/backup/start.ts';
import { replicatedVolumes } from '#core/state/replicated-volumes.ts';
import type { DataSetId } from '#model/backups.ts';
import { ignoreEnoent, TaskOrgError } from '#model/errors.ts';
import type { DataTrees } from '#ports/data-trees.ts';
import type { BackupContext } from './context.ts';
import { ReuseChecks } from './reuse-checks.ts';

// A replicated volume holds a slot's data together with its stamp, so both move between machines as one. Backups and restores work
// on it through a context of its own. Background work on this machine's disk, which may delete data, never gets that context.

/** By machine context. They must not be mixed up with checks of the same set's directories outside the volume. */
const checks = new WeakMap<BackupContext['locks'], ReuseChecks>();

/** Whether the slot's replicas have moved into a replicated volume. */
export const isInVolume = ({ peer }: BackupContext, set: DataSetId): boolean =>
  replicatedVolumes.get(peer.state(), set)?.active !== undefined;

/** The context for the data that the slot's replica uses. Throws busy if that is in a volume that cannot be used now. */
export function dataOf(ctx: BackupContext, set: DataSetId): BackupContext {
  if (!isInVolume(ctx, set)) return ctx;
  const root = ctx.volumes?.rootOf(set);
  if (root !== undefined) return inVolume(ctx, root);
  throw new TaskOrgError('busy', 'its replicated volume is not mounted here, or waits for its copies', {
    retryable: true,
  });
}

const FLUSH_MS = 60_000;

/** Sends a stopped replica's cached writes to all copies of its volume. Its removal may end the connections before the unmount. */
export async function flushVolume({ volumes }: BackupContext, set: DataSetId): Promise<void> {
  const root = volumes?.rootOf(set);
  if (root !== undefined) await runProgram(['sync', '-f', root], { signal: AbortSignal.timeout(FLUSH_MS) });
}

export function inVolume(ctx: BackupContext, dataRoot: string): BackupContext {
  const stored = localDataIn(dataRoot, ctx.log);
  // Another machine may have written the stamp, with its own paths.
  const stamps = async (): Promise<LocalStamp[]> =>
    ((await stored.stamps().catch(ignoreEnoent)) ?? []).map((stamp) => ({
      ...stamp,
      parts: stamp.parts.map(({ name }) => ({ name, path: partDirectory(dataRoot, stamp.set, name) })),
    }));
  const local = { ...stored, stamps, stamp: async (set: DataSetId) => (await stamps()).find((one) => one.set === set) };
  const reuse = checks.get(ctx.locks) ?? new ReuseChecks();
  checks.set(ctx.locks, reuse);
  return { ...ctx, dataRoot, local, reuse, trees: withOwnScanCache(ctx.trees) };
}

/** A set's volume and its directories on this machine are different files. */
export const scanCacheOf = ({ dataRoot }: BackupContext, set: string): string =>
  dataRoot === undefined ? set : `${set} replicated`;

function withOwnScanCache(trees: DataTrees): DataTrees {
  const own: Pick<DataTrees, 'capture' | 'restore' | 'update' | 'markUnchanged' | 'resumeTracking'> = {
    capture: (request, signal) => trees.capture({ ...request, set: `${request.set} replicated` }, signal),
    restore: (root, parts, signal, options) =>
      trees.restore(root, parts, signal, options?.set ? { ...options, set: `${options.set} replicated` } : options),
    update: ({ set, ...request }, signal) =>
      trees.update({ ...request, ...(set && { set: `${set} replicated` }) }, signal),
    markUnchanged: (set, ...rest) => trees.markUnchanged(`${set} replicated`, ...rest),
    resumeTracking: (set, ...rest) => trees.resumeTracking(`${set} replicated`, ...rest),
  };
  return new Proxy(trees, {
    get: (target, name: keyof DataTrees) => (name in own ? own[name as keyof typeof own] : target[name].bind(target)),
  });
}

/** The stamps on this machine's disk, and those in the volumes that are mounted here. */
export async function allStamps(ctx: BackupContext): Promise<LocalStamp[]> {
  const stamps = [...(await ctx.local.stamps())];
  for (const set of replicatedVolumes.all(ctx.peer.state()).keys()) {
    const root = ctx.volumes?.rootOf(set as DataSetId);
    if (root !== undefined) stamps.push(...(await inVolume(ctx, root).local.stamps()));
  }
  return stamps;
}
