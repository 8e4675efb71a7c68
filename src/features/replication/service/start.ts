import { activeVolume, choiceOf } from '../../../core/state/replicated-volumes.ts';
import type { DesiredReplica } from '../../../core/reconcile/types.ts';
import { pollUntil } from '../../../driver/retry.ts';
import { type DataSetId, dataSetOf } from '../../../model/backups.ts';
import { unlessAborted } from '../../../model/unless-aborted.ts';
import type { Runtime } from '../../../ports/runtime.ts';
import { activateVolume, retireVolume } from '../core/commands.ts';
import { dataRootOf } from '../server/control.ts';
import type { ReplicationContext } from './context.ts';

// Puts the data of a starting replica in place: mounts its volume, and converts the data if the task asks for the other form.

/** A new volume's task waits this long for the other copies, so that its first writes do not depend on one machine. */
const FIRST_COPIES_MS = 5000;
const POLL_MS = 20;
const PROGRESS_MS = 3000;

export interface Start {
  readonly replica: DesiredReplica;
  readonly runtime: Runtime;
  readonly signal: AbortSignal;
  readonly onProgress: (words: string) => void;
}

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
  if (mounter.recordOf(set)?.active === undefined && (await mounter.current(set, signal)) !== undefined) return;
  await close(ctx, set, signal);
  await mounter.create(set, signal, ctx.prepared.get(set)?.policy);
}

async function close({ mounter, link }: ReplicationContext, set: DataSetId, signal: AbortSignal): Promise<void> {
  const mount = mounter.mountOf(set);
  if (mount === undefined) return;
  await unlessAborted(link.call('close', { mountId: mount.mountId, force: mount.status.stalledMs > 0 }), signal);
}

async function fill(ctx: ReplicationContext, set: DataSetId, start: Start & { readonly root: string }): Promise<void> {
  const { mounter, link, clock } = ctx;
  const { signal } = start;
  await mountUnused(ctx, set, signal);
  const mountId = mounter.mountOf(set)?.mountId ?? '';
  const chosen = choiceOf(await ctx.data.moveIn(start));
  await unlessAborted(link.call('flush', { set }), signal);
  const isShort = (): boolean => {
    const volume = mounter.recordOf(set);
    const targets = volume && mounter.planner.settingsFor(set, volume, link.mounts).plan.targets;
    return targets?.some((node) => !volume?.inSync.includes(node)) === true;
  };
  await pollUntil(() => !isShort(), { everyMs: POLL_MS, timeoutMs: FIRST_COPIES_MS, clock, signal });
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
