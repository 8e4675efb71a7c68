import { hostPathsWithData, isBackupRefused } from '#core/state/host-path-data.ts';
import { peerName } from '#core/state/peer-name.ts';
import { newestBackup } from '#model/backups.ts';
import { clusterSupports } from '#model/cluster-version.ts';
import { copyBackCommand, HOST_PATH_BACKUPS_VERSION } from '#model/host-path-backups.ts';
import type { TaskRecord } from '#model/records.ts';
import { isOnlyThere } from './host-path-text.ts';
import type { HostPathView } from './schemas-data.ts';
import { isThere, type LastLooks, type Sight, viewSlotData } from './task-data.ts';

/** The host paths in which the slots have data, and how each is protected. */
export function viewHostPaths(peer: Sight, looks: LastLooks, task: TaskRecord, slots = task.slots): HostPathView[] {
  const state = peer.state();
  const uses = hostPathsWithData({ state, facts: peer.facts() }, task, slots);
  return uses.flatMap(({ node, path, set }) => {
    // Its machine has found no data of its own there, as on a share.
    if (looks.get(set)?.isFinal) return [];
    const known = state.dataSets.get(set);
    const data = viewSlotData(peer, looks, set, known, undefined);
    const isSupported = clusterSupports(state, HOST_PATH_BACKUPS_VERSION);
    return {
      path,
      node: peerName(state, node),
      set,
      ...(known?.hostPath?.isFile && { isFile: true }),
      ...(isBackupRefused(state, task.spec) && { isOff: true }),
      ...(!isThere(peer)(node) && { isAway: true }),
      ...(newestBackup(known) && { next: copyBackCommand(set, path, known?.hostPath?.isFile) }),
      data: isSupported ? data : { ...data, error: 'some machines run an earlier release' },
    };
  });
}

export function hostPathFields(all: HostPathView[]): { hostPaths?: string[]; hostPathBackups?: HostPathView[] } {
  const hostPaths = [...new Set(all.filter(isOnlyThere).map(({ path }) => path))];
  return { ...(hostPaths.length > 0 && { hostPaths }), ...(all.length > 0 && { hostPathBackups: all }) };
}
