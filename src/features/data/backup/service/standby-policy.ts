import { planSuccessors, type SuccessorPlan } from '#core/master/successors.ts';
import { couldGoOn } from '#core/master/what-if.ts';
import { ownerOf } from '#core/state/apply-data.ts';
import { hasRoomForStandby, ledgerOf } from '#core/space/ledger.ts';
import { diskAt } from '#storage/blobs/space-keeper.ts';
import type { DataPart, DataSetId, DataSize } from '#model/backups.ts';
import type { NodeId } from '#model/ids.ts';
import { isThere } from '#services/api/task-data.ts';
import { type BackupContext, newestOf } from './context.ts';

/** A larger standby is restored and scrubbed beside the other maintenance, which it would delay. */
const LARGE_BYTES = 1024 ** 3;
export const isLarge = (backup: Pick<DataSize, 'sizeBytes'> | undefined): boolean =>
  (backup?.sizeBytes ?? 0) > LARGE_BYTES;

export function successorsOf({ peer, clock }: BackupContext, node: NodeId): SuccessorPlan {
  return planSuccessors({ state: peer.state(), facts: peer.facts(), wall: clock.wall(), isAlive: isThere(peer) }, node);
}

/** Whether this machine holds the newest backup of a replica that runs elsewhere, and could run it. One with room goes first. */
export function couldTakeOver(ctx: BackupContext, set: DataSetId): boolean {
  const { peer } = ctx;
  const state = peer.state();
  const owner = ownerOf(state, set);
  const slotState = owner?.slot.state;
  if (newestOf(ctx, set)?.holders.includes(peer.self) !== true) return false;
  if (owner === undefined || slotState?.kind !== 'assigned' || slotState.node === peer.self) return false;
  if (owner.task.spec.replication !== undefined) return false;
  const plan = successorsOf(ctx, slotState.node);
  if (plan.successorOf(set) !== undefined && !plan.hasRoom(set, peer.self)) return false;
  return couldGoOn({ state, facts: peer.facts() }, owner.task, owner.slot, peer.self);
}

export const isWithinLimit = ({ peer, standbyBytes }: BackupContext, set: DataSetId): boolean =>
  standbyBytes > 0 && (newestOf({ peer }, set)?.sizeBytes ?? 0) <= standbyBytes;

/** Whether the parts' disks have room for a standby of size `wanted`, where they now hold one of size `present`. */
export async function hasRoom(
  { disk, blobs }: BackupContext,
  parts: readonly DataPart[],
  wanted: DataSize,
  present: DataSize | undefined,
): Promise<boolean> {
  if (disk === undefined) return true;
  for (const { path } of parts) {
    const { dev, space } = await diskAt(path, disk.statfs);
    const ledger = ledgerOf(space, disk.keepFreeBytes);
    const promisedBytes = blobs.space.promisedBytes(dev, ledger);
    if (!hasRoomForStandby({ ...ledger, promisedBytes }, wanted, present)) return false;
  }
  return true;
}

/** Whether a standby stays. It outlasts a short interruption, such as the failover of its slot to another machine. */
export function keepsStandby(ctx: BackupContext, set: DataSetId): boolean {
  if (!isWithinLimit(ctx, set) || ownerOf(ctx.peer.state(), set) === undefined) return false;
  return ctx.clock.mono() < (ctx.reuse.candidates.get(set)?.until ?? 0) || couldTakeOver(ctx, set);
}
