import { ownerOf } from '#core/state/apply-data.ts';
import { dataLocation } from '#core/state/data-location.ts';
import { activeVolume, hasUnsavedWrites } from '#core/state/replicated-volumes.ts';
import { hasUnsavedEdits, restingMember } from '#core/state/resting-volumes.ts';
import type { DataSetId } from '#model/backups.ts';
import { TaskOrgError, toTaskOrgError } from '#model/errors.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import { requireSaved } from '../saved-volume.ts';
import { type ApiContext, retrying } from './context.ts';
import { named, nodeName } from './views.ts';

const SET_ASIDE = 'they stay on that machine, and become a branch once it can back them up';

/** What else the user can do, for the hint of a refusal. Without it, that case is only a warning. */
export interface Alternatives {
  /** The writes cannot be backed up. */
  readonly ifUnsaved?: string;
  /** Their machine is lost, and the task has `onNodeLoss: wait`. Any other task would also fail over without them. */
  readonly ifLost?: string;
  /** The end of a warning: what becomes of the writes. The default suits a command that replaces or removes the data. */
  readonly outcome?: string;
}

/** Backs up what live folders have written while the slot did not run. False if there is nothing of that kind, or the backup fails. */
export async function saveEdits({ driver, data, log }: ApiContext, set: DataSetId): Promise<boolean> {
  const volume = activeVolume(driver.peer.state(), set);
  if (volume === undefined || !hasUnsavedEdits(driver.peer.state(), set)) return false;
  const member = restingMember(volume, driver.clusterView().isAlive);
  if (member === undefined) return false;
  try {
    await data.saveStopped(set, member, AbortSignal.timeout(LIMITS.dataWorkMs));
    return (await driver.readCurrent()).ok;
  } catch (error) {
    log.warn({ set, error: String(error) }, 'edits through a live folder were not backed up');
    return false;
  }
}

/**
 * Makes sure that the newest backup of a stopped slot has all that it wrote. The stop alone does not show that, because its final
 * backup may have failed. If some writes may be missing, it returns a warning or throws refused.
 */
export async function saveLastWrites(
  ctx: ApiContext,
  set: DataSetId,
  { ifUnsaved, ifLost, outcome = SET_ASIDE }: Alternatives = {},
): Promise<string[]> {
  const { peer } = ctx.driver;
  const signal = AbortSignal.timeout(LIMITS.dataWorkMs);
  const isLost = (node: NodeId): boolean =>
    node !== peer.self && !['alive', 'suspect', 'agent-down'].includes(peer.members().get(node)?.status ?? 'dead');
  const lacks = (node: NodeId, why: string): string =>
    `the last writes of ${set} on ${nodeName(peer, node)} are in no backup: ${why}`;
  if (await saveEdits(ctx, set)) return [];
  const volume = activeVolume(peer.state(), set);
  if (volume !== undefined) {
    if (ifUnsaved !== undefined) await requireSaved(peer, set, signal);
    // Lets the final backup arrive. Its absence is reported below.
    else if (!isLost(volume.primary) && !volume.damage) await requireSaved(peer, set, signal).catch(() => {});
    return hasUnsavedWrites(peer.state(), set)
      ? [`${lacks(volume.primary, 'no final backup was taken')}; ${outcome}`]
      : [];
  }
  const { task, slot } = ownerOf(peer.state(), set) ?? {};
  const node = task && dataLocation(peer.state(), task, slot).places?.ranLast;
  if (task === undefined || node === undefined) return [];
  try {
    const save = (): Promise<boolean> => ctx.data.saveStopped(set, node, signal).then(() => true);
    if (await retrying(ctx, async () => !isLost(node) && (await save()))) return [];
  } catch (cause) {
    if (ownerOf(peer.state(), set) === undefined) return [];
    const problem = lacks(node, named(peer, toTaskOrgError(cause).message));
    if (ifUnsaved === undefined) return [`${problem}; ${outcome}`];
    throw new TaskOrgError('refused', problem, {
      cause,
      hint: `no data was changed; let the backup succeed (task-org why ${task.spec.name}), or ${ifUnsaved}`,
    });
  }
  if (await ctx.data.isFinal(set, node)) return [];
  const problem = `${nodeName(peer, node)} ran ${set} last and does not answer`;
  if (ifLost === undefined || task.spec.onNodeLoss !== 'wait' || !peer.state().peers.has(node))
    return [`${problem}; if it has newer writes, ${outcome}`];
  throw new TaskOrgError('refused', `${problem}, and it may have writes that are in no backup`, {
    hint: `no data was changed; try again once that machine is back, or ${ifLost}`,
  });
}
