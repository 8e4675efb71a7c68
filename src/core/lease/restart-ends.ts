import { type MonoMs, monoMs, type NodeId } from '../../model/ids.ts';
import { RESTART_LEASE_MS, restartLeases } from '../state/restart-leases.ts';
import type { ClusterState } from '../state/types.ts';
import { asGranter, termsOf } from './terms.ts';
import type { LeaseConfig, SlotKey } from './types.ts';

// When each restart lease has surely ended, on this peer's clock: R(1+r) after it first saw the record. Every peer keeps
// these times, so that a new master does not begin the wait again.

export interface RestartEnds {
  /** Call before deciding anything from these records. Returns whether a record has gone. */
  follow(state: ClusterState, now: MonoMs): boolean;
  /** Until when `node` may run the slot without a renewal; 0 without a restart lease. Null: its last machine is unknown. */
  until(slot: SlotKey, node: NodeId | null): MonoMs;
  /** By the id of the record. */
  readonly byId: ReadonlyMap<string, MonoMs>;
}

export function createRestartEnds(config: LeaseConfig): RestartEnds {
  const byId = new Map<string, MonoMs>();
  let records: ClusterState | undefined;
  return {
    byId,
    follow(state, now) {
      records = state;
      const leases = restartLeases.all(state);
      if (leases.size === 0 && byId.size === 0) return false;
      const { clockRateError } = asGranter(config, termsOf(state.cluster));
      const end = monoMs(Math.ceil(now + RESTART_LEASE_MS * (1 + clockRateError)));
      for (const id of leases.keys()) if (!byId.has(id)) byId.set(id, end);
      const gone = [...byId.keys()].filter((id) => !leases.has(id));
      for (const id of gone) byId.delete(id);
      return gone.length > 0;
    },
    until({ taskId }, node) {
      let latest = 0;
      const acceptedIndex = records?.tasks.get(taskId)?.acceptedIndex ?? 0;
      for (const [id, lease] of records === undefined ? [] : restartLeases.all(records)) {
        const isCovered = node === null ? acceptedIndex < lease.index : lease.node === node;
        if (isCovered) latest = Math.max(latest, byId.get(id) ?? Number.POSITIVE_INFINITY);
      }
      return monoMs(latest);
    },
  };
}
