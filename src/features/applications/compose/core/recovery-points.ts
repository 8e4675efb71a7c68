import { isReplicationOff } from '#core/state/default-protection.ts';
import type { ClusterState } from '#core/state/types.ts';
import { ownDataVolumes } from '#model/task-mounts.ts';
import type { TaskSpec } from '#model/task-spec.ts';

/** Names in the warning. */
const LISTED = 4;

export const holdsData = (spec: TaskSpec): boolean => spec.backup !== undefined && ownDataVolumes(spec).length > 0;

export function failoverOf(state: ClusterState, spec: TaskSpec): 'replicated' | 'backup' | 'wait' {
  if (spec.replication !== undefined) return 'replicated';
  return isReplicationOff(state, spec) ? 'backup' : 'wait';
}

/** Each data set whose owner chose that fails over to its own last backup. The others lose nothing. */
export function recoveryPointWarnings(state: ClusterState, specs: readonly TaskSpec[]): string[] {
  const holders = specs.filter(holdsData);
  if (holders.length < 2 || holders.every((spec) => failoverOf(state, spec) !== 'backup')) return [];
  const names = holders.map(({ name, service }) => service ?? name);
  const listed = names.length > LISTED ? [...names.slice(0, LISTED - 1), `${names.length - LISTED + 1} more`] : names;
  return [
    `${listed.slice(0, -1).join(', ')} and ${listed.at(-1)} are backed up separately, so a failover can leave their data at different times, ` +
      'such as a database that names uploads which are gone. For one recovery point, set x-task-org: {group: NAME} on them ' +
      'or at the top level; to lose no writes, remove replication: none',
  ];
}
