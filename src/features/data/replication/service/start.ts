import { activeVolume, choiceOf, reusableVolume } from '#core/state/replicated-volumes.ts';
import type { DesiredReplica } from '#core/reconcile/types.ts';
import { pollUntil, retry } from '#driver/retry.ts';
import { type DataSetId, dataSetOf } from '#model/backups.ts';
import { toTaskOrgError } from '#model/errors.ts';
import type { OnProgress } from '#model/progress.ts';
import { SIZE_SLACK_BYTES } from '#model/task-replication.ts';
import { unlessAborted } from '#model/unless-aborted.ts';
import type { Runtime } from '#ports/runtime.ts';
import { activateVolume, deactivateVolume, retireVolume } from '../core/commands.ts';
import { dataRootOf } from '../server/control.ts';
import type { ReplicationContext } from './context.ts';

// Puts the data of a starting replica in place: mounts its volume, and converts the data if the task asks for the other form.

/** A new volume's task waits this long for the other copies, so that its first writes do not depend on one machine. */
const FIRST_COPIES_MS = 5000;
const POLL_MS = 20;
const PROGRESS_MS = 3000;
/** A new volume costs all of the data, so a passing fault must not lead to one. */
const REUSE = { attempts: 3, pauseMs: 1000 } as const;

export interface Start {
  readonly replica: DesiredReplica;
  readonly runtime: Runtime;
  readonly signal: AbortSignal;
  readonly onProgress: OnProgress;
}

type VolumeStart = Start & { readonly root: string };

/** The caller holds the data set's lock. False if the replica's data is left to the backup service. */
export async function prepareVolume(ctx: ReplicationContext, start: Start): Promise<boolean> {
  const { mounter, driver, data } = ctx;
  const { replica, signal } = start;
  const set = dataSetOf(replica.spec.name, replica.slot);
  const inVolume = { ...start, root: dataRootOf(ctx.dataDir, set) };
  const isActive = activeVolume(driver.peer.state(), set) !== undefined;
  const timer = setTimeout(
    () =>
      mounter.mountOf(set)?.phase === 'opening' &&
      start.onProgress('mounting its replicated volume, which waits for the other copies'),
    PROGRESS_MS,
  );
  try {
    if (isActive) await mounter.mount(set, signal);
    if (replica.spec.replication === undefined) {
      if (isActive) await data.moveOut(inVolume);
      await retire(ctx, set, isActive, signal);
      return isActive;
    }
    if (isActive) {
      await data.resume(inVolume);
      mounter.recoveries.starting(set);
    } else await fill(ctx, set, inVolume);
    return true;
  } finally {
    clearTimeout(timer);
    start.onProgress('');
  }
}

/** A volume that has been active is never overwritten: its copies become branches. */
export async function mountUnused(ctx: ReplicationContext, set: DataSetId, signal: AbortSignal): Promise<void> {
  const { mounter } = ctx;
  const { active, base } = mounter.recordOf(set) ?? {};
  if (active === undefined && base === undefined && (await mounter.current(set, signal)) !== undefined) return;
  await close(ctx, set, signal);
  await mounter.create(set, signal, ctx.prepared.get(set)?.policy);
}

async function close({ mounter, link }: ReplicationContext, set: DataSetId, signal: AbortSignal): Promise<void> {
  const mount = mounter.mountOf(set);
  if (mount === undefined) return;
  await unlessAborted(link.call('close', { mountId: mount.mountId, force: mount.status.stalledMs > 0 }), signal);
}

/** Mounts the volume whose data an operator has replaced, once a backup has all of that data. False if it has to be made anew. */
async function mountForRestore(ctx: ReplicationContext, set: DataSetId, start: VolumeStart): Promise<boolean> {
  const { mounter, driver, data, log } = ctx;
  const { replica, root, signal } = start;
  const reusable = () => reusableVolume(driver.peer.state(), set);
  if (reusable()?.inSync.includes(driver.peer.self) !== true) return false;
  async function attempt(): Promise<void> {
    await mounter.mount(set, signal);
    const { active, mountId = '' } = mounter.recordOf(set) ?? {};
    if (active === undefined) return;
    const base = await data.saveReplaced(set, root, signal);
    await mounter.commit(set, deactivateVolume, { set, mountId, base }, (volume) => volume?.base !== undefined);
  }
  try {
    await retry(attempt, { ...REUSE, signal, retryIf: (error) => !signal.aborted && toTaskOrgError(error).retryable });
  } catch (error) {
    const { code, message } = toTaskOrgError(error);
    // A later start can succeed: with a master, or on another member if only this copy is damaged.
    if (signal.aborted || code === 'no_quorum' || (code === 'no_runtime' && reusable() !== undefined)) throw error;
    log.warn({ set, error: message }, 'a replicated volume cannot be restored in place, and is made anew');
    return false;
  }
  const limit = replica.spec.replication?.sizeBytes ?? Number.POSITIVE_INFINITY;
  // A file system cannot shrink.
  return (mounter.mountOf(set)?.status.sizeBytes ?? 0) <= limit + SIZE_SLACK_BYTES;
}

async function fill(ctx: ReplicationContext, set: DataSetId, start: VolumeStart): Promise<void> {
  const { mounter, link, clock } = ctx;
  const { signal } = start;
  const isInPlace = await mountForRestore(ctx, set, start);
  if (!isInPlace) await mountUnused(ctx, set, signal);
  const mountId = mounter.mountOf(set)?.mountId ?? '';
  const chosen = choiceOf(await ctx.data.moveIn(start));
  await unlessAborted(link.call('flush', { set }), signal);
  const isShort = (): boolean => {
    const volume = mounter.recordOf(set);
    const targets = volume && mounter.planner.settingsFor(set, volume, link.mounts).plan.targets;
    return targets?.some((node) => !volume?.inSync.includes(node)) === true;
  };
  if (!isInPlace) await pollUntil(() => !isShort(), { everyMs: POLL_MS, timeoutMs: FIRST_COPIES_MS, clock, signal });
  await mounter.commit(set, activateVolume, { set, mountId, chosen }, (volume) => volume?.active !== undefined);
  ctx.prepared.delete(set);
}

async function retire(ctx: ReplicationContext, set: DataSetId, isSaved: boolean, signal: AbortSignal): Promise<void> {
  const volume = ctx.mounter.recordOf(set);
  // The task is only restarted, and its conversion is still being prepared.
  if (volume === undefined || (volume.active === undefined && ctx.prepared.get(set)?.policy !== undefined)) return;
  await close(ctx, set, signal);
  await ctx.mounter.commit(
    set,
    retireVolume,
    { set, id: volume.id, term: volume.term, isSaved },
    (now) => now === undefined,
  );
  ctx.prepared.delete(set);
}
