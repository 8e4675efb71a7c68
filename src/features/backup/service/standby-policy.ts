import { couldGoOn } from '../../../core/master/what-if.ts';
import { ownerOf } from '../../../core/state/state.ts';
import { type DataSetId, newestBackup } from '../../../model/backups.ts';
import type { BackupContext } from './context.ts';

/** Whether this machine should keep the data set restored while its replica runs elsewhere. */
export function isStandby({ peer, standbyBytes }: BackupContext, set: DataSetId): boolean {
  const state = peer.state();
  const newest = newestBackup(state.dataSets.get(set));
  const owner = ownerOf(state, set);
  const held = owner?.slot.state;
  if (newest === undefined || newest.sizeBytes > standbyBytes || !newest.holders.includes(peer.self)) return false;
  if (owner === undefined || held?.kind !== 'assigned' || held.node === peer.self) return false;
  if (owner.task.spec.replication !== undefined) return false;
  return couldGoOn({ state, facts: peer.facts() }, owner.task, owner.slot, peer.self);
}
