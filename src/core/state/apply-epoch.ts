import type { ApplyResult } from '#model/commands.ts';
import type { NodeId } from '#model/ids.ts';
import { LIMITS } from '#model/limits.ts';
import type { ClusterRecord } from '#model/records.ts';
import { addEvent } from './change.ts';
import type { Change, CommandOf } from './types.ts';
import { CLUSTER_KEY } from './keys.ts';
import { peerName } from './peer-name.ts';
import { OK, refused } from './results.ts';

// Applies a forced recovery, which continues the log in a new epoch after the majority is lost for good. Leases of the
// old epoch are renewed only by a quorum of its voters (core/lease), and those are unknown here: unreachable machines
// may have changed the voters since. Once every machine is accounted for (in the new epoch, or declared dead), no such
// quorum exists, so every old lease expires within one lease period.

export function clusterRecover(change: Change, command: CommandOf<'cluster.recover'>): ApplyResult {
  const known = change.state.cluster;
  if (known === undefined) return refused('not_found', 'there is no cluster to recover yet');
  if (command.epoch !== known.epoch + 1)
    return refused(
      'stale',
      `the cluster is of epoch ${known.epoch}; the next is ${known.epoch + 1}, not ${command.epoch}`,
    );
  const record: ClusterRecord = {
    ...known,
    epoch: command.epoch,
    epochId: command.epochId,
    parents: [...(known.parents ?? []), known.epochId].slice(-LIMITS.epochs),
    unsettled: { machines: [...change.state.peers.keys()].sort(), accounted: [] },
  };
  put(change, record);
  const by = peerName(change.state, command.by);
  addEvent(change, 'cluster.recovered', known.name, `epoch ${command.epoch} begins on ${by}, by force`);
  account(change, [command.by, ...command.dead]);
  return OK;
}

export function clusterAccount(change: Change, command: CommandOf<'cluster.account'>): ApplyResult {
  const { cluster } = change.state;
  if (cluster?.unsettled === undefined) return refused('stale', 'nothing of an earlier epoch is waited for');
  const names = command.nodes.map((id) => peerName(change.state, id)).join(', ');
  const settled = account(change, command.nodes);
  const consequence = settled ? '; exclusive tasks run again once old leases have run out' : '';
  addEvent(change, 'cluster.accounted', names, `${names}: ${command.how}${consequence}`);
  return OK;
}

/** Marks machines as accounted for. Returns true once all are, so that the old epoch can grant no more leases. */
function account(change: Change, nodes: readonly NodeId[]): boolean {
  const { cluster } = change.state;
  if (cluster?.unsettled === undefined) return false;
  const { unsettled, ...rest } = cluster;
  const accounted = [...new Set([...unsettled.accounted, ...nodes])].filter((id) => unsettled.machines.includes(id));
  const settled = accounted.length === unsettled.machines.length;
  put(change, settled ? rest : { ...rest, unsettled: { machines: unsettled.machines, accounted } });
  return settled;
}

function put(change: Change, record: ClusterRecord): void {
  change.state.cluster = record;
  change.puts.set(CLUSTER_KEY, record);
}
