import type { ClusterRecord } from './records.ts';
import { TaskOrgError } from './errors.ts';
import { RECORDS_VERSION } from './wire.ts';

// The cluster version is the highest records version that every member supports. It is replicated, and it only rises.

/** Version of a cluster whose record names none: the first release did not record it. */
export const FIRST_RELEASED_VERSION = 7;

interface HasCluster {
  readonly cluster: ClusterRecord | undefined;
}

export const clusterVersion = (state: HasCluster): number => state.cluster?.version ?? FIRST_RELEASED_VERSION;

/** Whether every member, online or not, understands the commands, fields and messages of records version `since`. */
export const clusterSupports = (state: HasCluster, since: number): boolean => clusterVersion(state) >= since;

/**
 * For code that runs when an entry is applied: whether the log has raised the cluster to `version` by this entry. These checks
 * stay for ever, because a new member replays the log from its start and must reach the same state as the others.
 */
export const logHasReached = (state: HasCluster, version: number): boolean => clusterVersion(state) >= version;

/** The master raises the version by setting this key, so that every release can decode the entry that raises it. */
export const VERSION_SETTING = 'cluster.version';

export const UPGRADE_HINT = 'install the release that the other machines run and start it on the same data directory';

/** This release cannot read a log entry or a stored record. Nothing of it was applied. */
export class UpgradeRequired extends TaskOrgError {
  constructor(reason: string) {
    super('wrong_version', `upgrade this peer: ${reason}`, { hint: UPGRADE_HINT });
  }
}

/** Throws UpgradeRequired for a cluster version above this release's. */
export function requireSupported(version: number): void {
  if (version > RECORDS_VERSION)
    throw new UpgradeRequired(`it supports records version ${RECORDS_VERSION}, and the cluster is at ${version}`);
}
