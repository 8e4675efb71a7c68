import type { ClusterRecord } from './records.ts';

// The cluster version is the highest records version that every member supports. It is replicated, and it only rises.

/** Version of a cluster whose record names none: the first release did not record it. */
export const FIRST_RELEASED_VERSION = 7;

interface HasCluster {
  readonly cluster: ClusterRecord | undefined;
}

export const clusterVersion = (state: HasCluster): number => state.cluster?.version ?? FIRST_RELEASED_VERSION;

/** Whether every member, online or not, understands the commands, fields and messages of records version `since`. */
export const clusterSupports = (state: HasCluster, since: number): boolean => clusterVersion(state) >= since;
